//! The service registry: replacement per allocation, removal, indexes, and the values that nodes subscribe to.
//!
//! A command set is a numbered group of Raft commands, which is used only once all servers support it.
//! `downgrade_to_first_set` strips an update of what the first set cannot apply.

use crate::*;

fn instance(id: &str, name: &str, provider: Provider) -> ServiceInstance {
    ServiceInstance { id: id.into(), name: name.into(), provider, port: 80, ..ServiceInstance::default() }
}

fn update(id: u8, services: Vec<ServiceInstance>) -> AllocationClientUpdate {
    let (id, client_status) = (allocation_id(id), ClientStatus::Running);
    AllocationClientUpdate { id, client_status, services: Some(services), ..Default::default() }
}

fn report_services(cluster: &mut TestCluster, id: u8, services: Vec<ServiceInstance>) -> ApplyResult {
    let updates = vec![update(id, services)];
    cluster.apply(Command::AllocationClientUpdate(AllocationClientUpdates { updates, evaluations: vec![] }))
}

fn cluster_with_two_allocations() -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    cluster.place(&[(1, 10), (2, 10)]);
    cluster
}

fn service_events(applied: &ApplyResult) -> Vec<(EventKind, String)> {
    let events = applied.events.iter().filter(|event| event.topic() == Topic::Service);
    events.map(|event| (event.kind, event.key())).collect()
}

#[test]
fn an_update_replaces_the_instances_of_its_allocation_and_touches_only_what_changed() {
    let mut cluster = cluster_with_two_allocations();
    let (web, db) = (instance("w", "web", Provider::Nomad), instance("d", "db", Provider::Nomad));
    report_services(&mut cluster, 1, vec![web.clone(), db]);
    let key = ServiceKey::nomad("default", "web");
    let registered_index = cluster.state.service_index(&key);

    let applied = report_services(&mut cluster, 1, vec![web.clone()]);
    assert_eq!(service_events(&applied), [(EventKind::ServiceDeregistration, "d".to_owned())]);
    assert!(!applied.changes.contains(&WatchKey::Service(key.clone())));
    assert_eq!(cluster.state.service_index(&key), registered_index);
    assert_eq!(cluster.state.service_index(&ServiceKey::nomad("default", "db")), cluster.index);

    report_services(&mut cluster, 1, vec![ServiceInstance { port: 81, ..web }]);
    let found: Vec<_> = cluster.state.service_instances(&key).collect();
    assert_eq!((found.len(), found[0].port), (1, 81));
    assert_eq!((found[0].create_index, found[0].modify_index), (registered_index, cluster.index));
    assert_snapshot_round_trip(&cluster.state);
}

#[test]
fn a_client_cannot_register_for_another_allocation_or_namespace() {
    let mut cluster = cluster_with_two_allocations();
    report_services(&mut cluster, 1, vec![instance("w", "web", Provider::Nomad)]);
    let foreign = ServiceInstance {
        alloc_id: allocation_id(1),
        namespace: "other".into(),
        ..instance("w", "web", Provider::Nomad)
    };
    report_services(&mut cluster, 2, vec![foreign]);
    let owners: Vec<_> = cluster.state.services_in_namespace("default").map(|found| found.alloc_id).collect();
    assert_eq!(owners, [allocation_id(1), allocation_id(2)]);
}

#[test]
fn instances_survive_unknown_status_and_are_removed_when_terminal() {
    let mut cluster = cluster_with_two_allocations();
    (1..=2).for_each(|id| drop(report_services(&mut cluster, id, vec![instance("w", "web", Provider::Consul)])));
    cluster.set_client_status(1, ClientStatus::Unknown);
    assert_eq!(cluster.state.services_by_node(NODE).count(), 2);
    cluster.set_client_status(1, ClientStatus::Failed);
    assert_eq!(cluster.state.service_count(), 1);
    let lost = AllocationStop { client_status: Some(ClientStatus::Lost), ..stop(2) };
    cluster.commit_plan(Plan { stops: vec![lost], ..cluster.plan(&[]) });
    assert_eq!(cluster.state.service_keys().count(), 0);
    assert_eq!(cluster.state.service_index(&ServiceKey::consul("web")), cluster.index);
}

#[test]
fn one_instance_is_deleted_by_its_id() {
    let mut cluster = cluster_with_two_allocations();
    report_services(
        &mut cluster,
        1,
        vec![instance("a", "Web", Provider::Consul), instance("b", "web", Provider::Consul)],
    );
    let delete = |namespace: &str| {
        Command::ServiceDelete(ServiceDelete { namespace: namespace.into(), name: "web".into(), id: "a".into() })
    };
    assert!(matches!(cluster.apply(delete("other")).response, Response::Refused(Refused::NotFound { .. })));
    assert_eq!(service_events(&cluster.apply(delete("default"))), [(EventKind::ServiceDeregistration, "a".to_owned())]);
    assert_eq!(cluster.state.service_count(), 1);
}

#[test]
fn a_subscription_sees_the_node_of_its_instances_go_down() {
    let mut cluster = cluster_with_two_allocations();
    let tagged = |tag: &str| ServiceInstance { tags: vec![tag.into()], ..instance(tag, "web", Provider::Consul) };
    report_services(&mut cluster, 1, vec![tagged("b"), tagged("a"), instance("n", "native", Provider::Nomad)]);
    let stubs = cluster.state.subscription_value(&SubscriptionKey::ConsulServices).unwrap().services;
    assert_eq!(stubs, [ServiceRegistrationStub { service_name: "web".into(), tags: vec!["a".into(), "b".into()] }]);
    assert_eq!(cluster.state.subscription_value(&SubscriptionKey::ConsulCatalog).unwrap().instances.len(), 2);
    assert_eq!(
        cluster.state.subscription_value(&SubscriptionKey::Node { name: "n1".into() }).unwrap().instances.len(),
        2
    );

    let key = SubscriptionKey::ConsulService { name: "web".into() };
    let before = cluster.state.subscription_value(&key).unwrap();
    let applied = cluster.set_node_status(NODE, NodeStatus::Down);
    let after = cluster.state.subscription_value(&key).unwrap();
    assert!(WatchKey::for_subscription_key(&key).iter().any(|key| applied.changes.contains(key)));
    assert!(after.index > before.index && before.nodes[0].alive && !after.nodes[0].alive);
}

#[test]
fn services_and_template_events_need_the_second_command_set() {
    let required_set = |update: &AllocationClientUpdate| {
        Command::AllocationClientUpdate(AllocationClientUpdates { updates: vec![update.clone()], evaluations: vec![] })
            .required_set()
    };
    let mut with_services = update(1, Vec::new());
    let task = TaskState { events: vec![TaskEvent::new(TaskEventKind::Template, Time(1))], ..TaskState::default() };
    let mut with_event =
        AllocationClientUpdate { task_states: [("server".into(), task)].into_iter().collect(), ..Default::default() };
    assert_eq!((required_set(&with_services), required_set(&with_event)), (CommandSet::SECOND, CommandSet::SECOND));
    assert_eq!((with_services.downgrade_to_first_set(), with_event.downgrade_to_first_set()), (true, false));
    assert_eq!((required_set(&with_services), required_set(&with_event)), (CommandSet::FIRST, CommandSet::FIRST));
}

#[test]
fn a_template_engine_needs_the_second_command_set_even_in_a_revert() {
    let mut cluster = cluster_with_two_allocations();
    let register = |job| JobRegister { job, ..JobRegister::default() };
    assert_eq!(Command::JobRegister(register(cluster.job())).required_set(), CommandSet::FIRST);
    let template = Template { engine: "tera".into(), ..Template::default() };
    cluster.register_job_with(|job| job.task_groups[0].tasks[0].templates.push(template));
    assert_eq!(Command::JobRegister(register(cluster.job())).required_set(), CommandSet::SECOND);
    let revert = DeploymentStatusSet { revert: Some(register(cluster.job())), ..Default::default() };
    assert_eq!(Command::DeploymentStatus(revert).required_set(), CommandSet::SECOND);
}
