//! The messages between scheduler workers on followers and the leader: evaluations, plans and acknowledgements.

use nomadd_model::{Duration, Evaluation, EvaluationId, Plan, SharedStr, Time, api_struct};

api_struct! {
    /// Dequeues an evaluation, waiting up to `wait` for one.
    pub struct EvaluationDequeueRequest {
        pub wait: Duration = "Wait",
        /// The worker's ID, or 0 if unknown. A dequeue implies that this worker holds no earlier evaluation.
        pub worker: u64 = "Worker",
        /// The scheduler types that the worker runs; empty for all.
        pub schedulers: Vec<SharedStr> = "Schedulers",
    }

    /// An evaluation, when there is one.
    pub struct EvaluationDequeueResponse {
        pub evaluation: Option<Evaluation> = "Evaluation",
        /// Identifies this delivery. It is valid only under the current leader.
        pub token: u64 = "Token",
        /// The leader's clock, or zero if not sent.
        pub now: Time = "Now",
    }

    /// Acknowledges or rejects a delivered evaluation.
    pub struct EvaluationAckRequest {
        pub id: EvaluationId = "ID",
        pub token: u64 = "Token",
    }

    /// A plan and the evaluations that it refers to. The response is a `PlanResult`.
    pub struct PlanSubmitRequest {
        pub id: EvaluationId = "ID",
        pub token: u64 = "Token",
        pub plan: Plan = "Plan",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// The evaluations that a worker updated or created. The response is `Acknowledged`.
    pub struct EvaluationsWriteRequest {
        pub evaluations: Vec<Evaluation> = "Evaluations",
        /// The evaluation that was delivered.
        pub id: EvaluationId = "ID",
        /// The delivery token, or 0 if not sent.
        pub token: u64 = "Token",
    }
}
