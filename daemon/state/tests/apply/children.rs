//! Child jobs: periodic launches and dispatches.

use nomadd_model::spec::ParameterizedJobConfig;

use crate::*;

fn make_periodic(job: &mut Job, prohibit_overlap: bool) {
    job.kind = JobType::Batch;
    job.periodic = Some(PeriodicConfig { enabled: true, prohibit_overlap, ..PeriodicConfig::default() });
}

fn make_parameterized(job: &mut Job) {
    job.kind = JobType::Batch;
    job.parameterized_job = Some(ParameterizedJobConfig::default());
    job.meta = [("kept", "a"), ("set", "b")].map(|(key, value)| (key.to_owned(), value.to_owned())).into();
}

fn launch(parent: &str, unix_secs: u8, forced: bool) -> Command {
    let (time, evaluation_id) = (Time(i64::from(unix_secs) * 1_000_000_000), EvaluationId([unix_secs; 16]));
    Command::PeriodicLaunch(PeriodicLaunch {
        namespace: "default".into(),
        parent: parent.into(),
        time,
        forced,
        evaluation_id,
    })
}

fn dispatch(number: u8, token: &str) -> JobDispatch {
    JobDispatch {
        namespace: "default".into(),
        parent: "j".into(),
        id: format!("j/dispatch-{number}").into(),
        meta: [("set".to_owned(), "c".to_owned())].into(),
        idempotency_token: token.into(),
        evaluation_id: EvaluationId([number; 16]),
        ..JobDispatch::default()
    }
}

fn apply_child_command(cluster: &mut TestCluster, command: Command) -> (String, ChildOutcome) {
    match cluster.expect_accepted(command).response {
        Response::Child { id, outcome, .. } => (id.to_string(), outcome),
        other => panic!("{other:?}"),
    }
}

fn deregister(cluster: &mut TestCluster, id: &str, purge: bool) {
    let command = JobDeregister { namespace: "default".into(), id: id.into(), purge, ..JobDeregister::default() };
    cluster.expect_accepted(Command::JobDeregister(command));
}

#[test]
fn a_launch_time_is_not_repeated_after_its_child_is_purged() {
    let mut cluster = TestCluster::new();
    cluster.register_job_with(|job| make_periodic(job, false));
    assert_eq!(
        (cluster.state.last_launch("default", "j"), cluster.job().status),
        (Some(cluster.now()), JobStatus::Running)
    );
    assert_eq!(
        apply_child_command(&mut cluster, launch("j", 5, false)),
        ("j/periodic-5".to_owned(), ChildOutcome::Created)
    );
    let created = cluster.state.job("default", "j/periodic-5").unwrap();
    assert_eq!((&created.name, created.parent_id.as_str(), &created.periodic), (&created.id, "j", &None));
    assert_eq!(cluster.state.evaluation(EvaluationId([5; 16])).unwrap().triggered_by, Trigger::PeriodicJob);
    deregister(&mut cluster, "j/periodic-5", true);
    for unix_secs in [5, 4] {
        assert_eq!(apply_child_command(&mut cluster, launch("j", unix_secs, false)).1, ChildOutcome::Duplicate);
    }
    assert_eq!(cluster.state.children("default", "j").count(), 0);
    let counts = cluster.state.job_summary("default", "j").unwrap().children.clone().unwrap();
    assert_eq!((counts.pending, counts.dead), (0, 1));
}

#[test]
fn prohibit_overlap_skips_a_time_permanently_but_not_a_forced_launch() {
    let mut cluster = TestCluster::new();
    cluster.register_job_with(|job| make_periodic(job, true));
    apply_child_command(&mut cluster, launch("j", 1, false));
    assert_eq!(apply_child_command(&mut cluster, launch("j", 2, false)).1, ChildOutcome::Overlap);
    assert_eq!(apply_child_command(&mut cluster, launch("j", 9, true)).1, ChildOutcome::Created);
    assert_eq!(cluster.state.last_launch("default", "j"), Some(Time(2_000_000_000)));
    deregister(&mut cluster, "j", true);
    cluster.register_job_with(|job| make_periodic(job, true));
    assert_eq!(
        apply_child_command(&mut cluster, launch("j", 3, false)).1,
        ChildOutcome::Overlap,
        "the children outlive a purge"
    );
}

#[test]
fn the_schedule_restarts_only_when_it_changes_or_was_stopped() {
    let mut cluster = TestCluster::new();
    cluster.register_job_with(|job| make_periodic(job, false));
    let first_registered_at = cluster.now();
    cluster.register_job_with(|job| {
        make_periodic(job, false);
        job.priority = 70;
    });
    assert_eq!(cluster.state.last_launch("default", "j"), Some(first_registered_at));
    deregister(&mut cluster, "j", false);
    assert_eq!(cluster.expect_refused(launch("j", 1, true)).to_string(), "can't force run non-tracked job");
    cluster.register_job_with(|job| make_periodic(job, false));
    assert_eq!(cluster.state.last_launch("default", "j"), Some(cluster.now()));
}

#[test]
fn idempotency_token_deduplicates_while_the_child_is_stored() {
    let mut cluster = TestCluster::new();
    cluster.register_job_with(make_parameterized);
    let try_dispatch = |cluster: &mut TestCluster, number, token| {
        apply_child_command(cluster, Command::JobDispatch(dispatch(number, token)))
    };
    assert_eq!(try_dispatch(&mut cluster, 1, "t").1, ChildOutcome::Created);
    let created = cluster.state.job("default", "j/dispatch-1").unwrap();
    assert_eq!((created.dispatched, created.meta["kept"].as_str(), created.meta["set"].as_str()), (true, "a", "c"));
    assert_eq!(try_dispatch(&mut cluster, 2, "t"), ("j/dispatch-1".to_owned(), ChildOutcome::Duplicate));
    assert_eq!(cluster.state.evaluation_count(), 1);
    for (number, token) in [(3, "s"), (4, ""), (5, "")] {
        assert_eq!(try_dispatch(&mut cluster, number, token).1, ChildOutcome::Created);
    }
    deregister(&mut cluster, "j/dispatch-1", true);
    assert_eq!(try_dispatch(&mut cluster, 6, "t").1, ChildOutcome::Created);
    assert_eq!(cluster.expect_refused(Command::JobDispatch(dispatch(6, ""))), Refused::JobExists);
    let stale = JobDispatch { parent_modify_index: 1, ..dispatch(7, "") };
    assert!(matches!(cluster.expect_refused(Command::JobDispatch(stale)), Refused::JobModified { .. }));
}

#[test]
fn dispatching_a_periodic_job_creates_a_periodic_child() {
    let mut cluster = TestCluster::new();
    cluster.register_job_with(|job| {
        make_parameterized(job);
        make_periodic(job, false);
    });
    apply_child_command(&mut cluster, Command::JobDispatch(dispatch(1, "t")));
    let scheduled: Vec<_> = cluster.state.periodic_jobs().map(|(job, _)| (job.id.as_str(), job.status)).collect();
    assert_eq!((scheduled, cluster.state.evaluation_count()), (vec![("j/dispatch-1", JobStatus::Running)], 0));
    assert_eq!(apply_child_command(&mut cluster, launch("j/dispatch-1", 8, false)).0, "j/dispatch-1/periodic-8");
}
