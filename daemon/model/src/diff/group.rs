//! Diffs of groups: their fields, blocks, networks, volumes and tasks. `detail` selects whether a changed block also
//! lists its unchanged fields.

use std::collections::BTreeSet;

use super::object::{
    DiffType, FlatFields, diff_block, diff_fields, diff_flat, diff_keyed_blocks, diff_scalar_block, diff_set,
    diff_set_with, diff_string_set, edited_if, flatten, index_by,
};
use super::{Detail, diff_spreads, list_field, service, task};
use crate::group::{ScalingPolicy, TaskGroup};
use crate::job::Job;
use crate::plan::{ObjectDiff, TaskGroupDiff};
use crate::resources::{NetworkResource, Port};
use crate::spec::{CSIMountOptions, VolumeRequest};
use crate::value::SharedStr;

/// Diffs the groups of two jobs, matched and sorted by name. Unchanged groups have the type `None`.
pub(super) fn diff_groups(old: Option<&Job>, new: Option<&Job>, detail: Detail) -> Vec<TaskGroupDiff> {
    let (old, new) = (list_field(old, |job| &job.task_groups), list_field(new, |job| &job.task_groups));
    let (old, new) = (index_by(old, |group| group.name.clone()), index_by(new, |group| group.name.clone()));
    let names: BTreeSet<&SharedStr> = old.keys().chain(new.keys()).collect();
    names.into_iter().map(|name| diff_group(name, old.get(name).copied(), new.get(name).copied(), detail)).collect()
}

fn diff_group(name: &SharedStr, old: Option<&TaskGroup>, new: Option<&TaskGroup>, detail: Detail) -> TaskGroupDiff {
    let kind = match DiffType::from_presence(old, new) {
        DiffType::Edited => edited_if(old != new),
        kind => kind,
    };
    if kind == DiffType::None {
        let tasks =
            task::diff_tasks(list_field(old, |group| &group.tasks), list_field(new, |group| &group.tasks), detail);
        return TaskGroupDiff { name: name.to_string(), tasks, kind: kind.into(), ..TaskGroupDiff::default() };
    }
    TaskGroupDiff {
        fields: diff_fields(&flatten(old, &["Name"]), &flatten(new, &["Name"]), Detail::Changed),
        name: name.to_string(),
        objects: diff_group_objects(old, new, detail),
        tasks: task::diff_tasks(list_field(old, |group| &group.tasks), list_field(new, |group| &group.tasks), detail),
        kind: kind.into(),
        updates: Default::default(),
    }
}

fn diff_group_objects(old: Option<&TaskGroup>, new: Option<&TaskGroup>, detail: Detail) -> Vec<ObjectDiff> {
    let mut objects = Vec::new();
    objects.extend(diff_set(
        "Constraint",
        list_field(old, |group| &group.constraints),
        list_field(new, |group| &group.constraints),
        detail,
    ));
    objects.extend(diff_set(
        "Affinity",
        list_field(old, |group| &group.affinities),
        list_field(new, |group| &group.affinities),
        detail,
    ));
    objects.extend(diff_set(
        "DependsOn",
        list_field(old, |group| &group.depends_on),
        list_field(new, |group| &group.depends_on),
        detail,
    ));
    objects.extend(diff_spreads(
        list_field(old, |group| &group.spreads),
        list_field(new, |group| &group.spreads),
        detail,
    ));
    macro_rules! optional_block {
        ($name:literal, $field:ident, $skip:expr) => {
            let (old, new) = (old.and_then(|group| group.$field.as_ref()), new.and_then(|group| group.$field.as_ref()));
            objects.extend(diff_scalar_block($name, old, new, $skip, detail));
        };
    }
    let (old_block, new_block) = (old.map(|group| &group.restart_policy), new.map(|group| &group.restart_policy));
    objects.extend(diff_scalar_block("RestartPolicy", old_block, new_block, &[], detail));
    optional_block!("Migrate", migrate, &[]);
    optional_block!("ReschedulePolicy", reschedule_policy, &[]);
    optional_block!("Disconnect", disconnect, &[]);
    optional_block!("Consul", consul, &[]);
    let (old_block, new_block) = (old.map(|group| &group.ephemeral_disk), new.map(|group| &group.ephemeral_disk));
    objects.extend(diff_scalar_block("EphemeralDisk", old_block, new_block, &[], detail));
    // `Stagger` is shown at the job level.
    optional_block!("Update", update, &["Stagger"]);
    objects.extend(diff_networks(
        list_field(old, |group| &group.networks),
        list_field(new, |group| &group.networks),
        detail,
    ));
    objects.extend(service::diff_services(
        list_field(old, |group| &group.services),
        list_field(new, |group| &group.services),
        detail,
    ));
    let volumes = |group: Option<&TaskGroup>| -> Vec<VolumeRequest> {
        group.map(|group| group.volumes.values().cloned().collect()).unwrap_or_default()
    };
    objects.extend(diff_keyed_blocks(
        &volumes(old),
        &volumes(new),
        |volume| volume.name.clone(),
        |old, new| {
            let options = |volume: Option<&VolumeRequest>| volume.and_then(|volume| volume.mount_options.clone());
            let create = |volume: Option<&VolumeRequest>| volume.and_then(|volume| volume.create.clone());
            let create = diff_block("Create", create(old).as_ref(), create(new).as_ref(), &[], Vec::new(), detail);
            let options = diff_mount_options(options(old).as_ref(), options(new).as_ref(), detail);
            let children = options.into_iter().chain(create).collect();
            diff_block("Volume", old, new, &[], children, detail)
        },
    ));
    let scaling = |group: Option<&TaskGroup>| group.and_then(|group| group.scaling.clone());
    objects.extend(diff_scaling(scaling(old).as_ref(), scaling(new).as_ref(), detail));
    objects
}

fn diff_mount_options(
    old: Option<&CSIMountOptions>,
    new: Option<&CSIMountOptions>,
    detail: Detail,
) -> Option<ObjectDiff> {
    let flags = |options: Option<&CSIMountOptions>| options.and_then(|options| options.mount_flags.clone());
    let flags = diff_string_set("MountFlags", &flags(old).unwrap_or_default(), &flags(new).unwrap_or_default(), detail);
    diff_block("MountOptions", old, new, &[], flags.into_iter().collect(), detail)
}

/// Diffs a scaling policy of a group or task, ignoring its ID and indexes.
pub(super) fn diff_scaling(
    old: Option<&ScalingPolicy>,
    new: Option<&ScalingPolicy>,
    detail: Detail,
) -> Option<ObjectDiff> {
    const SKIP: &[&str] = &["ID", "Namespace", "Target", "CreateIndex", "ModifyIndex"];
    let policy = |scaling: Option<&ScalingPolicy>| {
        scaling.map(|scaling| super::object::flatten_deep(&scaling.policy)).unwrap_or_default()
    };
    let policy_diff = diff_flat("Policy", &policy(old), &policy(new), detail);
    let fields = diff_fields(&flatten(old, SKIP), &flatten(new, SKIP), detail);
    let differs = policy_diff.is_some() || fields.iter().any(|field| field.kind != DiffType::None.as_str());
    differs.then(|| ObjectDiff {
        fields,
        name: "Scaling".into(),
        objects: policy_diff.into_iter().collect(),
        kind: DiffType::from_presence(old, new).into(),
    })
}

/// Diffs the networks of a group or a task.
pub(super) fn diff_networks(old: &[NetworkResource], new: &[NetworkResource], detail: Detail) -> Vec<ObjectDiff> {
    diff_set_with(old, new, |old, new| diff_network(old, new, detail))
}

fn diff_network(old: Option<&NetworkResource>, new: Option<&NetworkResource>, detail: Detail) -> Option<ObjectDiff> {
    let flat_fields = |network: Option<&NetworkResource>| -> FlatFields {
        let Some(network) = network else { return FlatFields::new() };
        [("Hostname", &network.hostname), ("Mode", &network.mode)]
            .map(|(name, value)| (name.to_owned(), value.clone()))
            .into()
    };
    let mut objects = diff_ports(
        "Static Port",
        list_field(old, |network| &network.reserved_ports),
        list_field(new, |network| &network.reserved_ports),
        detail,
    );
    objects.extend(diff_ports(
        "Dynamic Port",
        list_field(old, |network| &network.dynamic_ports),
        list_field(new, |network| &network.dynamic_ports),
        detail,
    ));
    let dns = |network: Option<&NetworkResource>| network.and_then(|network| network.dns.clone());
    let (old_dns, new_dns) = (dns(old), dns(new));
    if old_dns != new_dns {
        let list = |list: Option<&Option<Vec<String>>>| list.cloned().flatten().unwrap_or_default();
        let mut children = Vec::new();
        for (name, old, new) in [
            ("Servers", old_dns.as_ref().map(|dns| &dns.servers), new_dns.as_ref().map(|dns| &dns.servers)),
            ("Searches", old_dns.as_ref().map(|dns| &dns.searches), new_dns.as_ref().map(|dns| &dns.searches)),
            ("Options", old_dns.as_ref().map(|dns| &dns.options), new_dns.as_ref().map(|dns| &dns.options)),
        ] {
            children.extend(diff_string_set(name, &list(old), &list(new), detail));
        }
        objects.extend(diff_block("DNS", old_dns.as_ref(), new_dns.as_ref(), &[], children, detail));
    }
    let cni = |network: Option<&NetworkResource>| network.and_then(|network| network.cni.clone());
    objects.extend(diff_scalar_block("CNIConfig", cni(old).as_ref(), cni(new).as_ref(), &[], detail));
    let fields = diff_fields(&flat_fields(old), &flat_fields(new), detail);
    Some(ObjectDiff { fields, name: "Network".into(), objects, kind: DiffType::from_presence(old, new).into() })
}

fn diff_ports(name: &str, old: &[Port], new: &[Port], detail: Detail) -> Vec<ObjectDiff> {
    let is_dynamic = name == "Dynamic Port";
    let flat_fields = |port: Option<&Port>| -> FlatFields {
        let Some(Port { host_network, ignore_collision, label, to, value }) = port else { return FlatFields::new() };
        let mut flat_fields: FlatFields =
            [("HostNetwork", host_network.clone()), ("Label", label.clone()), ("To", to.to_string())]
                .map(|(name, value)| (name.to_owned(), value))
                .into();
        if !is_dynamic {
            flat_fields.insert("IgnoreCollision".into(), ignore_collision.to_string());
            flat_fields.insert("Value".into(), value.to_string());
        }
        flat_fields
    };
    diff_set_with(old, new, |old, new| diff_flat(name, &flat_fields(old), &flat_fields(new), detail))
}
