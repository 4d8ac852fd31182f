//! Registers the node's services of provider consul with an external Consul agent. Requests are retried during a Consul
//! outage.
//!
//! After nomadd restarts, an allocation's services are left as they are until its *adoption* has finished, that is,
//! until the client has taken over its running tasks again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nomadd_discovery::external_consul::{AgentCheck, AgentService, CheckTarget, Consul, DesiredServices, Registrar};
use nomadd_model::{InstanceCheck, Provider, Redacted, SharedStr, TaskEventKind};
use tokio::time::{Instant, timeout};

use crate::checks::spec::{CheckSpec, Probe, Tls};
use crate::client::ClientInner;
use crate::hooks::AllocHandle;
use crate::services::spec::ServiceSpec;

/// How often the Consul agent is checked for services that it has lost, as after its restart.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Syncs Consul after each change of a service, and at intervals.
pub async fn sync_loop(inner: Arc<ClientInner>, consul: Consul) {
    let mut registrar = Registrar::new(consul, inner.context.identity.id);
    let (mut repair_at, mut last_error) = (Instant::now(), String::new());
    let mut rejections = BTreeMap::<SharedStr, String>::new();
    loop {
        let desired = desired_services(&inner);
        let attempt = async {
            if repair_at <= Instant::now() {
                registrar.refresh().await?;
                repair_at = Instant::now() + REPAIR_INTERVAL;
            }
            registrar.sync(&desired).await
        };
        match attempt.await {
            Ok(rejected) => {
                if !std::mem::take(&mut last_error).is_empty() {
                    tracing::info!("services are registered with Consul again");
                }
                let previous = std::mem::take(&mut rejections);
                for (AgentService { instance, .. }, error) in rejected {
                    let message = format!("Service {:?} is not registered in Consul: {error}", instance.name.as_str());
                    if previous.get(&instance.id) != Some(&message)
                        && let Ok(alloc_state) = inner.shared_alloc(instance.alloc_id)
                    {
                        let alloc = AllocHandle::new(&inner.context, &alloc_state, "consul");
                        alloc.try_emit(None, TaskEventKind::HookFailed, message.clone());
                    }
                    rejections.insert(instance.id.clone(), message);
                }
                let wait = repair_at.saturating_duration_since(Instant::now());
                drop(timeout(wait, inner.context.services_changed.notified()).await);
            }
            Err(error) => {
                if std::mem::replace(&mut last_error, error.to_string()) != last_error {
                    tracing::warn!(%error, "cannot register services with Consul; retrying, and tasks keep running");
                }
                repair_at = Instant::now();
                tokio::time::sleep(RETRY_INTERVAL + inner.context.runtime.random.jitter(RETRY_INTERVAL)).await;
            }
        }
    }
}

fn desired_services(inner: &ClientInner) -> DesiredServices {
    let mut desired = DesiredServices::default();
    let allocations: Vec<_> = inner.lock_allocations().values().cloned().collect();
    for alloc_state in allocations {
        let is_adoption_finished = alloc_state.is_adoption_finished();
        let registry = alloc_state.services();
        let Some(instances) = registry.instances().filter(|_| is_adoption_finished) else {
            desired.restoring_allocations.insert(alloc_state.id);
            continue;
        };
        let services = registry.specs().zip(instances).filter(|(spec, _)| spec.instance.provider == Provider::Consul);
        desired.services.extend(services.map(|(spec, instance)| agent_service(spec, &instance.checks)));
    }
    desired
}

fn agent_service(spec: &ServiceSpec, states: &[InstanceCheck]) -> AgentService {
    AgentService {
        instance: spec.instance.clone(),
        enable_tag_override: spec.enable_tag_override,
        checks: spec.checks.iter().zip(states).map(|(spec, state)| agent_check(spec, state)).collect(),
    }
}

fn agent_check(spec: &CheckSpec, state: &InstanceCheck) -> AgentCheck {
    let (target, tls) = match &spec.probe {
        Probe::Tcp(endpoint) => (CheckTarget::Tcp(endpoint.to_string()), Tls::default()),
        Probe::Http(probe) => {
            let mut headers = BTreeMap::<String, Vec<String>>::new();
            for (name, value) in &probe.headers {
                headers.entry(name.clone()).or_default().push(value.clone());
            }
            let scheme = if probe.https { "https" } else { "http" };
            let url = format!("{scheme}://{}/{}", probe.endpoint, probe.path.strip_prefix('/').unwrap_or(&probe.path));
            let content = Redacted((headers, probe.body.clone()));
            (CheckTarget::Http { url, method: probe.method.clone(), content }, probe.tls.clone())
        }
        Probe::Grpc { endpoint, tls, service } => {
            let target = CheckTarget::Grpc { address: format!("{endpoint}/{service}"), use_tls: tls.is_some() };
            (target, tls.clone().unwrap_or_default())
        }
        Probe::Script { .. } => (CheckTarget::Ttl, Tls::default()),
    };
    AgentCheck {
        id: spec.id.clone(),
        name: spec.name.clone(),
        target,
        interval: spec.interval,
        timeout: spec.timeout,
        tls_skip_verify: tls.skip_verify,
        tls_server_name: tls.server_name,
        thresholds: [spec.thresholds.passing, spec.thresholds.warning, spec.thresholds.critical],
        state: state.state,
        output: state.output.to_string(),
    }
}
