//! Lists the keys of an API response that may be absent, so that output templates (the `-t` flag) can tell them from
//! misspelt fields.

use nomadd_model as model;
use serde_json::{Map, Value};

use super::FillOmittedFn;

/// Fields that hold a map whose keys are data, not field names.
const MAP_FIELDS: &[&str] = &[
    "Attributes",
    "CSIControllerPlugins",
    "CSINodePlugins",
    "CanaryMeta",
    "ClaimMappings",
    "ClassEligibility",
    "ClassExhausted",
    "ClassFiltered",
    "ConstraintFiltered",
    "Context",
    "Controllers",
    "DesiredTGUpdates",
    "Details",
    "DimensionExhausted",
    "Drivers",
    "Dynamic",
    "Env",
    "FailedTGAllocs",
    "GetterHeaders",
    "GetterOptions",
    "Header",
    "HostNetworks",
    "HostVolumes",
    "Items",
    "Labels",
    "Links",
    "ListClaimMappings",
    "Meta",
    "Nodes",
    "NodesAvailable",
    "OptionalExtraClaims",
    "Parameters",
    "QueuedAllocations",
    "ReadAllocs",
    "RequiredExtraClaims",
    "ResourcesExhausted",
    "Scores",
    "Secrets",
    "Segments",
    "Static",
    "Summary",
    "TaggedAddresses",
    "Tags",
    "Target",
    "TaskGroups",
    "TaskLifecycles",
    "TaskResources",
    "TaskStates",
    "Tasks",
    "Updates",
    "VolumeContext",
    "Volumes",
    "WriteAllocs",
];

/// Fields that have no schema at any depth.
const FREE_FORM_FIELDS: &[&str] = &["Config", "Policy", "Stats"];

/// For each type that omits empty fields from its JSON, the function that adds them back.
const WITH_OMITTED_FIELDS: &[FillOmittedFn] = &[
    model::AclToken::complete,
    model::AllocFileInfo::complete,
    model::Allocation::complete,
    model::AllocationListStub::complete,
    model::Attribute::complete,
    model::CSIInfo::complete,
    model::CSIVolume::complete,
    model::Evaluation::complete,
    model::HostVolume::complete,
    model::Job::complete,
    model::JobListStub::complete,
    model::JobPlanResponse::complete,
    model::NetworkResource::complete,
    model::NodeListStub::complete,
    model::NodePool::complete,
    model::Port::complete,
    model::PortMapping::complete,
    model::ServiceCheck::complete,
    model::ServiceDetail::complete,
    model::Task::complete,
    model::TaskGroup::complete,
    model::Template::complete,
    model::Variable::complete,
    model::VariableMetadata::complete,
    model::spec::VolumeRequest::complete,
];

/// Adds `key` as null to every object that may lack it. Returns whether anything was added.
pub fn add_key_where_optional(data: &mut Value, key: &str) -> bool {
    let mut omitted = Map::new();
    WITH_OMITTED_FIELDS.iter().for_each(|fill| fill(&mut omitted));
    add_where_optional(data, key, if omitted.contains_key(key) { OptionalIn::Subtree } else { OptionalIn::Nowhere })
}

/// Where the key may be absent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionalIn {
    Nowhere,
    Object,
    Subtree,
}

fn add_where_optional(data: &mut Value, key: &str, optional_in: OptionalIn) -> bool {
    let inherited = if optional_in == OptionalIn::Subtree { optional_in } else { OptionalIn::Nowhere };
    let mut added = false;
    match data {
        Value::Array(items) => items.iter_mut().for_each(|item| added |= add_where_optional(item, key, inherited)),
        Value::Object(fields) => {
            for (name, field) in fields.iter_mut() {
                let optional_in = match name.as_str() {
                    name if inherited == OptionalIn::Subtree || FREE_FORM_FIELDS.contains(&name) => OptionalIn::Subtree,
                    name if MAP_FIELDS.contains(&name) => OptionalIn::Object,
                    _ => OptionalIn::Nowhere,
                };
                added |= add_where_optional(field, key, optional_in);
            }
            if optional_in != OptionalIn::Nowhere && !fields.contains_key(key) {
                fields.insert(key.to_owned(), Value::Null);
                added = true;
            }
        }
        _ => {}
    }
    added
}
