//! Services and checks on real processes: registration, health, restarts, in-place updates and a restart of the agent.
//! An adopted task is one that a restarted agent has reattached to.

use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, AllocationId, CheckRestart, CheckState, ClientStatus, DeploymentId, Duration, JobType,
    PortMapping, Provider, Service, ServiceCheck, ServiceInstance, Task, TaskStatus, UpdateStrategy,
};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation};
use tokio::net::TcpListener;

use crate::support::{
    FakeServer, TempDir, TestAgent, allocation, allocation_with, event_messages, script_task, wait_until,
};

const fn millis(count: i64) -> Duration {
    Duration(count * 1_000_000)
}

fn service(name: &str, checks: Vec<ServiceCheck>) -> Service {
    Service { name: name.to_owned(), checks, ..Service::default() }
}

fn check(kind: &str) -> ServiceCheck {
    let (name, kind) = ("alive".to_owned(), kind.to_owned());
    ServiceCheck { name, kind, interval: millis(50), timeout: Duration::from_secs(30), ..ServiceCheck::default() }
}

/// Passes while the file `up` exists in the test's directory.
fn file_check(dir: &TempDir) -> ServiceCheck {
    let command = format!("test -e {}/up || {{ echo ${{NOMAD_TASK_NAME}} is down; exit 2; }}", dir.path().display());
    ServiceCheck { command: "/bin/sh".to_owned(), args: vec!["-c".to_owned(), command], ..check("script") }
}

fn set_passing(dir: &TempDir, is_passing: bool) {
    let path = dir.path().join("up");
    if is_passing { std::fs::write(path, "").unwrap() } else { std::fs::remove_file(path).unwrap() }
}

fn web_task(service: Service) -> Task {
    Task { services: vec![service], ..script_task("web", "exec sleep 1000") }
}

fn with_port(mut assignment: AssignedAllocation, port: u16) -> AssignedAllocation {
    let port = PortMapping { host_ip: "127.0.0.1".into(), label: "http".into(), to: 0, value: port.into() };
    Arc::make_mut(&mut assignment.allocation.allocated_resources).shared.ports = [port].into_iter().collect();
    assignment
}

fn with_deployment(task: Task, deadline: Duration) -> AssignedAllocation {
    allocation_with(JobType::Service, vec![task], |group, allocation| {
        allocation.deployment_id = DeploymentId::from_random([7; 16]);
        let health_check = "checks".to_owned();
        group.update = Some(UpdateStrategy { health_check, healthy_deadline: deadline, ..UpdateStrategy::default() });
    })
}

fn deployment_health(update: &AllocationUpdate) -> Option<bool> {
    update.deployment_status.as_ref().and_then(|status| status.healthy)
}

/// Every set of instances that was sent to the server.
fn service_reports(server: &FakeServer, id: AllocationId) -> Vec<Vec<ServiceInstance>> {
    server.updates(id).into_iter().filter_map(|update| update.services).collect()
}

async fn wait_for_services(
    server: &FakeServer,
    id: AllocationId,
    condition: impl Fn(&[ServiceInstance]) -> bool,
) -> Vec<ServiceInstance> {
    wait_until("the expected service report", || {
        service_reports(server, id).last().is_some_and(|last| condition(last))
    })
    .await;
    service_reports(server, id).pop().unwrap()
}

async fn wait_for_check_state(server: &FakeServer, id: AllocationId, state: CheckState) -> ServiceInstance {
    let has_result = |instance: &ServiceInstance| state == CheckState::Passing || !instance.checks[0].output.is_empty();
    wait_for_services(server, id, |instances| {
        instances.first().is_some_and(|instance| instance.state() == state && has_result(instance))
    })
    .await
    .remove(0)
}

async fn stop_and_clean_up(server: &FakeServer, id: AllocationId, agent: TestAgent) {
    server.change(id, |allocation| allocation.desired_transition.no_shutdown_delay = Some(true));
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

/// Returns a script check that always fails, and a function that counts its runs.
fn counting_failing_check(dir: &TempDir) -> (ServiceCheck, impl Fn() -> usize + use<>) {
    let runs = dir.path().join("runs");
    let args = vec!["-c".to_owned(), format!("echo >> {}; exit 2", runs.display())];
    let check = ServiceCheck { command: "/bin/sh".to_owned(), args, ..check("script") };
    (check, move || std::fs::read(&runs).map_or(0, |lines| lines.len()))
}

#[tokio::test(flavor = "multi_thread")]
async fn group_service_follows_its_tcp_check_and_deregisters_before_shutdown_delay() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let group = allocation_with(JobType::Service, vec![script_task("web", "exec sleep 1000")], |group, _| {
        let (provider, port_label) = ("nomad".to_owned(), "http".to_owned());
        let tags = vec!["index-${NOMAD_ALLOC_INDEX}".to_owned()];
        group.services =
            vec![Service { provider, port_label, tags, ..service("${NOMAD_JOB_NAME}", vec![check("tcp")]) }];
        group.shutdown_delay = Some(Duration::from_secs(1000));
    });
    let id = server.assign(with_port(group, port));
    let instance = wait_for_check_state(&server, id, CheckState::Passing).await;
    assert_eq!(instance.id.as_str(), format!("_nomad-task-{id}-group-g-job-http"));
    assert_eq!((instance.address.as_str(), instance.port, instance.provider), ("127.0.0.1", port, Provider::Nomad));
    assert_eq!(instance.tags[0].as_str(), "index-0");
    drop(listener);
    let instance = wait_for_check_state(&server, id, CheckState::Critical).await;
    assert!(instance.checks[0].output.contains("refused"), "{instance:?}");
    let (check_id, status) = agent.client.allocation_checks(id).unwrap().pop_first().unwrap();
    assert_eq!((check_id.len(), status.status.as_str(), status.service.as_str()), (64, "failure", "job"));
    server.wait_for_status(id, ClientStatus::Running).await;
    server.stop(id);
    wait_for_services(&server, id, <[_]>::is_empty).await;
    assert_eq!(server.updates(id).pop().unwrap().task_states["web"].state, TaskStatus::Running);
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_service_deregisters_before_shutdown_delay() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let task = Task { shutdown_delay: Duration::from_secs(1), ..web_task(service("web", Vec::new())) };
    let id = server.assign(allocation(JobType::Service, vec![task]));
    assert_eq!(wait_for_check_state(&server, id, CheckState::Passing).await.provider, Provider::Consul);
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    let deregistered =
        server.updates(id).into_iter().find(|update| update.services.as_ref().is_some_and(Vec::is_empty));
    assert_eq!(deregistered.unwrap().task_states["web"].state, TaskStatus::Running);
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_waits_for_a_script_check() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id =
        server.assign(with_deployment(web_task(service("web", vec![file_check(&dir)])), Duration::from_secs(1000)));
    assert_eq!(
        wait_for_check_state(&server, id, CheckState::Critical).await.checks[0].output.as_str(),
        "web is down\n"
    );
    assert!(server.updates(id).iter().all(|update| deployment_health(update).is_none()));
    set_passing(&dir, true);
    server.wait_for_update(id, "health", |update| deployment_health(update) == Some(true)).await;
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_hangs_times_out_and_fails_the_deployment() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let check = ServiceCheck { port_label: "http".to_owned(), timeout: millis(50), ..check("http") };
    let deployment = with_deployment(web_task(service("web", vec![check])), Duration::from_secs(3));
    let id = server.assign(with_port(deployment, unresponsive.local_addr().unwrap().port()));
    let instance = wait_for_check_state(&server, id, CheckState::Critical).await;
    assert_eq!(instance.checks[0].output.as_str(), "nomad: no result within the timeout of 50ms");
    let update = server.wait_for_update(id, "health", |update| deployment_health(update) == Some(false)).await;
    assert_eq!(event_messages(&update, "web").last().unwrap(), "Services not healthy by deadline: web");
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn check_restart_counts_against_the_restart_policy() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let check_restart = Some(CheckRestart { limit: 2, grace: millis(1), ignore_warnings: false });
    let task = web_task(service("web", vec![ServiceCheck { check_restart, ..file_check(&dir) }]));
    let id = server.assign(allocation_with(JobType::Service, vec![task], |group, _| {
        (group.restart_policy.attempts, group.restart_policy.interval) = (1, Duration::from_secs(1000));
    }));
    let update = server.wait_for_status(id, ClientStatus::Failed).await;
    assert_eq!(update.task_states["web"].restarts, 1);
    assert!(
        event_messages(&update, "web").contains(&"healthcheck: check \"alive\" unhealthy".to_owned()),
        "{update:?}"
    );
    assert_eq!(service_reports(&server, id).last(), Some(&Vec::new()));
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_and_an_in_place_update_change_tags_without_a_gap() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    set_passing(&dir, true);
    let tags = |tag: &str| vec![tag.to_owned()];
    let service = Service { tags: tags("live"), canary_tags: tags("canary"), ..service("web", vec![file_check(&dir)]) };
    let mut assignment = allocation(JobType::Service, vec![web_task(service)]);
    assignment.allocation.deployment_status = Some(AllocDeploymentStatus { canary: true, ..Default::default() });
    let id = server.assign(assignment.clone());
    assert_eq!(wait_for_check_state(&server, id, CheckState::Passing).await.tags[0].as_str(), "canary");
    let previous_count = service_reports(&server, id).len();
    assignment.allocation.deployment_status = None;
    server.assign(assignment.clone());
    wait_for_services(&server, id, |instances| instances[0].tags[0].as_str() == "live").await;
    let job = Arc::make_mut(assignment.job.as_mut().unwrap());
    job.task_groups[0].tasks[0].services[0].tags = tags("next");
    (job.version, assignment.allocation.job_version) = (1, 1);
    server.assign(assignment);
    wait_for_services(&server, id, |instances| instances[0].tags[0].as_str() == "next").await;
    let later_reports = service_reports(&server, id).split_off(previous_count);
    assert!(
        later_reports.len() == 2 && later_reports.iter().all(|instances| instances[0].state() == CheckState::Passing),
        "{later_reports:?}"
    );
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn passing_service_stays_passing_across_an_agent_restart() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    set_passing(&dir, true);
    let id = server.assign(allocation(JobType::Service, vec![web_task(service("web", vec![file_check(&dir)]))]));
    wait_for_check_state(&server, id, CheckState::Passing).await;
    let saved = dir.path().join(format!("client/allocations/{id}/hooks/alloc/checks"));
    let is_saved = || std::fs::read(&saved).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("passing"));
    wait_until("the check state to be persisted", is_saved).await;
    agent.crash().await;
    let previous_count = service_reports(&server, id).len();
    let agent = TestAgent::start(&server, &dir).await;
    wait_until("a report of the new agent", || service_reports(&server, id).len() > previous_count).await;
    let later_reports = service_reports(&server, id).split_off(previous_count);
    assert!(
        later_reports.iter().all(|instances| instances.len() == 1 && instances[0].state() == CheckState::Passing),
        "{later_reports:?}"
    );
    set_passing(&dir, false);
    wait_for_check_state(&server, id, CheckState::Critical).await;
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn check_added_to_an_adopted_task_does_not_restart_it_and_reports_once() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let mut assignment = allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]);
    let id = server.assign(assignment.clone());
    server.wait_for_status(id, ClientStatus::Running).await;
    agent.crash().await;
    // This is what release 0.1 leaves behind: a job with a check, and no saved state of it.
    let (check, runs) = counting_failing_check(&dir);
    let check_restart = Some(CheckRestart { limit: 1, grace: millis(1), ignore_warnings: false });
    let task = &mut Arc::make_mut(assignment.job.as_mut().unwrap()).task_groups[0].tasks[0];
    task.services = vec![service("web", vec![ServiceCheck { check_restart, ..check }])];
    nomadd_client::store::Store::open(&dir.path().join("client")).unwrap().put_assignment(&assignment).unwrap();
    server.assign(assignment);
    let agent = TestAgent::start(&server, &dir).await;
    wait_until("some runs of the check", || runs() >= 5).await;
    let previous_count = server.updates(id).len();
    wait_until("more runs of the check", || runs() >= 10).await;
    assert_eq!(server.updates(id).len(), previous_count, "a check that keeps its state is not reported");
    let task = server.updates(id).pop().unwrap().task_states["web"].clone();
    assert_eq!((task.state, task.restarts), (TaskStatus::Running, 0));
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_service_port_fails_the_task_and_names_the_label() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let service = Service { port_label: "${NOMAD_TASK_NAME}".to_owned(), ..service("api", Vec::new()) };
    let id = server.assign(allocation(JobType::Service, vec![web_task(service)]));
    let events = event_messages(&server.wait_for_status(id, ClientStatus::Failed).await, "web");
    assert!(events.iter().any(|event| event.starts_with("service \"api\": port \"web\" is neither")), "{events:?}");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_that_servers_could_not_store_are_sent_again() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    server.set_defer_services(true);
    let id = server.assign(allocation(JobType::Service, vec![web_task(service("web", Vec::new()))]));
    let instance = wait_for_check_state(&server, id, CheckState::Passing).await;
    server.set_defer_services(false);
    wait_until("the second report", || service_reports(&server, id).len() > 1).await;
    assert_eq!(service_reports(&server, id).pop().unwrap(), [instance]);
    stop_and_clean_up(&server, id, agent).await;
}
