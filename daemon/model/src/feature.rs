//! Node features: what a client's release can run. The scheduler places a group only where its features exist.

use crate::group::TaskGroup;
use crate::node::Node;
use crate::string_enum;

/// The node attribute that lists the features, separated by commas. Clients of release 0.1 do not set it.
pub const FEATURES_ATTRIBUTE: &str = "nomadd.features";

/// The node attribute that holds `client.max_kill_timeout` as a duration. It is absent when the default applies.
pub const MAX_KILL_TIMEOUT_ATTRIBUTE: &str = "nomadd.max_kill_timeout";

string_enum! {
    /// A capability that clients of earlier releases lack.
    pub enum Feature {
        #[default] Services = "services",
        Templates = "templates",
        Csi = "csi",
        DynamicHostVolumes = "dynamic-host-volumes",
        Artifacts = "artifacts",
        DispatchPayload = "dispatch-payload",
        Actions = "actions",
        ManualHealth = "manual-health",
        /// `identity`, `vault` and `secret` blocks.
        Identities = "identities",
    }
}

impl Feature {
    /// The value of [`FEATURES_ATTRIBUTE`] for a client of this release.
    pub fn advertised() -> String {
        Self::ALL.iter().map(|feature| feature.as_str()).collect::<Vec<_>>().join(",")
    }
}

impl Node {
    /// Whether the node advertises the feature.
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.attributes.get(FEATURES_ATTRIBUTE).is_some_and(|list| list.split(',').any(|name| name == feature.as_str()))
    }
}

impl TaskGroup {
    /// The features that a node needs to run this group.
    pub fn required_features(&self) -> Vec<Feature> {
        let (tasks, volumes) = (|| self.tasks.iter(), || self.volumes.values());
        let is_required = |feature: &Feature| match feature {
            Feature::Services => !self.services.is_empty() || tasks().any(|task| !task.services.is_empty()),
            Feature::Templates => tasks().any(|task| !task.templates.is_empty()),
            Feature::Csi => {
                volumes().any(|volume| volume.is_csi()) || tasks().any(|task| task.csi_plugin_config.is_some())
            }
            Feature::DynamicHostVolumes => volumes().any(|volume| {
                !volume.is_csi() && (volume.sticky || volume.create.is_some() || volume.source_has_alloc_index())
            }),
            Feature::Artifacts => tasks().any(|task| !task.artifacts.is_empty()),
            Feature::DispatchPayload => tasks().any(|task| task.dispatch_payload.is_some()),
            Feature::Actions => tasks().any(|task| !task.actions.is_empty()),
            Feature::ManualHealth => self.update.as_ref().is_some_and(|update| update.health_check == "manual"),
            Feature::Identities => tasks().any(|task| {
                task.identity.as_ref().is_some_and(|identity| identity.env || identity.file)
                    || !task.identities.is_empty()
                    || task.vault.is_some()
                    || !task.secrets.is_empty()
            }),
        };
        Feature::ALL.iter().copied().filter(is_required).collect()
    }
}
