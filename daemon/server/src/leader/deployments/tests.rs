//! Tests of the deployment watcher's decisions.

use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, AllocationStop, Deployment, DeploymentState, DisconnectStrategy, EphemeralDisk, Job, Node,
    NodeId, NodeStatus, Placement, PlacementBatch, Plan, ReschedulePolicy, Task, TaskGroup,
};
use nomadd_runtime::TaskKind;
use nomadd_state::{AllocationClientUpdate, AllocationClientUpdates, JobRegister, NodeRegister, PlanResults};

use super::*;
use crate::testing;

const NODE: NodeId = NodeId([1; 16]);
const DEPLOYMENT: DeploymentId = DeploymentId([2; 16]);

struct Fixture {
    state: State,
    index: u64,
}

fn time_at(seconds: i64) -> Time {
    Time(seconds * 1_000_000_000)
}

impl Fixture {
    /// A job with `count` allocations in a deployment, placed at second 100.
    fn new(count: u8, policy: ReschedulePolicy, deadline: Duration) -> Self {
        Self::with_lost_after(None, count, policy, deadline)
    }

    /// The same, with a `disconnect` block.
    fn with_lost_after(lost_after: Option<Duration>, count: u8, policy: ReschedulePolicy, deadline: Duration) -> Self {
        let mut fixture = Self { state: State::new(), index: 1 };
        let mut node = Node { id: NODE, status: NodeStatus::Ready, ..Node::default() };
        node.node_resources.cpu.cpu_shares = 1000;
        fixture.apply(100, Command::NodeRegister(NodeRegister { node: Arc::new(node), ..Default::default() }));
        let group = TaskGroup {
            name: "g".into(),
            count: i64::from(count),
            disconnect: Some(DisconnectStrategy { lost_after, ..DisconnectStrategy::default() }),
            ephemeral_disk: EphemeralDisk::default(),
            reschedule_policy: Some(policy),
            tasks: vec![Task { name: "t".into(), ..Task::default() }],
            ..TaskGroup::default()
        };
        let job = Job { id: "j".into(), namespace: "default".into(), task_groups: vec![group], ..Job::default() };
        fixture.apply(100, Command::JobRegister(JobRegister { job: Arc::new(job), ..Default::default() }));
        let job = fixture.state.job("default", "j").unwrap().clone();
        let group_state =
            DeploymentState { desired_total: i64::from(count), progress_deadline: deadline, ..Default::default() };
        let deployment = Deployment {
            id: DEPLOYMENT,
            namespace: "default".into(),
            job_id: "j".into(),
            job_create_index: job.create_index,
            job_modify_index: job.job_modify_index,
            task_groups: [("g".into(), group_state)].into(),
            ..Deployment::default()
        };
        let placements = (1..=count)
            .map(|number| Placement {
                id: AllocationId([number; 16]),
                node_id: NODE,
                index: u64::from(number) - 1,
                deployment_id: DEPLOYMENT,
                ..Placement::default()
            })
            .collect();
        let plan = Plan {
            namespace: "default".into(),
            job_id: "j".into(),
            job_version: job.version,
            job_create_index: job.create_index,
            deployment: Some(deployment),
            placements: vec![PlacementBatch { task_group: "g".into(), placements, ..Default::default() }],
            ..Plan::default()
        };
        fixture.apply(100, Command::PlanResults(PlanResults { plans: vec![plan], ..Default::default() }));
        assert_eq!(fixture.state.allocations().count(), usize::from(count));
        fixture
    }

    fn apply(&mut self, second: i64, command: Command) {
        self.index += 1;
        self.state.apply(self.index, time_at(second), command);
    }

    fn report_health(&mut self, second: i64, number: u8, client_status: ClientStatus, healthy: bool) {
        let deployment_status =
            AllocDeploymentStatus { healthy: Some(healthy), timestamp: time_at(second), ..Default::default() };
        let update = AllocationClientUpdate {
            id: AllocationId([number; 16]),
            client_status,
            deployment_status: Some(deployment_status),
            time: time_at(second),
            ..Default::default()
        };
        let updates = AllocationClientUpdates { updates: vec![update], ..Default::default() };
        self.apply(second, Command::AllocationClientUpdate(updates));
    }

    /// Records that an allocation disconnected or reconnected, as the scheduler does.
    fn set_client_status(&mut self, second: i64, number: u8, client_status: ClientStatus) {
        let job = self.state.job("default", "j").unwrap().clone();
        let (id, client_status) = (AllocationId([number; 16]), Some(client_status));
        let plan = Plan {
            namespace: "default".into(),
            job_id: "j".into(),
            job_version: job.version,
            job_create_index: job.create_index,
            stops: vec![AllocationStop { id, client_status, ..AllocationStop::default() }],
            ..Plan::default()
        };
        self.apply(second, Command::PlanResults(PlanResults { plans: vec![plan], ..Default::default() }));
    }

    fn decide(&self, seen_index: HandledHealthIndex, second: i64) -> (Vec<Decision>, HandledHealthIndex, Option<Time>) {
        self.decide_as_leader_since(0, seen_index, second)
    }

    fn decide_as_leader_since(
        &self,
        since: i64,
        seen_index: HandledHealthIndex,
        second: i64,
    ) -> (Vec<Decision>, HandledHealthIndex, Option<Time>) {
        decide(&self.state, self.state.deployment(DEPLOYMENT).unwrap(), seen_index, time_at(since), time_at(second))
    }
}

fn minute() -> Duration {
    Duration::from_secs(60)
}

fn unlimited_reschedules() -> ReschedulePolicy {
    ReschedulePolicy { unlimited: true, ..Default::default() }
}

#[test]
fn each_newly_healthy_allocation_triggers_one_evaluation() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), minute());
    let decide = |fixture: &Fixture, seen_index, second| {
        let mut deployment = Deployment::clone(fixture.state.deployment(DEPLOYMENT).unwrap());
        deployment.task_groups.get_mut("g").unwrap().desired_total = 3;
        decide(&fixture.state, &deployment, seen_index, time_at(0), time_at(second))
    };
    let (decisions, seen_index, next_check) = decide(&fixture, 0, 101);
    assert_eq!((decisions, seen_index, next_check), (vec![], 0, Some(time_at(160))));
    fixture.report_health(110, 1, ClientStatus::Running, true);
    let (decisions, seen_index, next_check) = decide(&fixture, seen_index, 110);
    assert_eq!(
        (decisions, next_check),
        (vec![Decision::Evaluate], Some(time_at(170))),
        "progress extends the deadline"
    );
    assert_eq!(decide(&fixture, seen_index, 111).0, []);
    fixture.report_health(120, 2, ClientStatus::Running, true);
    assert_eq!(decide(&fixture, seen_index, 120).0, [Decision::Evaluate]);
}

#[test]
fn when_all_are_placed_nothing_is_evaluated_until_the_last_one_is_healthy() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), minute());
    fixture.report_health(110, 1, ClientStatus::Running, true);
    let (decisions, seen_index, next_check) = fixture.decide(0, 110);
    assert_eq!((decisions, next_check), (vec![], Some(time_at(170))));
    fixture.report_health(120, 2, ClientStatus::Running, true);
    assert_eq!(fixture.decide(seen_index, 120).0, [Decision::Evaluate]);
    assert_eq!(fixture.decide(seen_index, 120).2, None, "all are healthy: no deadline is left");
}

#[test]
fn a_replaced_healthy_allocation_does_not_mask_an_unhealthy_one() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), minute());
    fixture.report_health(110, 1, ClientStatus::Running, true);
    let mut deployment = Deployment::clone(fixture.state.deployment(DEPLOYMENT).unwrap());
    // The first allocation replaced one that had also been healthy.
    deployment.task_groups.get_mut("g").unwrap().healthy_allocs = 2;
    let at_second = |second| decide(&fixture.state, &deployment, 0, time_at(0), time_at(second));
    let (decisions, _, next_check) = at_second(110);
    assert_eq!((decisions, next_check), (vec![], Some(time_at(170))));
    assert_eq!(at_second(170).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn a_replacement_in_a_complete_group_does_not_fail_another_groups_update() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), minute());
    fixture.report_health(110, 1, ClientStatus::Running, true);
    let mut deployment = Deployment::clone(fixture.state.deployment(DEPLOYMENT).unwrap());
    // The second allocation replaced a healthy one whose node is draining.
    deployment.task_groups.get_mut("g").unwrap().healthy_allocs = 2;
    let slow = DeploymentState { desired_total: 9, require_progress_by: time_at(1000), ..Default::default() };
    deployment.task_groups.insert("slow".into(), slow);
    let at_second = |second| decide(&fixture.state, &deployment, 0, time_at(0), time_at(second));
    let (decisions, _, next_check) = at_second(990);
    assert_eq!((decisions, next_check), (vec![Decision::Evaluate], Some(time_at(1000))));
    assert_eq!(at_second(1000).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn a_large_deployment_is_examined_less_often() {
    let placed = |placed_allocs| {
        let group = DeploymentState { placed_allocs, ..Default::default() };
        Deployment { task_groups: [("g".into(), group)].into(), ..Deployment::default() }
    };
    assert_eq!(
        [0, 3, 100_000].map(|count| min_pass_interval(&placed(count)).as_nanos()),
        [0, 3_000_000, 1_000_000_000]
    );
}

#[test]
fn missed_progress_deadline_fails_the_deployment() {
    let fixture = Fixture::new(2, unlimited_reschedules(), minute());
    assert_eq!(fixture.decide(0, 159).0, []);
    assert_eq!(fixture.decide(0, 160).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn time_disconnected_does_not_count_against_the_progress_deadline() {
    let mut fixture = Fixture::with_lost_after(Some(Duration::from_secs(3_600)), 2, unlimited_reschedules(), minute());
    fixture.set_client_status(150, 1, ClientStatus::Unknown);
    assert_eq!(fixture.decide(0, 500).0, []);
    fixture.set_client_status(500, 1, ClientStatus::Running);
    assert_eq!(fixture.decide(0, 559).0, []);
    assert_eq!(fixture.decide(0, 560).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn an_unhealthy_allocation_fails_the_deployment_while_another_is_disconnected() {
    let mut fixture = Fixture::with_lost_after(Some(Duration::from_secs(3_600)), 2, unlimited_reschedules(), minute());
    fixture.report_health(110, 2, ClientStatus::Running, false);
    fixture.set_client_status(150, 1, ClientStatus::Unknown);
    assert_eq!(fixture.decide(0, 160).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn a_disconnected_allocation_without_lost_after_does_not_extend_the_deadline() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), minute());
    fixture.set_client_status(150, 1, ClientStatus::Unknown);
    assert_eq!(fixture.decide(0, 209).0, []);
    assert_eq!(fixture.decide(0, 210).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn time_without_a_leader_does_not_count_against_the_progress_deadline() {
    let fixture = Fixture::new(2, unlimited_reschedules(), minute());
    let (decisions, _, next_check) = fixture.decide_as_leader_since(3600, 0, 3601);
    assert_eq!(
        (decisions, next_check),
        (vec![], Some(time_at(3660))),
        "nodes get a full deadline to report to the new leader"
    );
    assert_eq!(fixture.decide_as_leader_since(3600, 0, 3660).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn failed_allocation_is_replaced_if_its_policy_allows_or_else_fails_the_deployment() {
    let mut fixture = Fixture::new(1, unlimited_reschedules(), minute());
    fixture.report_health(110, 1, ClientStatus::Failed, false);
    let (decisions, seen_index, _) = fixture.decide(0, 110);
    assert_eq!(decisions, [Decision::Replace(vec![AllocationId([1; 16])])]);
    assert!(seen_index > 0);
    let mut without_reschedules = Fixture::new(1, ReschedulePolicy::default(), minute());
    without_reschedules.report_health(110, 1, ClientStatus::Failed, false);
    assert_eq!(without_reschedules.decide(0, 110).0, [Decision::Fail("Failed due to unhealthy allocations")]);
}

#[test]
fn an_allocation_that_runs_and_is_unhealthy_waits_for_the_deadline() {
    let mut fixture = Fixture::new(1, ReschedulePolicy::default(), minute());
    fixture.report_health(110, 1, ClientStatus::Running, false);
    assert_eq!(fixture.decide(0, 110).0, []);
    assert_eq!(fixture.decide(0, 160).0, [Decision::Fail("Failed due to progress deadline")]);
}

#[test]
fn without_a_deadline_the_first_unhealthy_allocation_fails_the_deployment() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), Duration::default());
    fixture.report_health(110, 1, ClientStatus::Running, false);
    assert_eq!(fixture.decide(0, 110).0, [Decision::Fail("Failed due to unhealthy allocations")]);
}

#[test]
fn paused_or_failed_deployment_is_ignored() {
    let mut fixture = Fixture::new(1, unlimited_reschedules(), minute());
    for status in [DeploymentStatus::Paused, DeploymentStatus::Failed] {
        let update = DeploymentStatusUpdate { deployment_id: DEPLOYMENT, status, ..Default::default() };
        let set = DeploymentStatusSet { update, ..Default::default() };
        fixture.apply(120, Command::DeploymentStatus(set));
        assert_eq!(fixture.decide(0, 1000), (vec![], 0, None), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_watcher_holds_no_old_state_snapshot() {
    let (_directory, server) = testing::open_server(|_, _| ()).await;
    let settle = || tokio::time::sleep(std::time::Duration::from_secs(5));
    settle().await;
    server.runtime().tasks.spawn(TaskKind::LeaderLoop, watch(server.clone()));
    let old = Arc::downgrade(&server.state());
    settle().await;
    let node = Arc::new(Node { id: NODE, ..Node::default() });
    server.commit(Command::NodeRegister(NodeRegister { node, ..Default::default() })).await.unwrap();
    settle().await;
    assert!(old.upgrade().is_none());
}

#[test]
fn a_rollout_in_progress_is_examined_promptly() {
    let interval = |placed_allocs, healthy_allocs| {
        let group = DeploymentState { placed_allocs, healthy_allocs, desired_total: 1000, ..Default::default() };
        min_pass_interval(&Deployment { task_groups: [("g".into(), group)].into(), ..Deployment::default() })
    };
    assert!(interval(950, 900) < Duration::from_millis(25));
    assert_eq!(interval(1000, 500), MAX_THROTTLE, "nothing is placed until the last health result");
    assert_eq!(interval(1000, 1000), Duration::from_millis(25));
}

#[test]
fn the_first_unhealthy_allocation_of_a_system_job_fails_the_deployment() {
    let mut fixture = Fixture::new(2, ReschedulePolicy::default(), minute());
    let job = Job { kind: JobType::System, ..Job::clone(fixture.state.job("default", "j").unwrap()) };
    fixture.apply(100, Command::JobRegister(JobRegister { job: Arc::new(job), ..Default::default() }));
    fixture.report_health(110, 1, ClientStatus::Running, false);
    assert_eq!(fixture.decide(0, 110).0, [Decision::Fail("Failed due to unhealthy allocations")]);
}

#[test]
fn healthy_canaries_wait_indefinitely_or_are_auto_promoted() {
    let mut fixture = Fixture::new(2, unlimited_reschedules(), minute());
    let decide = |fixture: &Fixture, auto_promote, second| {
        let mut deployment = Deployment::clone(fixture.state.deployment(DEPLOYMENT).unwrap());
        let group = deployment.task_groups.get_mut("g").unwrap();
        (group.desired_total, group.desired_canaries, group.auto_promote) = (5, 2, auto_promote);
        group.placed_canaries = vec![AllocationId([1; 16]), AllocationId([2; 16])];
        decide(&fixture.state, &deployment, 0, time_at(0), time_at(second)).0
    };
    fixture.report_health(110, 1, ClientStatus::Running, true);
    assert_eq!(decide(&fixture, true, 111), []);
    assert_eq!(decide(&fixture, true, 1000), [Decision::Fail("Failed due to progress deadline")]);
    fixture.report_health(120, 2, ClientStatus::Running, true);
    assert_eq!(decide(&fixture, false, 100_000), []);
    assert_eq!(decide(&fixture, true, 121), [Decision::Promote]);
}
