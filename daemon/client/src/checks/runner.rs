//! The loop of one check: probes its target, records the result, and restarts the task according to `check_restart`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nomadd_model::CheckState;
use nomadd_text::error_chain;
use tokio::time::{Instant, sleep, timeout};

use crate::checks::connect::{self, ProbeError};
use crate::checks::spec::{CheckResult, CheckSpec, Probe};
use crate::checks::tracker::{CheckRestartTracker, ConsecutiveResults};
use crate::checks::{grpc, http};
use crate::hooks::handle::{AllocHandle, RestartKind, TaskHandle};
use crate::services::spec::ServiceOwner;

/// The longest wait for the first run, so that a long interval does not hold up a deployment.
const MAX_FIRST_DELAY: Duration = Duration::from_secs(5);

/// Runs a check until the future is dropped. `owner` is the task that declares the service, or `None` for the group.
pub async fn run(alloc: AllocHandle, owner: ServiceOwner, spec: Arc<CheckSpec>) {
    let (registered_at, mut consecutive_results) = (Instant::now(), ConsecutiveResults::default());
    let mut restart_tracker = spec.restart.map(|check_restart| CheckRestartTracker::new(check_restart, spec.interval));
    // The jitter keeps the checks of a restored node from all running at the same moment.
    let max_delay = (spec.interval / 2).min(MAX_FIRST_DELAY);
    sleep(max_delay / 2 + alloc.runtime().random.jitter(max_delay / 2)).await;
    loop {
        // The futures are boxed so that a check holds no buffers between its runs.
        let result = Box::pin(probe(&alloc, &spec)).await;
        let (changed, state, may_restart) = {
            let (state, mut services) = (consecutive_results.observe(result.state, spec.thresholds), alloc.services());
            let changed = services.record(&spec.id, state, result, alloc.runtime().clock.now());
            (changed, services.state(&spec.id), services.may_restart(&spec.id))
        };
        if changed {
            alloc.services_changed();
        }
        if may_restart
            && restart_tracker
                .as_mut()
                .is_some_and(|restart_tracker| restart_tracker.observe(state, registered_at.elapsed()))
        {
            let reason = format!("healthcheck: check {:?} unhealthy", spec.name);
            match &owner {
                Some(task) => alloc.task(task).restart(reason, RestartKind::Failure).await,
                None => alloc.restart(reason, RestartKind::Failure).await,
            }
        }
        sleep(spec.interval).await;
    }
}

async fn probe(alloc: &AllocHandle, spec: &CheckSpec) -> CheckResult {
    let probe = async {
        match &spec.probe {
            Probe::Tcp(endpoint) => {
                connect::tcp(endpoint).await.map(|_| CheckResult::new(CheckState::Passing, "nomad: tcp ok"))
            }
            Probe::Http(request) => http::probe(request, spec.provider).boxed().await,
            Probe::Grpc { endpoint, tls, service } => grpc::probe(endpoint, tls.as_ref(), service).boxed().await,
            Probe::Script { task, argv } => Ok(run_script(&alloc.task(task), argv, spec.timeout).await),
        }
    };
    let result = timeout(spec.timeout, probe).await.unwrap_or(Err(ProbeError::Timeout(spec.timeout)));
    result.unwrap_or_else(|error| critical_result(&error))
}

async fn run_script(task: &TaskHandle, argv: &[String], timeout: Duration) -> CheckResult {
    let environment = task.environment();
    let argv = argv.iter().map(|argument| environment.interpolate(argument)).collect();
    match task.exec(argv, timeout).boxed().await {
        Ok(script) => {
            let state = match script.exit_code {
                0 => CheckState::Passing,
                1 => CheckState::Warning,
                _ => CheckState::Critical,
            };
            CheckResult::new(state, &script.output)
        }
        Err(error) => critical_result(&error),
    }
}

fn critical_result(error: &dyn std::error::Error) -> CheckResult {
    CheckResult::new(CheckState::Critical, &format!("nomad: {}", error_chain(error)))
}
