//! The data that templates, DNS and the catalog API subscribe to, and the client's template settings.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::acl::Grant;
use crate::api_struct;
use crate::catalog::{CatalogNode, ServiceInstance};
use crate::field::Field;
use crate::kv::KvEntry;
use crate::registration::ServiceRegistrationStub;
use crate::value::{AllocationId, Duration, NodeId, SharedStr};
use crate::variable::{Redacted, Variable, VariableMetadata};

/// The key of a subscription. Each variant names the fields of [`SubscriptionValue`] that it fills.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SubscriptionKey {
    /// `instances` of provider consul in all namespaces, and their `nodes`. The name is in lower case.
    ConsulService { name: SharedStr },
    /// `services` of provider consul.
    ConsulServices,
    /// All `instances` of provider consul, and all `nodes`.
    ConsulCatalog,
    /// `instances` of provider nomad, and their `nodes`.
    NomadService { namespace: SharedStr, name: SharedStr },
    /// `services` of provider nomad.
    NomadServices { namespace: SharedStr },
    /// All `nodes`.
    #[default]
    Nodes,
    /// The node of this name or ID in `nodes`, and its `instances` of provider consul.
    Node { name: SharedStr },
    /// `variable`, if it exists.
    Variable { namespace: SharedStr, path: SharedStr },
    /// `variables` whose path starts with the prefix.
    Variables { namespace: SharedStr, prefix: SharedStr },
    /// The KV entry in `entries`, if it exists.
    Kv { key: SharedStr },
    /// The KV `entries` whose key starts with the prefix, in order.
    KvTree { prefix: SharedStr },
    /// The `grant` (resolved ACL permissions) of a token's secret or of a workload identity; an empty secret is the
    /// anonymous token.
    Token { secret: Redacted<String> },
    /// The `grant` of a task. With an empty task name, that of its group.
    Workload { allocation: AllocationId, task: SharedStr },
}

impl Field for SubscriptionKey {
    fn is_zero(&self) -> bool {
        *self == Self::Nodes
    }
}

api_struct! {
    /// The current value of a [`SubscriptionKey`]. Instances are listed whatever their health.
    pub struct SubscriptionValue {
        /// Increases with every change of the value, including removals.
        pub index: u64 = "Index",
        pub instances: Vec<Arc<ServiceInstance>> = "Instances",
        pub nodes: Vec<CatalogNode> = "Nodes",
        pub services: Vec<ServiceRegistrationStub> = "Services",
        pub variable: Option<Variable> = "Variable",
        pub variables: Vec<VariableMetadata> = "Variables",
        pub entries: Vec<KvEntry> = "Entries",
        pub grant: Option<Arc<Grant>> = "Grant",
    }
}

impl SubscriptionValue {
    /// The node of an instance.
    pub fn node(&self, id: NodeId) -> Option<&CatalogNode> {
        self.nodes.iter().find(|node| node.id == id)
    }
}

/// The `template` block of a client's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateSettings {
    /// Globs of the functions that templates may not call.
    pub function_denylist: Vec<String>,
    /// Lets `source` and `file` read outside the task directory.
    pub disable_file_sandbox: bool,
    /// Minimum and maximum wait of templates that set none.
    pub wait: (Duration, Duration),
    /// Clamps the wait that a template sets.
    pub wait_bounds: Option<(Duration, Duration)>,
}

impl Default for TemplateSettings {
    fn default() -> Self {
        const SECOND: i64 = 1_000_000_000;
        Self {
            function_denylist: ["executeTemplate", "plugin", "writeToFile"].map(String::from).into(),
            disable_file_sandbox: false,
            wait: (Duration(5 * SECOND), Duration(240 * SECOND)),
            wait_bounds: None,
        }
    }
}
