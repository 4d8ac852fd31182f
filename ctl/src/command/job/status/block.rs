//! Formats the header block of `job status`.

use nomadd_model::{Job, Time};

use crate::show::periodic;
use crate::table::Block;
use crate::text;

/// Whether a job runs only when dispatched. Its children keep the `parameterized` block.
pub fn is_parameterized(job: &Job) -> bool {
    job.parameterized_job.is_some() && !job.dispatched
}

/// Formats the header block.
pub fn job(job: &Job, now: Time) -> String {
    let status = if job.stop { format!("{} (stopped)", job.status) } else { job.status.to_string() };
    let mut block = Block::new()
        .with("ID", &job.id)
        .with("Name", &job.name)
        .with("Submit Date", text::local(Time(job.submit_time)))
        .with("Type", job.kind)
        .with("Priority", job.priority)
        .with("Datacenters", job.datacenters.iter().map(|name| &**name).collect::<Vec<_>>().join(","))
        .with("Namespace", &job.namespace)
        .with("Node Pool", &job.node_pool)
        .with("Status", status)
        .with("Periodic", job.periodic.is_some())
        .with("Parameterized", is_parameterized(job));
    if !job.dispatch_idempotency_token.is_empty() {
        block.put("Idempotency Token", &job.dispatch_idempotency_token);
    }
    if let Some(schedule) = job.periodic.as_ref().filter(|_| !is_parameterized(job)) {
        let next = if job.stop { "none (job stopped)".to_owned() } else { periodic::next_launch(schedule, now) };
        block.put("Next Periodic Launch", next);
    }
    block.text()
}
