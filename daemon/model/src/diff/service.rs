//! Diffs of services and their checks. `detail` selects whether a changed block also lists its unchanged fields.

use super::object::{diff_block, diff_keyed_blocks, diff_scalar_block, diff_string_set};
use super::{Detail, list_field, task};
use crate::plan::ObjectDiff;
use crate::service::{Service, ServiceCheck};
use crate::spec::ConsulConnect;

/// Matches services by name and port. If each side has exactly one, they are compared regardless of name.
pub(super) fn diff_services(old: &[Service], new: &[Service], detail: Detail) -> Vec<ObjectDiff> {
    if let ([old], [new]) = (old, new) {
        return diff_service(Some(old), Some(new), detail).into_iter().collect();
    }
    diff_keyed_blocks(
        old,
        new,
        |service| (service.name.clone(), service.port_label.clone()),
        |old, new| diff_service(old, new, detail),
    )
}

fn diff_service(old: Option<&Service>, new: Option<&Service>, detail: Detail) -> Option<ObjectDiff> {
    let mut objects = Vec::new();
    objects.extend(diff_string_set(
        "CanaryTags",
        list_field(old, |service| &service.canary_tags),
        list_field(new, |service| &service.canary_tags),
        detail,
    ));
    objects.extend(diff_string_set(
        "Tags",
        list_field(old, |service| &service.tags),
        list_field(new, |service| &service.tags),
        detail,
    ));
    objects.extend(diff_keyed_blocks(
        list_field(old, |service| &service.checks),
        list_field(new, |service| &service.checks),
        |check| check.name.clone(),
        |old, new| diff_check(old, new, detail),
    ));
    let connect = |service: Option<&Service>| service.and_then(|service| service.connect.clone());
    objects.extend(diff_connect(connect(old).as_ref(), connect(new).as_ref(), detail));
    let identity = |service: Option<&Service>| service.and_then(|service| service.identity.clone());
    objects.extend(task::diff_identity(identity(old).as_ref(), identity(new).as_ref(), detail));
    let weights = |service: Option<&Service>| service.and_then(|service| service.weights.clone());
    objects.extend(diff_scalar_block("Weights", weights(old).as_ref(), weights(new).as_ref(), &[], detail));
    diff_block("Service", old, new, &[], objects, detail)
}

fn diff_check(old: Option<&ServiceCheck>, new: Option<&ServiceCheck>, detail: Detail) -> Option<ObjectDiff> {
    let mut objects = Vec::new();
    objects.extend(diff_string_set(
        "Args",
        list_field(old, |check| &check.args),
        list_field(new, |check| &check.args),
        detail,
    ));
    let header = |check: Option<&ServiceCheck>| check.map(|check| check.header.clone()).unwrap_or_default();
    let (old_header, new_header) = (header(old), header(new));
    if old_header != new_header {
        let mut header_diffs = Vec::new();
        let names: std::collections::BTreeSet<_> = old_header.keys().chain(new_header.keys()).collect();
        for name in names {
            let values_in = |header: &std::collections::BTreeMap<String, Vec<String>>| {
                header.get(name).cloned().unwrap_or_default()
            };
            header_diffs.extend(diff_string_set(name, &values_in(&old_header), &values_in(&new_header), detail));
        }
        let present = |header: &std::collections::BTreeMap<String, Vec<String>>| (!header.is_empty()).then_some(());
        objects.push(ObjectDiff {
            fields: Vec::new(),
            name: "Header".into(),
            objects: header_diffs,
            kind: super::object::DiffType::from_presence(present(&old_header).as_ref(), present(&new_header).as_ref())
                .into(),
        });
    }
    let restart = |check: Option<&ServiceCheck>| check.and_then(|check| check.check_restart.clone());
    objects.extend(diff_scalar_block("CheckRestart", restart(old).as_ref(), restart(new).as_ref(), &[], detail));
    diff_block("Check", old, new, &[], objects, detail)
}

/// Job registration rejects Consul Connect, so this shows only the block's presence and its scalar fields.
fn diff_connect(old: Option<&ConsulConnect>, new: Option<&ConsulConnect>, detail: Detail) -> Option<ObjectDiff> {
    let sidecar = |connect: Option<&ConsulConnect>| connect.and_then(|connect| connect.sidecar_service.clone());
    let task = |connect: Option<&ConsulConnect>| connect.and_then(|connect| connect.sidecar_task.clone());
    let mut objects = Vec::new();
    objects.extend(diff_block("SidecarService", sidecar(old).as_ref(), sidecar(new).as_ref(), &[], Vec::new(), detail));
    objects.extend(diff_block("SidecarTask", task(old).as_ref(), task(new).as_ref(), &[], Vec::new(), detail));
    diff_block("ConsulConnect", old, new, &[], objects, detail)
}
