//! Keeps the services of a node registered with its Consul agent.
//!
//! Consul runs the network checks itself, so instances keep their health while the nomadd agent restarts. A script runs
//! inside its task, and its result is reported to a TTL check.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nomadd_model::{AllocationId, CheckState, NodeId, ServiceInstance};
use serde_json::{Value, json};

use super::{Consul, ConsulError, Method, parse_body, wire};

/// The key of the service meta that names the owning node, so that several nodes can share one Consul agent.
const OWNER_META: &str = "nomadd-node-id";
const ID_PREFIX: &str = "_nomad-task-";
/// The TTL of a TTL check. It outlasts a restart of the nomadd agent, and is renewed by each [`Registrar::refresh`].
const CHECK_TTL: Duration = Duration::from_secs(120);

/// A service to register with the Consul agent.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentService {
    /// The instance; its own list of checks is not used.
    pub instance: ServiceInstance,
    /// Whether others may change its tags in Consul.
    pub enable_tag_override: bool,
    /// Its checks.
    pub checks: Vec<AgentCheck>,
}

/// A check to register with the Consul agent.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentCheck {
    /// Unique on the node.
    pub id: String,
    /// Its name.
    pub name: String,
    /// What it probes.
    pub target: CheckTarget,
    /// The time between two runs.
    pub interval: Duration,
    /// How long one run may take.
    pub timeout: Duration,
    /// Whether any certificate is accepted.
    pub tls_skip_verify: bool,
    /// The name to expect in the certificate, or "".
    pub tls_server_name: String,
    /// The number of consecutive results that lead to passing, warning and critical; 0 is Consul's default.
    pub thresholds: [u32; 3],
    /// Its state on this node, in which it also starts in Consul.
    pub state: CheckState,
    /// The output that goes with the state.
    pub output: String,
}

/// What a check probes.
#[derive(Clone, Debug, PartialEq)]
pub enum CheckTarget {
    /// `HOST:PORT`.
    Tcp(String),
    /// A request.
    Http {
        /// Where it is sent.
        url: String,
        /// Its method.
        method: String,
        /// Its headers and its body.
        content: nomadd_model::Redacted<(BTreeMap<String, Vec<String>>, String)>,
    },
    /// A gRPC health check.
    Grpc {
        /// `HOST:PORT/SERVICE`.
        address: String,
        /// Whether it uses TLS.
        use_tls: bool,
    },
    /// A TTL check: Consul probes nothing, and this node reports the state.
    Ttl,
}

/// The registrations that Consul should have for this node.
#[derive(Debug, Default)]
pub struct DesiredServices {
    /// The services that are registered.
    pub services: Vec<AgentService>,
    /// The allocations that are still being restored after a restart of the nomadd agent. Their services stay as they
    /// are.
    pub restoring_allocations: BTreeSet<AllocationId>,
}

/// The registrations of one node.
pub struct Registrar {
    consul: Consul,
    node_id: String,
    /// What was sent, by service ID, without the states of its checks. Null for a service that has to be sent again.
    registered: BTreeMap<String, Value>,
    /// What was reported to the TTL checks.
    reported_ttl_states: BTreeMap<String, CheckState>,
}

impl Registrar {
    /// The registrations that Consul already has are unknown until the first [`Self::refresh`].
    pub fn new(consul: Consul, node_id: NodeId) -> Self {
        Self { consul, node_id: node_id.to_string(), registered: BTreeMap::new(), reported_ttl_states: BTreeMap::new() }
    }

    /// Reads this node's registrations from the Consul agent. The next [`Self::sync`] restores those that Consul lost,
    /// and removes those that an earlier nomadd process left.
    pub async fn refresh(&mut self) -> Result<(), ConsulError> {
        let get = |path| self.consul.send(self.consul.request(Method::GET, path));
        let services: BTreeMap<String, wire::Service> = parse_body(&get("agent/services").await?)?;
        let owned = services.into_iter().filter(|(_, service)| service.meta.get(OWNER_META) == Some(&self.node_id));
        let mut previous = std::mem::take(&mut self.registered);
        self.registered = owned.map(|(id, _)| (id.clone(), previous.remove(&id).unwrap_or_default())).collect();
        self.reported_ttl_states.clear();
        Ok(())
    }

    /// Sends the differences. A service that Consul rejects does not block the others, and is returned with the reason.
    pub async fn sync<'a>(
        &mut self,
        desired: &'a DesiredServices,
    ) -> Result<Vec<(&'a AgentService, ConsulError)>, ConsulError> {
        let mut rejected = Vec::new();
        for service in &desired.services {
            match self.register(service).await {
                Ok(()) => {}
                Err(error @ ConsulError::Status(..)) => rejected.push((service, error)),
                Err(error) => return Err(error),
            }
        }
        let desired_ids: BTreeSet<&str> = desired.services.iter().map(|service| service.instance.id.as_str()).collect();
        let is_restoring = |id: &str| {
            parse_allocation_id(id).is_some_and(|allocation| desired.restoring_allocations.contains(&allocation))
        };
        let obsolete = self.registered.keys().filter(|id| !desired_ids.contains(id.as_str()) && !is_restoring(id));
        for id in obsolete.cloned().collect::<Vec<_>>() {
            match self.put(&format!("agent/service/deregister/{id}"), None).await {
                Ok(()) | Err(ConsulError::Status(404, _)) => _ = self.registered.remove(&id),
                Err(error) => return Err(error),
            }
        }
        Ok(rejected)
    }

    async fn register(&mut self, service: &AgentService) -> Result<(), ConsulError> {
        let (id, definition) = (service.instance.id.as_str(), service.definition(&self.node_id));
        if self.registered.get(id) != Some(&definition) {
            let mut body = definition.clone();
            for (index, check) in service.checks.iter().enumerate() {
                body["Checks"][index]["Status"] = check.state.as_str().into();
                self.reported_ttl_states.remove(&check.id);
            }
            let mut request = self.consul.request(Method::PUT, "agent/service/register");
            (request.query, request.body) = (vec![("replace-existing-checks".into(), "true".into())], Some(body));
            self.consul.send(request).await?;
            self.registered.insert(id.to_owned(), definition);
        }
        for check in service.checks.iter().filter(|check| check.target == CheckTarget::Ttl) {
            if self.reported_ttl_states.get(&check.id) != Some(&check.state) {
                let body = json!({"Status": check.state.as_str(), "Output": check.output});
                self.put(&format!("agent/check/update/{}", check.consul_id()), Some(body)).await?;
                self.reported_ttl_states.insert(check.id.clone(), check.state);
            }
        }
        Ok(())
    }

    async fn put(&self, path: &str, body: Option<Value>) -> Result<(), ConsulError> {
        self.consul.send(super::Request { body, ..self.consul.request(Method::PUT, path) }).await.map(drop)
    }
}

impl AgentService {
    fn definition(&self, node_id: &str) -> Value {
        let instance = &self.instance;
        let extras = instance.extras.as_deref().cloned().unwrap_or_default();
        let mut meta = extras.meta;
        meta.extend([("external-source".to_owned(), "nomad".to_owned()), (OWNER_META.to_owned(), node_id.to_owned())]);
        let tagged: BTreeMap<_, _> =
            extras.tagged_addresses.iter().map(|(tag, address)| (tag, wire::Address::parse(address))).collect();
        json!({
            "ID": instance.id,
            "Name": instance.name,
            "Tags": instance.tags,
            "Address": instance.address,
            "Port": instance.port,
            "Meta": meta,
            "TaggedAddresses": tagged,
            "Weights": extras.weights,
            "EnableTagOverride": self.enable_tag_override,
            "Checks": self.checks.iter().map(AgentCheck::definition).collect::<Vec<_>>(),
        })
    }
}

impl AgentCheck {
    fn consul_id(&self) -> String {
        format!("_nomad-check-{}", self.id)
    }

    fn definition(&self) -> Value {
        let millis = |duration: Duration| format!("{}ms", duration.as_millis());
        let mut check = match &self.target {
            CheckTarget::Tcp(address) => json!({"TCP": address}),
            CheckTarget::Http { url, method, content } => {
                json!({"HTTP": url, "Method": method, "Header": content.0.0, "Body": content.0.1})
            }
            CheckTarget::Grpc { address, use_tls } => json!({"GRPC": address, "GRPCUseTLS": use_tls}),
            CheckTarget::Ttl => {
                return json!({"CheckID": self.consul_id(), "Name": self.name, "TTL": millis(CHECK_TTL)});
            }
        };
        let [passing, warning, critical] = self.thresholds;
        let settings = [
            ("CheckID", json!(self.consul_id())),
            ("Name", json!(self.name)),
            ("Interval", json!(millis(self.interval))),
            ("Timeout", json!(millis(self.timeout))),
            ("TLSSkipVerify", json!(self.tls_skip_verify)),
            ("TLSServerName", json!(self.tls_server_name)),
            ("SuccessBeforePassing", json!(passing)),
            ("FailuresBeforeWarning", json!(warning)),
            ("FailuresBeforeCritical", json!(critical)),
        ];
        if let Some(fields) = check.as_object_mut() {
            fields.extend(settings.map(|(name, value)| (name.to_owned(), value)));
            // Older versions of Consul reject unknown keys, even with their default value.
            fields.retain(|_, value| *value != "" && *value != 0);
        }
        check
    }
}

fn parse_allocation_id(service_id: &str) -> Option<AllocationId> {
    service_id.strip_prefix(ID_PREFIX)?.get(..36)?.parse().ok()
}
