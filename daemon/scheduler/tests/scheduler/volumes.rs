//! Placement by node features, CSI volumes and dynamic host volumes, and how `job why` explains each wait.

use std::sync::Arc;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::*;
use nomadd_state::*;

use crate::why::explain;
use crate::world::{World, job, with};

fn upgraded() -> World {
    let mut world = World::new();
    world.apply(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    world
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

fn plugin(node: &mut Node) -> &mut CSIInfo {
    add_plugins(node);
    node.csi_node_plugins.get_mut("p").unwrap()
}

fn accept(world: &mut World, command: Command) {
    assert_eq!(world.apply(command).refused(), None);
}

fn add_csi_volume(world: &mut World, id: &str, topologies: Vec<CSITopology>) {
    let capability =
        CSIVolumeCapability { access_mode: "single-node-writer".into(), attachment_mode: "file-system".into() };
    let (id, namespace, plugin_id, requested_capabilities) =
        (id.into(), "default".into(), "p".into(), vec![capability]);
    let volume = CSIVolume { id, namespace, plugin_id, requested_capabilities, topologies, ..CSIVolume::default() };
    accept(world, Command::CsiVolumeUpsert(CsiVolumeUpsert { volume, ..Default::default() }));
}

fn add_host_volume(world: &mut World, node_id: NodeId, name: &str, mode: &str) {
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
    accept(world, Command::HostVolumeUpsert(HostVolumeUpsert { volume, check_index: None }));
    let mut node = (**world.state.node(node_id).unwrap()).clone();
    node.host_volumes.insert(name.into(), HostVolumeInfo { id, ..HostVolumeInfo::default() });
    let register = NodeRegister { node: Arc::new(node), secret: SecretId([7; 16]), evaluations: Vec::new() };
    accept(world, Command::NodeRegister(register));
}

fn request(kind: &str, source: &str) -> VolumeRequest {
    VolumeRequest { kind: kind.into(), source: source.into(), ..VolumeRequest::default() }
}

fn job_with_volume(id: &str, count: i64, request: VolumeRequest) -> Job {
    with(job(id, count), |job| drop(job.task_groups[0].volumes.insert("data".into(), request)))
}

fn with_service(job: Job) -> Job {
    with(job, |job| job.task_groups[0].services.push(Service { name: "web".into(), ..Service::default() }))
}

fn filtered(outcome: &nomadd_scheduler::Outcome) -> Vec<String> {
    outcome.evaluation.failed_tg_allocs["g"].constraint_filtered.keys().cloned().collect()
}

fn nodes_of(world: &World, job: &str) -> Vec<NodeId> {
    world.live(job).iter().map(|alloc| alloc.node_id).collect()
}

#[track_caller]
fn assert_explains(world: &World, job: &str, parts: &[&str]) {
    let text = explain(world, job);
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn only_versions_from_before_the_upgrade_run_on_nodes_without_features() {
    let mut world = World::new();
    world.add_node(|node| node.name = "old".into());
    world.register(with_service(job("before", 1)));
    world.apply(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    world.evaluate("before");
    assert_eq!(world.live("before").len(), 1);
    assert_eq!(filtered(&world.run(with_service(job("after", 1)))), ["missing node feature services"]);
    assert_explains(&world, "after", &["without support for services", "> upgrade nomadd on old"]);
    let new = world.add_node(add_plugins);
    world.evaluate("after");
    assert_eq!(nodes_of(&world, "after"), [new]);
}

#[test]
fn a_system_job_keeps_its_old_version_on_a_node_that_is_not_upgraded() {
    let mut world = upgraded();
    world.add_node(|node| node.name = "old".into());
    world.add_node(add_plugins);
    let agent = with(job("agent", 1), |job| job.kind = JobType::System);
    world.run(agent.clone());
    world.run(with_service(agent));
    let mut versions: Vec<_> = world.live("agent").iter().map(|alloc| alloc.job_version).collect();
    versions.sort_unstable();
    assert_eq!(versions, [0, 1]);
    assert_explains(&world, "agent", &["> upgrade nomadd on old"]);
}

#[test]
fn a_changed_service_updates_in_place_and_a_changed_template_replaces() {
    let mut world = upgraded();
    world.add_node(add_plugins);
    world.run(job("web", 1));
    let first = world.live("web")[0].id;
    world.run(with_service(job("web", 1)));
    assert_eq!((world.live("web")[0].id, world.live("web")[0].job_version), (first, 1));
    world.run(with(with_service(job("web", 1)), |job| job.task_groups[0].tasks[0].templates.push(Template::default())));
    assert_ne!(world.live("web")[0].id, first);
}

#[test]
fn each_allocation_waits_for_the_csi_volume_of_its_index() {
    let mut world = upgraded();
    world.add_node(add_plugins);
    add_csi_volume(&mut world, "es-1", Vec::new());
    let outcome = world.run(job_with_volume("es", 2, request("csi", "es-${NOMAD_ALLOC_INDEX}")));
    assert_eq!(
        (world.names("es"), filtered(&outcome)),
        (vec!["es.g[1]".into()], vec!["missing CSI volume es-0".into()])
    );
    assert_eq!(outcome.created[0].status, EvaluationStatus::Blocked);
    assert_explains(&world, "es", &["- CSI volume es-0 does not exist in namespace \"default\"", "volume create"]);
    add_csi_volume(&mut world, "es-0", Vec::new());
    world.evaluate("es");
    assert_eq!(world.live("es").len(), 2);
}

#[test]
fn a_node_needs_a_healthy_plugin_within_the_topology() {
    let mut world = upgraded();
    let zone = || CSITopology { segments: [("zone".to_owned(), "a".to_owned())].into() };
    let missing = world.add_node(|node| {
        add_plugins(node);
        node.csi_node_plugins.clear();
    });
    let unhealthy = world.add_node(|node| {
        let info = plugin(node);
        (info.healthy, info.health_description) = (false, "probe failed".into());
    });
    world.add_node(add_plugins);
    add_csi_volume(&mut world, "v", vec![zone()]);
    assert_eq!(
        filtered(&world.run(job_with_volume("db", 1, request("csi", "v")))),
        [
            format!("CSI plugin p is missing from client {missing}"),
            format!("CSI plugin p is unhealthy on client {unhealthy}"),
            "did not meet topology requirement".to_owned()
        ]
    );
    assert_explains(&world, "db", &["1 of 3 nodes have an unhealthy CSI plugin p: probe failed", "plugin status p"]);
    let inside = world.add_node(|node| plugin(node).node_info.as_mut().unwrap().accessible_topology = Some(zone()));
    world.evaluate("db");
    assert_eq!(nodes_of(&world, "db"), [inside]);
}

#[test]
fn a_volume_that_will_be_created_needs_only_its_plugin_and_counts_towards_the_limit() {
    let mut world = upgraded();
    let node = world.add_node(|node| plugin(node).node_info.as_mut().unwrap().max_volumes = 2);
    let create = Some(VolumeCreate { plugin_id: "p".into(), ..VolumeCreate::default() });
    let outcome =
        world.run(job_with_volume("es", 3, VolumeRequest { create, per_alloc: true, ..request("csi", "es") }));
    assert_eq!(world.live("es").len(), 2);
    assert_eq!(filtered(&outcome), [format!("CSI plugin p has the maximum number of volumes on client {node}")]);
}

#[test]
fn a_claim_blocks_another_job_and_makes_a_replacement_wait_on_its_client() {
    let mut world = upgraded();
    let first = world.add_node(add_plugins);
    add_csi_volume(&mut world, "v", Vec::new());
    world.run(job_with_volume("db", 1, request("csi", "v")));
    let alloc_id = world.live("db")[0].id;
    let take = CsiClaimTake { namespace: "default".into(), volume_id: "v".into(), alloc_id, ..Default::default() };
    accept(&mut world, Command::CsiClaimTake(take));
    let outcome = world.run(job_with_volume("rival", 1, request("csi", "v")));
    assert_eq!(filtered(&outcome), ["CSI volume v has exhausted its available writer claims"]);
    assert_explains(&world, "rival", &[&format!("claimed by allocation {} of job \"db\"", alloc_id.short())]);

    let second = world.add_node(add_plugins);
    world.set_node_status(first, NodeStatus::Down);
    world.evaluate("db");
    assert_eq!(nodes_of(&world, "db"), [second]);
    assert_explains(&world, "db", &["waits for a claim", &format!("`nomadctl volume detach -force v {first}`")]);
}

#[test]
fn a_dynamic_host_volume_must_have_the_capability_and_takes_one_exclusive_writer() {
    const MODE: &str = "single-node-single-writer";
    let mut world = upgraded();
    let nodes = world.add_nodes(2, |_, node| add_plugins(node));
    add_host_volume(&mut world, nodes[1], "data", MODE);
    world.run(job_with_volume("db", 2, request("host", "data")));
    assert_explains(&world, "db", &["without the capability single-node-writer file-system"]);
    let db = job_with_volume("db", 2, VolumeRequest { access_mode: MODE.into(), ..request("host", "data") });
    world.run(db.clone());
    assert_eq!(nodes_of(&world, "db"), [nodes[1]]);
    assert_explains(&world, "db", &["which admits only one"]);
    world.run(with(db, |job| drop(job.task_groups[0].tasks[0].env.insert("V".into(), "2".into()))));
    assert_eq!(world.live("db").iter().map(|alloc| alloc.job_version).collect::<Vec<_>>(), [2]);
}

#[test]
fn a_sticky_group_waits_for_the_node_of_its_volume_until_the_claim_is_deleted() {
    let mut world = upgraded();
    for node in world.add_nodes(2, |_, node| add_plugins(node)) {
        add_host_volume(&mut world, node, "data", "single-node-writer");
    }
    world.run(job_with_volume("db", 1, VolumeRequest { sticky: true, ..request("host", "data") }));
    world.set_node_status(nodes_of(&world, "db")[0], NodeStatus::Down);
    world.evaluate("db");
    assert_eq!(world.live("db").len(), 0);
    let id = world.state.sticky_claims().next().unwrap().id.clone();
    assert_explains(&world, "db", &["which is down", &format!("`nomadctl volume claim delete {id}`")]);
    accept(&mut world, Command::StickyClaimDelete(StickyClaimDelete { namespace: "default".into(), id: id.into() }));
    world.evaluate("db");
    assert_eq!(world.live("db").len(), 1);
}

#[test]
fn a_host_volume_is_created_anywhere_once_and_found_again_after_a_purge() {
    let mut world = upgraded();
    let nodes = world.add_nodes(5, |_, node| add_plugins(node));
    let create = Some(VolumeCreate::default());
    let es = job_with_volume("es", 2, VolumeRequest { create, ..request("host", "es-${NOMAD_ALLOC_INDEX}") });
    world.run(es.clone());
    assert_eq!(world.live("es").len(), 2);
    world.purge("es");
    world.evaluate("es");
    add_host_volume(&mut world, nodes[3], "es-0", "single-node-writer");
    add_host_volume(&mut world, nodes[1], "es-1", "single-node-writer");
    world.run(es.clone());
    assert_eq!(nodes_of(&world, "es"), [nodes[3], nodes[1]]);
    world.run(with(es, |job| (job.id, job.kind) = ("agent".into(), JobType::System)));
    assert_eq!(world.live("agent").len(), 5);
}

#[test]
fn why_names_the_key_that_a_template_waits_for_and_the_output_of_a_failing_check() {
    let mut world = upgraded();
    world.add_node(add_plugins);
    world.run(job("web", 2));
    let live = world.live("web");
    let event =
        TaskEvent::new(TaskEventKind::Template, world.now).with(detail::MESSAGE, "Missing: nomad.var.get(db/password)");
    let task_states = [("t".into(), TaskState { events: vec![event], ..TaskState::default() })].into_iter().collect();
    world.update(AllocationClientUpdate { id: live[0].id, task_states, ..Default::default() });
    let checks = vec![InstanceCheck { name: "ready".into(), output: "503 warming up\n".into(), ..Default::default() }];
    let services = Some(vec![ServiceInstance { id: "i".into(), name: "web".into(), checks, ..Default::default() }]);
    world.update(AllocationClientUpdate {
        id: live[1].id,
        client_status: ClientStatus::Running,
        services,
        ..Default::default()
    });
    let template = "task t waits for the data of a template: nomad.var.get(db/password)";
    let check = "check \"ready\" of service web is critical: \"503 warming up\"";
    assert_explains(&world, "web", &[template, "nomadctl var put", check, "nomadctl alloc checks"]);
}
