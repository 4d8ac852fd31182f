//! Placement by node features, CSI volumes and dynamic host volumes, and how `job why` explains each wait.
//!
//! Node features are the capabilities that a client's release advertises. A command set is a numbered group of Raft
//! commands, which a cluster enables once all servers support it; an upgraded cluster has set 2.

use std::sync::Arc;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::*;
use nomadd_state::*;

use crate::fixture::{Fixture, job, modified};
use crate::why::explain;

fn upgraded_cluster() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.apply(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    fixture
}

/// Gives a node this release's features, the `mkdir` host volume plugin and a healthy monolith CSI plugin `p`.
fn add_plugins(node: &mut Node) {
    node.attributes.insert(FEATURES_ATTRIBUTE.into(), Feature::advertised().into());
    node.attributes.insert("plugins.host_volume.mkdir.version".into(), "0.0.1".into());
    let info = CSIInfo {
        healthy: true,
        requires_controller_plugin: true,
        node_info: Some(CSINodeInfo::default()),
        controller_info: Some(CSIControllerInfo::default()),
        ..CSIInfo::default()
    };
    node.csi_node_plugins.insert("p".into(), info.clone());
    node.csi_controller_plugins.insert("p".into(), info);
}

fn node_plugin(node: &mut Node) -> &mut CSIInfo {
    add_plugins(node);
    node.csi_node_plugins.get_mut("p").unwrap()
}

fn apply_ok(fixture: &mut Fixture, command: Command) {
    assert_eq!(fixture.apply(command).refused(), None);
}

fn add_csi_volume(fixture: &mut Fixture, id: &str, topologies: Vec<CSITopology>) {
    let capability =
        CSIVolumeCapability { access_mode: "single-node-writer".into(), attachment_mode: "file-system".into() };
    let (id, namespace, plugin_id, requested_capabilities) =
        (id.into(), "default".into(), "p".into(), vec![capability]);
    let volume = CSIVolume { id, namespace, plugin_id, requested_capabilities, topologies, ..CSIVolume::default() };
    apply_ok(fixture, Command::CsiVolumeUpsert(CsiVolumeUpsert { volume, ..Default::default() }));
}

fn add_host_volume(fixture: &mut Fixture, node_id: NodeId, name: &str, mode: &str) {
    let id = format!("{name}-on-{node_id}");
    let volume = HostVolume {
        id: id.clone(),
        name: name.into(),
        namespace: "default".into(),
        node_id: node_id.to_string(),
        host_path: "/srv".into(),
        requested_capabilities: vec![HostVolumeCapability {
            access_mode: mode.into(),
            attachment_mode: "file-system".into(),
        }],
        ..HostVolume::default()
    };
    apply_ok(fixture, Command::HostVolumeUpsert(HostVolumeUpsert { volume, check_index: None }));
    let mut node = (**fixture.state.node(node_id).unwrap()).clone();
    node.host_volumes.insert(name.into(), HostVolumeInfo { id, ..HostVolumeInfo::default() });
    let register = NodeRegister { node: Arc::new(node), secret: SecretId([7; 16]), evaluations: Vec::new() };
    apply_ok(fixture, Command::NodeRegister(register));
}

fn volume_request(kind: &str, source: &str) -> VolumeRequest {
    VolumeRequest { kind: kind.into(), source: source.into(), ..VolumeRequest::default() }
}

fn job_with_volume(id: &str, count: i64, request: VolumeRequest) -> Job {
    modified(job(id, count), |job| drop(job.task_groups[0].volumes.insert("data".into(), request)))
}

fn with_service(job: Job) -> Job {
    modified(job, |job| job.task_groups[0].services.push(Service { name: "web".into(), ..Service::default() }))
}

fn filter_reasons(outcome: &nomadd_scheduler::Outcome) -> Vec<String> {
    outcome.evaluation.failed_tg_allocs["g"].constraint_filtered.keys().cloned().collect()
}

fn nodes_of(fixture: &Fixture, job: &str) -> Vec<NodeId> {
    fixture.live_allocations(job).iter().map(|alloc| alloc.node_id).collect()
}

#[track_caller]
fn assert_explains(fixture: &Fixture, job: &str, parts: &[&str]) {
    let text = explain(fixture, job);
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn only_versions_from_before_the_upgrade_run_on_nodes_without_features() {
    let mut fixture = Fixture::new();
    fixture.add_node(|node| node.name = "old".into());
    fixture.register(with_service(job("before", 1)));
    fixture.apply(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    fixture.evaluate("before");
    assert_eq!(fixture.live_allocations("before").len(), 1);
    assert_eq!(
        filter_reasons(&fixture.register_and_evaluate(with_service(job("after", 1)))),
        ["missing node feature services"]
    );
    assert_explains(&fixture, "after", &["without support for services", "> upgrade nomadd on old"]);
    let new = fixture.add_node(add_plugins);
    fixture.evaluate("after");
    assert_eq!(nodes_of(&fixture, "after"), [new]);
}

#[test]
fn a_system_job_keeps_its_old_version_on_a_node_that_is_not_upgraded() {
    let mut fixture = upgraded_cluster();
    fixture.add_node(|node| node.name = "old".into());
    fixture.add_node(add_plugins);
    let agent = modified(job("agent", 1), |job| job.kind = JobType::System);
    fixture.register_and_evaluate(agent.clone());
    fixture.register_and_evaluate(with_service(agent));
    let mut versions: Vec<_> = fixture.live_allocations("agent").iter().map(|alloc| alloc.job_version).collect();
    versions.sort_unstable();
    assert_eq!(versions, [0, 1]);
    assert_explains(&fixture, "agent", &["> upgrade nomadd on old"]);
}

#[test]
fn a_changed_service_updates_in_place_and_a_changed_template_replaces() {
    let mut fixture = upgraded_cluster();
    fixture.add_node(add_plugins);
    fixture.register_and_evaluate(job("web", 1));
    let first = fixture.live_allocations("web")[0].id;
    fixture.register_and_evaluate(with_service(job("web", 1)));
    assert_eq!((fixture.live_allocations("web")[0].id, fixture.live_allocations("web")[0].job_version), (first, 1));
    fixture.register_and_evaluate(modified(with_service(job("web", 1)), |job| {
        job.task_groups[0].tasks[0].templates.push(Template::default())
    }));
    assert_ne!(fixture.live_allocations("web")[0].id, first);
}

#[test]
fn each_allocation_waits_for_the_csi_volume_of_its_index() {
    let mut fixture = upgraded_cluster();
    fixture.add_node(add_plugins);
    add_csi_volume(&mut fixture, "es-1", Vec::new());
    let outcome =
        fixture.register_and_evaluate(job_with_volume("es", 2, volume_request("csi", "es-${NOMAD_ALLOC_INDEX}")));
    assert_eq!(
        (fixture.live_allocation_names("es"), filter_reasons(&outcome)),
        (vec!["es.g[1]".into()], vec!["missing CSI volume es-0".into()])
    );
    assert_eq!(outcome.created_evaluations[0].status, EvaluationStatus::Blocked);
    assert_explains(&fixture, "es", &["- CSI volume es-0 does not exist in namespace \"default\"", "volume create"]);
    add_csi_volume(&mut fixture, "es-0", Vec::new());
    fixture.evaluate("es");
    assert_eq!(fixture.live_allocations("es").len(), 2);
}

#[test]
fn a_node_needs_a_healthy_plugin_within_the_topology() {
    let mut fixture = upgraded_cluster();
    let zone = || CSITopology { segments: [("zone".to_owned(), "a".to_owned())].into() };
    let without_plugin = fixture.add_node(|node| {
        add_plugins(node);
        node.csi_node_plugins.clear();
    });
    let unhealthy = fixture.add_node(|node| {
        let info = node_plugin(node);
        (info.healthy, info.health_description) = (false, "probe failed".into());
    });
    fixture.add_node(add_plugins);
    add_csi_volume(&mut fixture, "v", vec![zone()]);
    assert_eq!(
        filter_reasons(&fixture.register_and_evaluate(job_with_volume("db", 1, volume_request("csi", "v")))),
        [
            format!("CSI plugin p is missing from client {without_plugin}"),
            format!("CSI plugin p is unhealthy on client {unhealthy}"),
            "did not meet topology requirement".to_owned()
        ]
    );
    assert_explains(&fixture, "db", &["1 of 3 nodes have an unhealthy CSI plugin p: probe failed", "plugin status p"]);
    let in_topology =
        fixture.add_node(|node| node_plugin(node).node_info.as_mut().unwrap().accessible_topology = Some(zone()));
    fixture.evaluate("db");
    assert_eq!(nodes_of(&fixture, "db"), [in_topology]);
}

#[test]
fn a_volume_that_will_be_created_needs_only_its_plugin_and_counts_towards_the_limit() {
    let mut fixture = upgraded_cluster();
    let node = fixture.add_node(|node| node_plugin(node).node_info.as_mut().unwrap().max_volumes = 2);
    let create = Some(VolumeCreate { plugin_id: "p".into(), ..VolumeCreate::default() });
    let outcome = fixture.register_and_evaluate(job_with_volume(
        "es",
        3,
        VolumeRequest { create, per_alloc: true, ..volume_request("csi", "es") },
    ));
    assert_eq!(fixture.live_allocations("es").len(), 2);
    assert_eq!(filter_reasons(&outcome), [format!("CSI plugin p has the maximum number of volumes on client {node}")]);
}

#[test]
fn a_claim_blocks_another_job_and_makes_a_replacement_wait_on_its_client() {
    let mut fixture = upgraded_cluster();
    let first = fixture.add_node(add_plugins);
    add_csi_volume(&mut fixture, "v", Vec::new());
    fixture.register_and_evaluate(job_with_volume("db", 1, volume_request("csi", "v")));
    let alloc_id = fixture.live_allocations("db")[0].id;
    let take = CsiClaimTake { namespace: "default".into(), volume_id: "v".into(), alloc_id, ..Default::default() };
    apply_ok(&mut fixture, Command::CsiClaimTake(take));
    let outcome = fixture.register_and_evaluate(job_with_volume("rival", 1, volume_request("csi", "v")));
    assert_eq!(filter_reasons(&outcome), ["CSI volume v has exhausted its available writer claims"]);
    assert_explains(&fixture, "rival", &[&format!("claimed by allocation {} of job \"db\"", alloc_id.short())]);

    let second = fixture.add_node(add_plugins);
    fixture.set_node_status(first, NodeStatus::Down);
    fixture.evaluate("db");
    assert_eq!(nodes_of(&fixture, "db"), [second]);
    assert_explains(&fixture, "db", &["waits for a claim", &format!("`nomadctl volume detach -force v {first}`")]);
}

#[test]
fn dynamic_host_volume_needs_the_capability_and_allows_one_exclusive_writer() {
    const MODE: &str = "single-node-single-writer";
    let mut fixture = upgraded_cluster();
    let nodes = fixture.add_nodes(2, |_, node| add_plugins(node));
    add_host_volume(&mut fixture, nodes[1], "data", MODE);
    fixture.register_and_evaluate(job_with_volume("db", 2, volume_request("host", "data")));
    assert_explains(&fixture, "db", &["without the capability single-node-writer file-system"]);
    let db = job_with_volume("db", 2, VolumeRequest { access_mode: MODE.into(), ..volume_request("host", "data") });
    fixture.register_and_evaluate(db.clone());
    assert_eq!(nodes_of(&fixture, "db"), [nodes[1]]);
    assert_explains(&fixture, "db", &["which admits only one"]);
    fixture.register_and_evaluate(modified(db, |job| {
        drop(job.task_groups[0].tasks[0].env.insert("V".into(), "2".into()))
    }));
    assert_eq!(fixture.live_allocations("db").iter().map(|alloc| alloc.job_version).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_sticky_group_waits_for_the_node_of_its_volume_until_the_claim_is_deleted() {
    let mut fixture = upgraded_cluster();
    for node in fixture.add_nodes(2, |_, node| add_plugins(node)) {
        add_host_volume(&mut fixture, node, "data", "single-node-writer");
    }
    fixture.register_and_evaluate(job_with_volume(
        "db",
        1,
        VolumeRequest { sticky: true, ..volume_request("host", "data") },
    ));
    fixture.set_node_status(nodes_of(&fixture, "db")[0], NodeStatus::Down);
    fixture.evaluate("db");
    assert_eq!(fixture.live_allocations("db").len(), 0);
    let id = fixture.state.sticky_claims().next().unwrap().id.clone();
    assert_explains(&fixture, "db", &["which is down", &format!("`nomadctl volume claim delete {id}`")]);
    apply_ok(
        &mut fixture,
        Command::StickyClaimDelete(StickyClaimDelete { namespace: "default".into(), id: id.into() }),
    );
    fixture.evaluate("db");
    assert_eq!(fixture.live_allocations("db").len(), 1);
}

#[test]
fn host_volume_is_created_on_any_node_and_reused_after_a_purge() {
    let mut fixture = upgraded_cluster();
    let nodes = fixture.add_nodes(5, |_, node| add_plugins(node));
    let create = Some(VolumeCreate::default());
    let indexed_job =
        job_with_volume("es", 2, VolumeRequest { create, ..volume_request("host", "es-${NOMAD_ALLOC_INDEX}") });
    fixture.register_and_evaluate(indexed_job.clone());
    assert_eq!(fixture.live_allocations("es").len(), 2);
    fixture.purge("es");
    fixture.evaluate("es");
    add_host_volume(&mut fixture, nodes[3], "es-0", "single-node-writer");
    add_host_volume(&mut fixture, nodes[1], "es-1", "single-node-writer");
    fixture.register_and_evaluate(indexed_job.clone());
    assert_eq!(nodes_of(&fixture, "es"), [nodes[3], nodes[1]]);
    fixture.register_and_evaluate(modified(indexed_job, |job| (job.id, job.kind) = ("agent".into(), JobType::System)));
    assert_eq!(fixture.live_allocations("agent").len(), 5);
}

#[test]
fn why_names_the_key_that_a_template_waits_for_and_the_output_of_a_failing_check() {
    let mut fixture = upgraded_cluster();
    fixture.add_node(add_plugins);
    fixture.register_and_evaluate(job("web", 2));
    let live = fixture.live_allocations("web");
    let event = TaskEvent::new(TaskEventKind::Template, fixture.now)
        .with_detail(detail::MESSAGE, "Missing: nomad.var.get(db/password)");
    let task_states = [("t".into(), TaskState { events: vec![event], ..TaskState::default() })].into_iter().collect();
    fixture.apply_client_update(AllocationClientUpdate { id: live[0].id, task_states, ..Default::default() });
    let checks = vec![InstanceCheck { name: "ready".into(), output: "503 warming up\n".into(), ..Default::default() }];
    let services = Some(vec![ServiceInstance { id: "i".into(), name: "web".into(), checks, ..Default::default() }]);
    fixture.apply_client_update(AllocationClientUpdate {
        id: live[1].id,
        client_status: ClientStatus::Running,
        services,
        ..Default::default()
    });
    let template = "task t waits for the data of a template: nomad.var.get(db/password)";
    let check = "check \"ready\" of service web is critical: \"503 warming up\"";
    assert_explains(&fixture, "web", &[template, "nomadctl var put", check, "nomadctl alloc checks"]);
}
