//! Tests of the drainer's decisions, with a simulated scheduler and clients for sequences of them.

use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, AllocationStop, ClientStatus, Deployment, DeploymentId, DeploymentState,
    DeploymentStatusUpdate, DesiredStatus, DisconnectStrategy, MigrateStrategy, NodeStatus, Placement, PlacementBatch,
    Plan, Task, TaskState,
};
use nomadd_runtime::RandomSource;
use nomadd_state::{
    AllocationClientUpdate, AllocationClientUpdates, DeploymentStatusSet, JobDeregister, JobRegister, NodeRegister,
    NodeStatusSet, PlanResults,
};
use proptest::prelude::*;

use super::*;

struct Fixture {
    state: State,
    index: u64,
    placed_count: u8,
}

fn time_at(seconds: i64) -> Time {
    Time(seconds * 1_000_000_000)
}

fn node(number: u8) -> NodeId {
    NodeId([number; 16])
}

fn with_deadline(seconds: i64) -> DrainStrategy {
    let deadline = Duration::from_secs(seconds);
    DrainStrategy {
        deadline,
        force_deadline: time_at(100).plus(deadline),
        started_at: time_at(100),
        ..Default::default()
    }
}

impl Fixture {
    /// A cluster of `nodes` nodes with ample capacity.
    fn new(nodes: u8) -> Self {
        let mut fixture = Self { state: State::new(), index: 1, placed_count: 0 };
        for number in 1..=nodes {
            let mut node = Node { id: node(number), status: NodeStatus::Ready, ..Node::default() };
            node.node_resources.cpu.cpu_shares = 1_000_000;
            fixture.apply(Command::NodeRegister(NodeRegister { node: Arc::new(node), ..Default::default() }));
        }
        fixture
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        self.state.apply(self.index, time_at(100), command);
    }

    fn register_job(&mut self, id: &str, kind: JobType, count: i64, max_parallel: i64) {
        let migrate = MigrateStrategy { max_parallel, ..MigrateStrategy::default() };
        let group = TaskGroup {
            name: "g".into(),
            count,
            migrate: (kind == JobType::Service).then_some(migrate),
            tasks: vec![Task { name: "t".into(), ..Task::default() }],
            ..TaskGroup::default()
        };
        let job = Job { id: id.into(), namespace: "default".into(), kind, task_groups: vec![group], ..Job::default() };
        self.apply(Command::JobRegister(JobRegister { job: Arc::new(job), ..Default::default() }));
    }

    fn apply_plan(&mut self, job: &str, change: impl FnOnce(&mut Plan)) {
        let job = self.state.job("default", job).unwrap().clone();
        let mut plan = Plan {
            namespace: "default".into(),
            job_id: job.id.clone(),
            job_version: job.version,
            job_create_index: job.create_index,
            ..Plan::default()
        };
        change(&mut plan);
        self.apply(Command::PlanResults(PlanResults { plans: vec![plan], ..Default::default() }));
    }

    fn place(&mut self, job: &str, node_number: u8) -> AllocationId {
        self.placed_count += 1;
        let id = AllocationId([self.placed_count; 16]);
        let placement =
            Placement { id, node_id: node(node_number), index: u64::from(self.placed_count), ..Placement::default() };
        self.apply_plan(job, |plan| {
            plan.placements =
                vec![PlacementBatch { task_group: "g".into(), placements: vec![placement], ..Default::default() }];
        });
        assert!(self.state.allocation(id).is_some(), "the placement was applied");
        id
    }

    fn report_status(&mut self, id: AllocationId, client_status: ClientStatus, healthy: Option<bool>) {
        let deployment_status = healthy.map(|_| AllocDeploymentStatus { healthy, ..Default::default() });
        let update =
            AllocationClientUpdate { id, client_status, deployment_status, time: time_at(100), ..Default::default() };
        let updates = AllocationClientUpdates { updates: vec![update], ..Default::default() };
        self.apply(Command::AllocationClientUpdate(updates));
    }

    fn place_healthy(&mut self, job: &str, node_number: u8) -> AllocationId {
        let id = self.place(job, node_number);
        self.report_status(id, ClientStatus::Running, Some(true));
        id
    }

    fn drain(&mut self, number: u8, strategy: DrainStrategy) {
        let command = NodeDrainSet { id: node(number), strategy: Some(strategy), ..NodeDrainSet::default() };
        self.apply(Command::NodeDrain(command));
    }

    fn decide(&self, seconds: i64) -> Decision {
        let draining = self.state.nodes().filter(|node| node.drain).map(|node| node.id).collect();
        decide(&self.state, &draining, time_at(seconds))
    }

    /// Applies a decision, as the drainer's loop does.
    fn apply_decision(&mut self, decision: &Decision) {
        let transition = DesiredTransition { migrate: Some(true), ..DesiredTransition::default() };
        let transitions =
            decision.migrate.iter().map(|&id| AllocationTransition { id, transition: transition.clone() }).collect();
        self.apply(Command::AllocationDesiredTransition(AllocationDesiredTransitions {
            transitions,
            ..Default::default()
        }));
        for (id, _) in &decision.completed {
            let expected_strategy = self.state.node(*id).unwrap().drain_strategy.clone();
            self.apply(Command::NodeDrain(NodeDrainSet { id: *id, expected_strategy, ..NodeDrainSet::default() }));
        }
    }

    fn stop(&mut self, id: AllocationId) {
        let job = self.state.allocation(id).unwrap().job_id.clone();
        let stop = AllocationStop { id, desired_status: DesiredStatus::Stop, ..AllocationStop::default() };
        self.apply_plan(&job, |plan| plan.stops = vec![stop]);
    }

    fn healthy_count(&self, job: &str) -> i64 {
        let allocations = self.state.allocations_by_job("default", job);
        let healthy = allocations.filter(|allocation| {
            let is_healthy = allocation.deployment_status.as_ref().is_some_and(|status| status.healthy == Some(true));
            is_healthy && !is_terminal(allocation)
        });
        i64::try_from(healthy.count()).unwrap()
    }
}

fn migration_of(ids: impl IntoIterator<Item = AllocationId>) -> Decision {
    Decision { migrate: ids.into_iter().collect(), ..Decision::default() }
}

#[test]
fn at_most_max_parallel_migrate_and_the_next_follow_once_replacements_are_healthy() {
    let mut fixture = Fixture::new(2);
    fixture.register_job("web", JobType::Service, 3, 2);
    let ids: Vec<_> = (0..3).map(|_| fixture.place_healthy("web", 1)).collect();
    fixture.drain(1, with_deadline(60));
    let first = fixture.decide(101);
    assert_eq!(first, Decision { next_deadline: Some(time_at(160)), ..migration_of([ids[0], ids[1]]) });
    fixture.apply_decision(&first);
    assert_eq!(fixture.decide(102).migrate, BTreeSet::new(), "migrating allocations count as unavailable");
    let new = fixture.place("web", 2);
    fixture.stop(ids[0]);
    fixture.report_status(ids[0], ClientStatus::Complete, None);
    assert_eq!(fixture.decide(103).migrate, BTreeSet::new(), "a replacement that is not healthy yet does not count");
    fixture.report_status(new, ClientStatus::Running, Some(true));
    assert_eq!(fixture.decide(104).migrate, [ids[2]].into());
}

#[test]
fn an_unhealthy_allocation_does_not_block_the_drain() {
    let mut fixture = Fixture::new(2);
    fixture.register_job("web", JobType::Service, 2, 1);
    let (unhealthy, healthy) = (fixture.place("web", 2), fixture.place_healthy("web", 1));
    fixture.drain(1, with_deadline(60));
    assert_eq!(fixture.decide(101).migrate, BTreeSet::new());
    fixture.report_status(unhealthy, ClientStatus::Running, Some(false));
    assert_eq!(fixture.decide(101).migrate, [healthy].into());
}

#[test]
fn a_disconnected_and_replaced_allocation_allows_no_extra_migration() {
    let mut fixture = Fixture::new(2);
    fixture.register_job("web", JobType::Service, 2, 1);
    let (disconnected, draining) = (fixture.place_healthy("web", 1), fixture.place_healthy("web", 2));
    let next = AllocationId([9; 16]);
    let placements = vec![Placement { id: next, node_id: node(2), previous: disconnected, ..Placement::default() }];
    let client_status = Some(ClientStatus::Unknown);
    fixture.apply_plan("web", |plan| {
        plan.stops = vec![AllocationStop { id: disconnected, client_status, ..AllocationStop::default() }];
        plan.placements = vec![PlacementBatch { task_group: "g".into(), placements, ..Default::default() }];
    });
    fixture.report_status(next, ClientStatus::Running, Some(true));
    fixture.drain(2, with_deadline(60));
    assert_eq!(fixture.decide(101).migrate, [draining].into(), "migrating both would leave no connected allocation");
}

/// A database on three nodes, of which the first is draining and the third is disconnected. Returns the allocations on
/// those two.
fn with_one_disconnected(lost_after: Option<Duration>) -> (Fixture, [AllocationId; 2]) {
    let mut fixture = Fixture::new(4);
    fixture.register_job("db", JobType::Service, 3, 1);
    let mut job = Job::clone(fixture.state.job("default", "db").unwrap());
    job.task_groups[0].disconnect = Some(DisconnectStrategy { lost_after, ..DisconnectStrategy::default() });
    fixture.apply(Command::JobRegister(JobRegister { job: Arc::new(job), ..Default::default() }));
    let [draining, _, disconnected] = [1, 2, 3].map(|node_number| fixture.place_healthy("db", node_number));
    let client_status = Some(ClientStatus::Unknown);
    fixture.apply_plan("db", |plan| {
        plan.stops = vec![AllocationStop { id: disconnected, client_status, ..AllocationStop::default() }];
    });
    fixture.drain(1, with_deadline(60));
    (fixture, [draining, disconnected])
}

#[test]
fn a_disconnected_allocation_without_lost_after_does_not_block_the_drain() {
    let (fixture, [draining, _]) = with_one_disconnected(None);
    assert_eq!(fixture.decide(101).migrate, [draining].into());
}

#[test]
fn a_disconnected_allocation_that_may_return_counts_as_unavailable() {
    let (mut fixture, [draining, disconnected]) = with_one_disconnected(Some(Duration::from_secs(3_600)));
    assert_eq!(fixture.decide(101).migrate, BTreeSet::new(), "only one of three would be left");
    assert_eq!(fixture.decide(160).migrate, [draining].into(), "the drain deadline still applies");
    fixture.report_status(disconnected, ClientStatus::Pending, None);
    assert_eq!(fixture.decide(101).migrate, BTreeSet::new(), "it is restarting after a reboot");
    fixture.drain(3, with_deadline(60));
    assert_eq!(fixture.decide(101).migrate, [disconnected].into(), "it is already unavailable");
    fixture.report_status(disconnected, ClientStatus::Running, None);
    assert_eq!(fixture.decide(101).migrate, [draining].into());
}

#[test]
fn nothing_migrates_during_an_active_rollout() {
    let mut fixture = Fixture::new(4);
    fixture.register_job("db", JobType::Service, 3, 2);
    let [first, second, third] = [1, 2, 3].map(|node_number| fixture.place_healthy("db", node_number));
    fixture.drain(1, with_deadline(60));
    // The next version, whose first allocation is healthy.
    fixture.register_job("db", JobType::Service, 3, 1);
    let job = fixture.state.job("default", "db").unwrap().clone();
    let deployment = |id, desired_canaries, require_progress_by| {
        let group_state =
            DeploymentState { desired_canaries, desired_total: 3, require_progress_by, ..Default::default() };
        Some(Deployment {
            id: DeploymentId([id; 16]),
            namespace: "default".into(),
            job_id: "db".into(),
            job_version: job.version,
            job_create_index: job.create_index,
            task_groups: [("g".into(), group_state)].into(),
            ..Deployment::default()
        })
    };
    fixture.apply_plan("db", |plan| plan.deployment = deployment(7, 0, Time(0)));
    assert_eq!(
        fixture.decide(101).migrate,
        [first].into(),
        "a rollout without placements may stay blocked indefinitely"
    );
    fixture.apply_plan("db", |plan| plan.deployment = deployment(8, 0, time_at(700)));
    fixture.stop(second);
    fixture.place_healthy("db", 4);
    assert_eq!(fixture.decide(101).migrate, BTreeSet::new(), "the update replaces the third one now");
    fixture.apply_plan("db", |plan| plan.deployment = deployment(8, 1, time_at(700)));
    assert_eq!(fixture.decide(101).migrate, [first].into(), "a canary may wait for promotion for days");
    fixture.apply_plan("db", |plan| plan.deployment = deployment(8, 0, time_at(700)));
    let mut migrations_with_status = |status| {
        let update = DeploymentStatusUpdate { deployment_id: DeploymentId([8; 16]), status, ..Default::default() };
        fixture.apply(Command::DeploymentStatus(DeploymentStatusSet { update, ..Default::default() }));
        fixture.decide(101).migrate
    };
    assert_eq!(migrations_with_status(DeploymentStatus::Paused), [first].into());
    assert_eq!(migrations_with_status(DeploymentStatus::Running), BTreeSet::new());
    assert_eq!(fixture.decide(160).migrate, [first].into(), "the drain deadline still applies");
    fixture.stop(third);
    fixture.place_healthy("db", 4);
    assert_eq!(fixture.decide(101).migrate, [first].into(), "only draining nodes run the previous version");
}

#[test]
fn draining_nodes_share_a_groups_max_parallel() {
    let mut fixture = Fixture::new(3);
    fixture.register_job("web", JobType::Service, 4, 1);
    let ids: Vec<_> = [1, 1, 2, 2].into_iter().map(|node_number| fixture.place_healthy("web", node_number)).collect();
    fixture.drain(1, with_deadline(60));
    fixture.drain(2, with_deadline(50));
    assert_eq!(fixture.decide(101), Decision { next_deadline: Some(time_at(150)), ..migration_of([ids[0]]) });
    // One node's deadline stops its allocations, so those on the other node must stay.
    let at_deadline = fixture.decide(150);
    assert_eq!(at_deadline.migrate, [ids[2], ids[3]].into());
    assert_eq!(at_deadline.completed, [(node(2), Completion::Deadline)]);
    fixture.apply_decision(&at_deadline);
    assert!(fixture.state.node(node(2)).unwrap().drain_strategy.is_none());
}

#[test]
fn batch_jobs_run_until_the_deadline_and_system_jobs_stop_last() {
    let mut fixture = Fixture::new(1);
    fixture.register_job("sums", JobType::Batch, 1, 0);
    fixture.register_job("agent", JobType::System, 1, 0);
    let (batch_allocation, system_allocation) = (fixture.place_healthy("sums", 1), fixture.place_healthy("agent", 1));
    fixture.drain(1, with_deadline(60));
    assert_eq!(fixture.decide(159), Decision { next_deadline: Some(time_at(160)), ..Decision::default() });
    let at_deadline = fixture.decide(160);
    assert_eq!(
        (at_deadline.migrate, at_deadline.completed),
        ([batch_allocation, system_allocation].into(), vec![(node(1), Completion::Deadline)])
    );
    fixture.report_status(batch_allocation, ClientStatus::Complete, None);
    let done = fixture.decide(120);
    assert_eq!((done.migrate, done.completed), ([system_allocation].into(), vec![(node(1), Completion::Empty)]));
}

#[test]
fn forced_drain_stops_everything_except_ignored_system_jobs() {
    let mut fixture = Fixture::new(1);
    fixture.register_job("web", JobType::Service, 2, 1);
    fixture.register_job("agent", JobType::System, 1, 0);
    let (first, second, _) =
        (fixture.place_healthy("web", 1), fixture.place_healthy("web", 1), fixture.place_healthy("agent", 1));
    fixture.drain(1, DrainStrategy { deadline: Duration(-1), ignore_system_jobs: true, ..DrainStrategy::default() });
    let forced = fixture.decide(100);
    assert_eq!((forced.migrate, forced.completed), ([first, second].into(), vec![(node(1), Completion::Deadline)]));
}

#[test]
fn drain_without_a_deadline_completes_when_the_node_is_empty_or_lost() {
    let mut fixture = Fixture::new(2);
    fixture.register_job("sums", JobType::Batch, 2, 0);
    let ids = [fixture.place_healthy("sums", 1), fixture.place_healthy("sums", 1)];
    fixture.drain(1, DrainStrategy { started_at: time_at(100), ..DrainStrategy::default() });
    fixture.drain(2, DrainStrategy { started_at: time_at(100), ..DrainStrategy::default() });
    let decision = fixture.decide(1_000_000);
    assert_eq!(
        decision,
        Decision { completed: vec![(node(2), Completion::Empty)], ..Decision::default() },
        "one node is empty"
    );
    fixture.apply_decision(&decision);
    let down = NodeStatusSet { id: node(1), status: NodeStatus::Down, ..NodeStatusSet::default() };
    fixture.apply(Command::NodeStatus(down));
    assert_eq!(
        fixture.decide(200).completed,
        [],
        "a node that is down may come back while its allocations are not lost"
    );
    for id in ids {
        fixture.report_status(id, ClientStatus::Lost, None);
    }
    assert_eq!(fixture.decide(200).completed, [(node(1), Completion::Empty)]);
}

#[test]
fn a_drain_waits_for_ephemeral_disk_migration() {
    let mut fixture = Fixture::new(2);
    fixture.register_job("db", JobType::Service, 1, 1);
    let mut job = Job::clone(fixture.state.job("default", "db").unwrap());
    job.task_groups[0].ephemeral_disk.migrate = true;
    fixture.apply(Command::JobRegister(JobRegister { job: Arc::new(job), ..Default::default() }));
    let old = fixture.place_healthy("db", 1);
    fixture.drain(1, with_deadline(60));
    // The first successor is stopped before it receives the disk.
    let mut previous = old;
    for number in [8, 9] {
        let id = AllocationId([number; 16]);
        let placements = vec![Placement { id, node_id: node(2), previous, ..Placement::default() }];
        fixture.stop(previous);
        fixture.report_status(previous, ClientStatus::Complete, None);
        fixture.apply_plan("db", |plan| {
            plan.placements = vec![PlacementBatch { task_group: "g".into(), placements, ..Default::default() }];
        });
        assert_eq!(fixture.decide(101).completed, [], "{number}");
        previous = id;
    }
    fixture.report_status(previous, ClientStatus::Unknown, None);
    assert_eq!(fixture.decide(101).completed, [], "the successor's node is disconnected");
    assert_eq!(fixture.decide(160).completed, [(node(1), Completion::Deadline)]);
    fixture.report_status(previous, ClientStatus::Running, None);
    assert_eq!(fixture.decide(101).completed, [(node(1), Completion::Empty)]);
    // It has run for so long that its start event was dropped.
    let task = TaskState { started_at: time_at(100), ..TaskState::default() };
    let (client_status, task_states) = (ClientStatus::Unknown, [("t".into(), task)].into());
    let update = AllocationClientUpdate { id: previous, client_status, task_states, ..Default::default() };
    let updates = AllocationClientUpdates { updates: vec![update], ..Default::default() };
    fixture.apply(Command::AllocationClientUpdate(updates));
    assert_eq!(fixture.decide(101).completed, [(node(1), Completion::Empty)]);
}

#[test]
fn a_stopped_job_is_left_to_the_scheduler_and_a_changed_drain_is_not_completed() {
    let mut fixture = Fixture::new(1);
    fixture.register_job("web", JobType::Service, 1, 1);
    fixture.place_healthy("web", 1);
    fixture.drain(1, with_deadline(60));
    let at_deadline = fixture.decide(160);
    // An operator gives it more time before the decision is written.
    fixture.drain(1, with_deadline(600));
    let expected_strategy = Some(with_deadline(60));
    fixture.apply(Command::NodeDrain(NodeDrainSet { id: node(1), expected_strategy, ..NodeDrainSet::default() }));
    assert_eq!(at_deadline.completed.len(), 1);
    assert_eq!(fixture.state.node(node(1)).unwrap().drain_strategy, Some(with_deadline(600)));
    let deregister = JobDeregister { namespace: "default".into(), id: "web".into(), ..Default::default() };
    fixture.apply(Command::JobDeregister(deregister));
    assert_eq!(fixture.decide(161), Decision { next_deadline: Some(time_at(700)), ..Decision::default() });
}

#[test]
fn the_loop_tracks_only_draining_nodes_and_wakes_on_relevant_events() {
    let mut fixture = Fixture::new(2);
    let mut drainer = DrainerState::new(&fixture.state, time_at(1));
    drainer.next_pass_at = None;
    let event = |subject| Event { kind: nomadd_state::EventKind::NodeEvent, subject, payload: None };
    drainer.apply_events(&fixture.state, &[event(EventSubject::Allocation(AllocationId([1; 16])))], time_at(2));
    assert_eq!(drainer.next_pass_at, None, "no node is draining");
    fixture.drain(2, with_deadline(60));
    drainer.apply_events(
        &fixture.state,
        &[event(EventSubject::Node(node(2))), event(EventSubject::Node(node(1)))],
        time_at(2),
    );
    assert_eq!((drainer.draining.clone(), drainer.next_pass_at), ([node(2)].into(), Some(time_at(2))));
    for subject in [EventSubject::Allocation(AllocationId([1; 16])), EventSubject::Deployment(DeploymentId([1; 16]))] {
        drainer.next_pass_at = None;
        drainer.apply_events(&fixture.state, &[event(subject)], time_at(3));
        assert_eq!(drainer.next_pass_at, Some(time_at(3).plus(DEBOUNCE)));
    }
    fixture.apply(Command::NodeDrain(NodeDrainSet { id: node(2), ..NodeDrainSet::default() }));
    drainer.apply_events(&fixture.state, &[event(EventSubject::Node(node(2)))], time_at(4));
    assert!(drainer.draining.is_empty());
}

#[test]
fn node_evaluations_include_purged_jobs_with_allocations_there() {
    let mut fixture = Fixture::new(1);
    fixture.register_job("web", JobType::Service, 1, 1);
    fixture.place_healthy("web", 1);
    let (namespace, id) = ("default".into(), "web".into());
    fixture.apply(Command::JobDeregister(JobDeregister { namespace, id, purge: true, ..JobDeregister::default() }));
    let evaluations =
        evaluation::new_for_node(&fixture.state, fixture.state.node(node(1)).unwrap(), &RandomSource::from_seed(1));
    assert_eq!(evaluations.iter().map(|eval| eval.job_id.as_str()).collect::<Vec<_>>(), ["web"]);
}

/// A possible next step of the property test.
#[derive(Clone, Debug)]
enum Step {
    Drainer,
    /// The scheduler replaces an allocation that is marked for migration, if it has a node for it.
    Scheduler(usize),
    Healthy(usize),
    Stopped(usize),
    Drain(u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Drainer),
        2 => (0..40_usize).prop_map(Step::Scheduler),
        2 => (0..40_usize).prop_map(Step::Healthy),
        2 => (0..40_usize).prop_map(Step::Stopped),
        1 => (1..4_u8).prop_map(Step::Drain),
    ]
}

fn pick(ids: Vec<AllocationId>, number: usize) -> Option<AllocationId> {
    (!ids.is_empty()).then(|| ids[number % ids.len()])
}

proptest! {
    /// Before the deadline, a group never has fewer healthy allocations than its `migrate` block allows, in whatever
    /// order drainer, scheduler and clients act. If they all continue, the draining nodes become empty.
    #[test]
    fn healthy_count_respects_max_parallel_and_every_drain_completes(
        count in 1..6_i64,
        parallel in 1..4_i64,
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let mut fixture = Fixture::new(4);
        fixture.register_job("web", JobType::Service, count, parallel);
        for number in 0..count {
            fixture.place_healthy("web", u8::try_from(1 + number % 3).unwrap());
        }
        let min_healthy = (count - parallel).max(0);
        let remaining_steps = (0..400_usize).map(|number| match number % 4 {
            0 => Step::Drainer,
            1 => Step::Scheduler(number),
            2 => Step::Healthy(number),
            _ => Step::Stopped(number),
        });
        for step in steps.into_iter().chain(remaining_steps) {
            let matching_ids = |fixture: &Fixture, predicate: fn(&Allocation) -> bool| {
                let allocations = fixture.state.allocations_by_job("default", "web");
                allocations.filter(|allocation| predicate(allocation)).map(|allocation| allocation.id).collect::<Vec<_>>()
            };
            match step {
                Step::Drainer => {
                    let decision = fixture.decide(101);
                    fixture.apply_decision(&decision);
                }
                Step::Scheduler(number) => {
                    if let Some(id) = pick(matching_ids(&fixture, |allocation| is_marked_for_migration(allocation) && !is_terminal(allocation)), number) {
                        fixture.stop(id);
                        fixture.place("web", 4);
                    }
                }
                Step::Healthy(number) => {
                    let is_candidate = |allocation: &Allocation| !is_terminal(allocation) && allocation.deployment_status.is_none();
                    if let Some(id) = pick(matching_ids(&fixture, is_candidate), number) {
                        fixture.report_status(id, ClientStatus::Running, Some(true));
                    }
                }
                Step::Stopped(number) => {
                    let is_candidate = |allocation: &Allocation| {
                        allocation.desired_status.is_terminal() && !allocation.client_status.is_terminal()
                    };
                    if let Some(id) = pick(matching_ids(&fixture, is_candidate), number) {
                        fixture.report_status(id, ClientStatus::Complete, None);
                    }
                }
                Step::Drain(number) => fixture.drain(number, with_deadline(600)),
            }
            prop_assert!(fixture.healthy_count("web") >= min_healthy, "{} of {count} are healthy", fixture.healthy_count("web"));
        }
        prop_assert!(fixture.state.nodes().all(|node| !node.drain), "every drain completes");
    }
}
