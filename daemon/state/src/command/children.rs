//! Commands that create the children of periodic and parameterized jobs.
//!
//! They carry only what differs from the parent; `State::apply` copies the rest from the parent's current version.

use std::collections::BTreeMap;

use nomadd_model::{Bytes, EvaluationId, SharedStr, Time, api_struct};

api_struct! {
    /// Launches a periodic job for one time.
    pub struct PeriodicLaunch {
        pub namespace: SharedStr = "Namespace",
        pub parent: SharedStr = "Parent",
        /// The planned time, which names the child. It must be later than the parent's last launch.
        pub time: Time = "Time",
        /// An operator forced the launch, so `prohibit_overlap` and the last launch time are neither checked nor
        /// changed.
        pub forced: bool = "Forced",
        pub evaluation_id: EvaluationId = "EvalID",
    }

    /// Dispatches a parameterized job. The proposer has validated meta, payload and priority.
    pub struct JobDispatch {
        pub namespace: SharedStr = "Namespace",
        pub parent: SharedStr = "Parent",
        /// The job modify index of the version that the request was validated against.
        pub parent_modify_index: u64 = "ParentModifyIndex",
        /// The ID of the child.
        pub id: SharedStr = "ID",
        /// Overrides the job's meta.
        pub meta: BTreeMap<String, String> = "Meta",
        pub payload: Bytes = "Payload",
        /// 0 keeps the parent's priority.
        pub priority: i64 = "Priority",
        /// If a stored child of the parent has this token, no new child is created.
        pub idempotency_token: SharedStr = "IdempotencyToken",
        pub evaluation_id: EvaluationId = "EvalID",
    }
}
