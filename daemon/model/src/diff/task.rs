//! Diffs of tasks: their fields, driver configuration, resources and blocks. `detail` selects whether a changed block
//! also lists its unchanged fields.

use std::collections::BTreeSet;

use super::object::{
    DiffType, diff_block, diff_fields, diff_flat, diff_keyed_blocks, diff_scalar_block, diff_set, diff_set_with,
    diff_string_set, edited_if, flatten, flatten_deep, index_by,
};
use super::{Detail, group, list_field, service};
use crate::plan::{ObjectDiff, TaskDiff};
use crate::resources::{RequestedDevice, Resources};
use crate::spec::WorkloadIdentity;
use crate::task::{Task, TaskArtifact, Template, Vault};
use crate::value::SharedStr;

/// Diffs tasks, matched and sorted by name. Unchanged tasks have the type `None`.
pub(super) fn diff_tasks(old: &[Task], new: &[Task], detail: Detail) -> Vec<TaskDiff> {
    let (old, new) = (index_by(old, |task| task.name.clone()), index_by(new, |task| task.name.clone()));
    let names: BTreeSet<&SharedStr> = old.keys().chain(new.keys()).collect();
    names.into_iter().map(|name| diff_task(name, old.get(name).copied(), new.get(name).copied(), detail)).collect()
}

fn diff_task(name: &SharedStr, old: Option<&Task>, new: Option<&Task>, detail: Detail) -> TaskDiff {
    let kind = match DiffType::from_presence(old, new) {
        DiffType::Edited => edited_if(old != new),
        kind => kind,
    };
    let mut diff = TaskDiff { name: name.to_string(), kind: kind.into(), ..TaskDiff::default() };
    if kind != DiffType::None {
        diff.fields = diff_fields(&flatten(old, &["Name"]), &flatten(new, &["Name"]), Detail::Changed);
        diff.objects = diff_task_objects(old, new, detail);
    }
    diff
}

fn diff_task_objects(old: Option<&Task>, new: Option<&Task>, detail: Detail) -> Vec<ObjectDiff> {
    let mut objects = Vec::new();
    macro_rules! optional {
        ($name:literal, $field:ident) => {
            let (old, new) = (old.and_then(|task| task.$field.as_ref()), new.and_then(|task| task.$field.as_ref()));
            objects.extend(diff_scalar_block($name, old, new, &[], detail));
        };
    }
    macro_rules! list {
        ($name:literal, $field:ident) => {
            objects.extend(diff_set(
                $name,
                list_field(old, |task| &task.$field),
                list_field(new, |task| &task.$field),
                detail,
            ));
        };
    }
    list!("Constraint", constraints);
    list!("Affinity", affinities);
    let config = |task: Option<&Task>| task.map(|task| flatten_deep(&task.config)).unwrap_or_default();
    let config = diff_flat("Config", &config(old), &config(new), detail).map(|mut config| {
        // A configuration that is present on both sides counts as edited, even if a key was only added.
        if old.is_some_and(|task| !task.config.is_empty()) && new.is_some_and(|task| !task.config.is_empty()) {
            config.kind = DiffType::Edited.into();
        }
        config
    });
    objects.extend(config);
    objects.extend(diff_resources(old.map(|task| &task.resources), new.map(|task| &task.resources), detail));
    let (old_block, new_block) = (old.map(|task| &task.log_config), new.map(|task| &task.log_config));
    objects.extend(diff_scalar_block("LogConfig", old_block, new_block, &[], detail));
    if let (Some(old), Some(new)) = (old, new) {
        objects.extend(diff_scalar_block(
            "RestartPolicy",
            old.restart_policy.as_ref(),
            new.restart_policy.as_ref(),
            &[],
            detail,
        ));
    }
    optional!("Lifecycle", lifecycle);
    optional!("DispatchPayload", dispatch_payload);
    optional!("CSIPluginConfig", csi_plugin_config);
    optional!("Consul", consul);
    objects.extend(diff_set_with(
        list_field(old, |task| &task.artifacts),
        list_field(new, |task| &task.artifacts),
        |old: Option<&TaskArtifact>, new| diff_block("Artifact", old, new, &[], Vec::new(), detail),
    ));
    objects.extend(service::diff_services(
        list_field(old, |task| &task.services),
        list_field(new, |task| &task.services),
        detail,
    ));
    let vault = |task: Option<&Task>| task.and_then(|task| task.vault.clone());
    objects.extend(diff_vault(vault(old).as_ref(), vault(new).as_ref(), detail));
    objects.extend(diff_set_with(
        list_field(old, |task| &task.templates),
        list_field(new, |task| &task.templates),
        |old, new| diff_template(old, new, detail),
    ));
    list!("VolumeMount", volume_mounts);
    objects.extend(diff_keyed_blocks(
        list_field(old, |task| &task.scaling_policies),
        list_field(new, |task| &task.scaling_policies),
        |policy| policy.kind.clone(),
        |old, new| group::diff_scaling(old, new, detail),
    ));
    let default_identity = |task: Option<&Task>| task.and_then(|task| task.identity.clone());
    objects.extend(diff_identity(default_identity(old).as_ref(), default_identity(new).as_ref(), detail));
    objects.extend(diff_keyed_blocks(
        list_field(old, |task| &task.identities),
        list_field(new, |task| &task.identities),
        |identity| identity.name.clone(),
        |old, new| diff_identity(old, new, detail),
    ));
    objects.extend(diff_keyed_blocks(
        list_field(old, |task| &task.actions),
        list_field(new, |task| &task.actions),
        |action| action.name.clone(),
        |old, new| {
            let arguments = |action: Option<&crate::spec::Action>| {
                action.and_then(|action| action.args.clone()).unwrap_or_default()
            };
            let children = diff_string_set("Args", &arguments(old), &arguments(new), detail);
            diff_block("Action", old, new, &[], children.into_iter().collect(), detail)
        },
    ));
    objects.extend(diff_keyed_blocks(
        list_field(old, |task| &task.secrets),
        list_field(new, |task| &task.secrets),
        |secret| secret.name.clone(),
        |old, new| diff_block("Secret", old, new, &[], Vec::new(), detail),
    ));
    let cron =
        |task: Option<&Task>| task.and_then(|task| task.schedule.as_ref()).and_then(|schedule| schedule.cron.clone());
    objects.extend(diff_scalar_block("Schedule", cron(old).as_ref(), cron(new).as_ref(), &[], detail));
    objects
}

fn diff_resources(old: Option<&Resources>, new: Option<&Resources>, detail: Detail) -> Option<ObjectDiff> {
    let mut objects = Vec::new();
    objects.extend(group::diff_networks(
        list_field(old, |resources| &resources.networks),
        list_field(new, |resources| &resources.networks),
        detail,
    ));
    objects.extend(diff_set_with(
        list_field(old, |resources| &resources.devices),
        list_field(new, |resources| &resources.devices),
        |old, new| {
            let mut children = diff_set(
                "Constraint",
                list_field(old, device_constraints),
                list_field(new, device_constraints),
                detail,
            );
            children.extend(diff_set(
                "Affinity",
                list_field(old, device_affinities),
                list_field(new, device_affinities),
                detail,
            ));
            diff_block("Device", old, new, &[], children, detail)
        },
    ));
    let numa = |resources: Option<&Resources>| resources.and_then(|resources| resources.numa.clone());
    objects.extend(diff_scalar_block("NUMA", numa(old).as_ref(), numa(new).as_ref(), &[], detail));
    diff_block("Resources", old, new, &[], objects, detail)
}

fn device_constraints(device: &RequestedDevice) -> &Vec<crate::spec::Constraint> {
    &device.constraints
}

fn device_affinities(device: &RequestedDevice) -> &Vec<crate::group::Affinity> {
    &device.affinities
}

fn diff_vault(old: Option<&Vault>, new: Option<&Vault>, detail: Detail) -> Option<ObjectDiff> {
    let policies = diff_string_set(
        "Policies",
        list_field(old, |vault| &vault.policies),
        list_field(new, |vault| &vault.policies),
        detail,
    );
    diff_block("Vault", old, new, &[], policies.into_iter().collect(), detail)
}

fn diff_template(old: Option<&Template>, new: Option<&Template>, detail: Detail) -> Option<ObjectDiff> {
    let script = |template: Option<&Template>| template.and_then(|template| template.change_script.clone());
    let (old_script, new_script) = (script(old), script(new));
    let arguments = diff_string_set(
        "Args",
        list_field(old_script.as_ref(), |script| &script.args),
        list_field(new_script.as_ref(), |script| &script.args),
        detail,
    );
    let wait = |template: Option<&Template>| template.and_then(|template| template.wait.clone());
    let mut objects = Vec::new();
    objects.extend(diff_scalar_block("Wait", wait(old).as_ref(), wait(new).as_ref(), &[], detail));
    objects.extend(diff_block(
        "ChangeScript",
        old_script.as_ref(),
        new_script.as_ref(),
        &[],
        arguments.into_iter().collect(),
        detail,
    ));
    diff_block("Template", old, new, &[], objects, detail)
}

/// Diffs an identity of a task or a service.
pub(super) fn diff_identity(
    old: Option<&WorkloadIdentity>,
    new: Option<&WorkloadIdentity>,
    detail: Detail,
) -> Option<ObjectDiff> {
    let audience = |identity: Option<&WorkloadIdentity>| identity.and_then(|identity| identity.audience.clone());
    let audience =
        diff_string_set("Audience", &audience(old).unwrap_or_default(), &audience(new).unwrap_or_default(), detail);
    diff_block("Identity", old, new, &[], audience.into_iter().collect(), detail)
}
