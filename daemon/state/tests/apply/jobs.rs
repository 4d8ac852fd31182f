//! Jobs: their versions, status, summaries and deployments, and the namespaces that hold them.
//!
//! `place` takes pairs of an allocation's number and its CPU in MHz. `CommandSetRaise` enables a newer numbered group
//! of Raft commands.

use crate::*;

fn purge(cluster: &mut TestCluster) {
    let purge = JobDeregister { namespace: "default".into(), id: "j".into(), purge: true, ..JobDeregister::default() };
    cluster.apply(Command::JobDeregister(purge));
}

#[test]
fn only_a_changed_spec_creates_a_version() {
    let mut cluster = TestCluster::new();
    let first = cluster.register_job(1);
    assert!(matches!(first.response, Response::Job { version: 0, changed: true, .. }), "{:?}", first.response);
    let create_index = cluster.index;
    let unchanged = cluster.register_job_with(|job| {
        job.task_groups[0].count = 1;
        job.submit_time = 99;
    });
    assert!(matches!(unchanged.response, Response::Job { version: 0, changed: false, .. }), "{:?}", unchanged.response);
    assert_eq!(cluster.state.table_index(Table::Jobs), create_index, "nothing was written");
    cluster.register_job(2);
    let job = cluster.job();
    assert_eq!((job.version, job.create_index, job.job_modify_index), (1, create_index, cluster.index));
    let register_enforcing = |enforced_index| {
        Command::JobRegister(JobRegister {
            job: job.clone(),
            enforce_index: Some(enforced_index),
            ..JobRegister::default()
        })
    };
    for (enforced_index, text) in [
        (0, "Enforcing job modify index 0: job already exists".to_owned()),
        (5, format!("Enforcing job modify index 5: job exists with conflicting job modify index: {}", cluster.index)),
    ] {
        let applied = cluster.apply(register_enforcing(enforced_index));
        assert_eq!(applied.response.refused().unwrap().to_string(), text);
        assert!(applied.changes.is_empty() && applied.events.is_empty());
    }
}

#[test]
fn retains_six_versions_plus_the_newest_stable_and_tagged_ones() {
    let mut cluster = TestCluster::new();
    cluster.register_job(0);
    cluster.place(&[(1, 10)]);
    cluster.apply(Command::JobStability(JobStability {
        namespace: "default".into(),
        id: "j".into(),
        version: 1,
        stable: true,
    }));
    for count in 1..=9 {
        cluster.register_job(count);
        if count == 1 {
            cluster.apply(Command::JobStability(JobStability {
                namespace: "default".into(),
                id: "j".into(),
                version: 1,
                stable: true,
            }));
        }
        if count == 3 {
            cluster.apply(Command::JobVersionTag(JobVersionTagSet {
                namespace: "default".into(),
                id: "j".into(),
                version: 3,
                tag: Some(spec::JobVersionTag { name: "good".into(), ..Default::default() }),
                name: "".into(),
            }));
        }
    }
    let versions: Vec<u64> = cluster.state.job_versions("default", "j").map(|job| job.version).collect();
    assert_eq!(versions, [9, 8, 7, 6, 5, 3, 1]);
    assert!(cluster.state.job_version("default", "j", 2).is_none());
    let allocation_job = cluster.state.job_for_allocation(cluster.stored_allocation(1)).unwrap();
    assert_eq!(allocation_job.version, 0, "an allocation keeps its version readable");
    let duplicate_tag = cluster.apply(Command::JobVersionTag(JobVersionTagSet {
        namespace: "default".into(),
        id: "j".into(),
        version: 9,
        tag: Some(spec::JobVersionTag { name: "good".into(), ..Default::default() }),
        name: "".into(),
    }));
    assert!(matches!(duplicate_tag.response.refused(), Some(Refused::TagExists { .. })));
}

#[test]
fn the_status_of_a_job_follows_its_evaluations_and_allocations() {
    let mut cluster = TestCluster::new();
    let status = |cluster: &TestCluster| cluster.job().status;
    cluster.register_job(1);
    assert_eq!(status(&cluster), JobStatus::Pending);
    cluster.upsert_evaluation(EvaluationStatus::Pending, 1);
    cluster.place(&[(1, 10)]);
    assert_eq!(status(&cluster), JobStatus::Running);
    cluster.upsert_evaluation(EvaluationStatus::Complete, 0);
    cluster.set_client_status(1, ClientStatus::Running);
    let spec_index = cluster.job().job_modify_index;
    cluster.set_client_status(1, ClientStatus::Complete);
    assert_eq!(status(&cluster), JobStatus::Dead);
    assert_eq!(cluster.job().job_modify_index, spec_index);
    assert_eq!(cluster.job().modify_index, cluster.index);
    cluster.upsert_evaluation(EvaluationStatus::Pending, 0);
    assert_eq!(status(&cluster), JobStatus::Pending);
    cluster.upsert_evaluation(EvaluationStatus::Complete, 0);
    purge(&mut cluster);
    assert!(cluster.state.job("default", "j").is_none());
    assert!(cluster.state.job_for_allocation(cluster.stored_allocation(1)).is_some());
    cluster.apply(Command::EvaluationDelete(EvaluationDelete {
        evaluations: vec![EvaluationId([7; 16])],
        allocations: vec![allocation_id(1)],
    }));
    assert_eq!(cluster.state.allocations_by_job("default", "j").count(), 0);
    cluster.register_job(1);
    assert_eq!((cluster.job().version, cluster.job().create_index), (0, cluster.index));
}

#[test]
fn a_child_is_counted_under_the_parent_of_its_newest_version() {
    let mut cluster = TestCluster::new();
    let children = |cluster: &TestCluster, parent_id: &str| {
        let summary = cluster.state.job_summary("default", parent_id).unwrap();
        let pending_count = summary.children.as_ref().map_or(0, |counts| counts.pending);
        (cluster.state.children("default", parent_id).count(), pending_count)
    };
    for parent in ["p", "q"] {
        cluster.register_job_with(|job| job.id = parent.into());
    }
    for (parent, p_children, q_children) in [("", 0, 0), ("p", 1, 0), ("q", 0, 1), ("", 0, 0), ("q", 0, 1)] {
        cluster.register_job_with(|job| job.parent_id = parent.into());
        assert_eq!(
            (children(&cluster, "p"), children(&cluster, "q")),
            ((p_children, p_children as i64), (q_children, q_children as i64))
        );
        let mut bytes = Vec::new();
        snapshot::write(&cluster.state, &mut bytes).unwrap();
        assert!(snapshot::read(bytes.as_slice()).unwrap() == cluster.state, "the snapshot round-trips");
    }
    purge(&mut cluster);
    assert_eq!(children(&cluster, "q"), (0, 0));
}

#[test]
fn a_job_is_deleted_when_finished_and_not_merely_when_idle() {
    for (kind, stopped, is_deleted) in
        [(JobType::Service, false, false), (JobType::Service, true, true), (JobType::Batch, false, true)]
    {
        let mut cluster = TestCluster::new();
        cluster.register_job_with(|job| job.kind = kind);
        cluster.upsert_evaluation(EvaluationStatus::Complete, 0);
        let key = NamespacedKey { namespace: "default".into(), id: "j".into() };
        if stopped {
            let (namespace, id) = (key.namespace.clone(), key.id.clone());
            cluster.apply(Command::JobDeregister(JobDeregister { namespace, id, ..JobDeregister::default() }));
        }
        assert_eq!(cluster.job().status, JobStatus::Dead);
        cluster.apply(Command::JobDelete(JobDelete { jobs: vec![JobToDelete { key, modify_index: 0 }] }));
        assert_eq!(cluster.state.job("default", "j").is_none(), is_deleted, "{kind}, stopped: {stopped}");
    }
}

#[test]
fn summary_counts_follow_allocation_changes() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    cluster.upsert_evaluation(EvaluationStatus::Pending, 2);
    let counts = |cluster: &TestCluster| cluster.state.job_summary("default", "j").unwrap().summary["web"].clone();
    assert_eq!(counts(&cluster).queued, 2);
    cluster.place(&[(1, 10), (2, 10)]);
    assert_eq!((counts(&cluster).queued, counts(&cluster).starting), (0, 2));
    cluster.set_client_status(1, ClientStatus::Running);
    cluster.set_client_status(2, ClientStatus::Failed);
    let current = counts(&cluster);
    assert_eq!((current.starting, current.running, current.failed), (0, 1, 1));
    cluster.set_client_status(1, ClientStatus::Complete);
    cluster.apply(Command::EvaluationDelete(EvaluationDelete {
        evaluations: vec![],
        allocations: vec![allocation_id(2)],
    }));
    let current = counts(&cluster);
    assert_eq!((current.running, current.complete, current.failed), (0, 1, 1), "terminal allocations stay counted");
}

#[test]
fn a_removed_group_has_no_queued_allocations() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.upsert_evaluation(EvaluationStatus::Complete, 2);
    cluster.register_job_with(|job| job.task_groups[0].name = "site".into());
    let mut next = evaluation(8, EvaluationStatus::Complete, 0);
    next.queued_allocations = [("site".into(), 1)].into();
    cluster.apply(Command::EvaluationUpsert(EvaluationUpsert { evaluations: vec![next] }));
    let summary = &cluster.state.job_summary("default", "j").unwrap().summary;
    assert_eq!((summary["web"].queued, summary["site"].queued), (0, 1));
}

#[test]
fn an_allocation_adopted_by_a_new_job_is_counted_in_its_summary() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.place(&[(1, 10)]);
    cluster.set_client_status(1, ClientStatus::Running);
    purge(&mut cluster);
    cluster.register_job(1);
    let counts = |cluster: &TestCluster| {
        let counts = &cluster.state.job_summary("default", "j").unwrap().summary["web"];
        (counts.running, counts.complete)
    };
    assert_eq!(counts(&cluster), (0, 0), "the allocation still belongs to the purged job");
    let mut plan = cluster.plan(&[]);
    plan.in_place = vec![InPlaceUpdate { id: allocation_id(1), ..InPlaceUpdate::default() }];
    cluster.commit_plan(plan);
    assert_eq!(counts(&cluster), (1, 0));
    cluster.set_client_status(1, ClientStatus::Complete);
    assert_eq!(counts(&cluster), (0, 1));
}

#[test]
fn latest_deployment_ignores_those_of_a_purged_predecessor() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    let mut plan = cluster.plan(&[]);
    plan.deployment = Some(Deployment {
        id: DeploymentId([5; 16]),
        job_create_index: cluster.job().create_index,
        job_id: "j".into(),
        namespace: "default".into(),
        ..Deployment::default()
    });
    cluster.commit_plan(plan);
    purge(&mut cluster);
    assert!(cluster.state.latest_deployment("default", "j").is_some(), "there is no other job");
    cluster.register_job(1);
    assert!(cluster.state.latest_deployment("default", "j").is_none());
}

#[test]
fn a_deployment_counts_health_and_success_makes_the_version_stable() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    let id = DeploymentId([5; 16]);
    let group = DeploymentState { desired_total: 2, progress_deadline: Duration(500), ..DeploymentState::default() };
    let job = cluster.job();
    let mut plan = cluster.plan(&[(1, 10), (2, 10)]);
    plan.deployment = Some(Deployment {
        id,
        namespace: "default".into(),
        job_id: "j".into(),
        job_create_index: job.create_index,
        task_groups: [("web".into(), group)].into(),
        ..Deployment::default()
    });
    for placement in &mut plan.placements[0].placements {
        placement.deployment_id = id;
    }
    cluster.commit_plan(plan);
    let placed_at = cluster.index as i64 * 1_000;
    let state = |cluster: &TestCluster| cluster.state.deployment(id).unwrap().task_groups["web"].clone();
    assert_eq!((state(&cluster).placed_allocs, state(&cluster).require_progress_by), (2, Time(placed_at + 500)));
    cluster.set_client_status_and_health(1, ClientStatus::Running, Some(true));
    let healthy_at = cluster.index as i64 * 1_000;
    assert_eq!((state(&cluster).healthy_allocs, state(&cluster).require_progress_by), (1, Time(healthy_at + 500)));
    cluster.set_client_status_and_health(2, ClientStatus::Running, Some(false));
    cluster.set_client_status_and_health(2, ClientStatus::Running, Some(true));
    assert_eq!((state(&cluster).healthy_allocs, state(&cluster).unhealthy_allocs), (2, 0));
    let set_status = |status| {
        let update = DeploymentStatusUpdate { deployment_id: id, status, description: "done".into() };
        Command::DeploymentStatus(DeploymentStatusSet { update, ..DeploymentStatusSet::default() })
    };
    cluster.apply(set_status(DeploymentStatus::Paused));
    cluster.apply(set_status(DeploymentStatus::Running));
    let resumed_at = cluster.index as i64 * 1_000;
    assert_eq!(state(&cluster).require_progress_by, Time(resumed_at + 500), "time spent paused does not count");
    assert!(!cluster.job().stable);
    cluster.apply(set_status(DeploymentStatus::Successful));
    assert!(cluster.job().stable);
    assert!(
        cluster.apply(set_status(DeploymentStatus::Failed)).response.refused().is_some(),
        "a terminal status is final"
    );
    assert_eq!(cluster.state.latest_deployment("default", "j").unwrap().status, DeploymentStatus::Successful);
}

#[test]
fn a_successful_evaluation_cancels_the_blocked_ones_of_its_job() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    let blocked = evaluation(8, EvaluationStatus::Blocked, 1);
    cluster.apply(Command::EvaluationUpsert(EvaluationUpsert { evaluations: vec![blocked] }));
    let applied = cluster.upsert_evaluation(EvaluationStatus::Complete, 0);
    let canceled = cluster.state.evaluation(EvaluationId([8; 16])).unwrap();
    assert_eq!(canceled.status, EvaluationStatus::Canceled);
    assert!(applied.changes.contains(&WatchKey::Evaluation(EvaluationId([8; 16]))));
    let topics: Vec<_> = applied.events.iter().map(|event| event.topic().as_str()).collect();
    assert_eq!(topics, ["Evaluation", "Evaluation", "Job"], "the job's status has changed, too");
    assert_eq!(cluster.job().status, JobStatus::Dead, "it was evaluated and has no allocations");
}

#[test]
fn scaling_creates_a_version_only_when_the_count_differs() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    let scale = |count| {
        Command::JobScale(JobScale {
            namespace: "default".into(),
            id: "j".into(),
            group: "web".into(),
            count,
            ..JobScale::default()
        })
    };
    cluster.apply(scale(Some(2)));
    cluster.apply(scale(None));
    assert_eq!(cluster.job().version, 0);
    cluster.apply(scale(Some(5)));
    assert_eq!((cluster.job().version, cluster.job().task_groups[0].count), (1, 5));
    let (_, events) = cluster.state.scaling_events("default", "j").next().unwrap();
    assert_eq!((events.len(), events[0].count, events[0].previous_count), (3, Some(5), 2));
}

#[test]
fn a_namespace_can_be_deleted_only_once_its_jobs_are_dead() {
    let mut cluster = TestCluster::new();
    let team = Namespace { name: "team".into(), ..Namespace::default() };
    cluster.apply(Command::NamespaceUpsert(NamespaceUpsert { namespaces: vec![team] }));
    cluster.register_job_with(|job| job.namespace = "team".into());
    let delete = || Command::NamespaceDelete(NamespaceDelete { names: vec!["team".into()] });
    assert!(cluster.apply(delete()).response.refused().is_some());
    let stop = JobDeregister { namespace: "team".into(), id: "j".into(), ..JobDeregister::default() };
    cluster.apply(Command::JobDeregister(stop));
    assert!(cluster.apply(delete()).response.refused().is_none());
    assert!(cluster.state.namespace("team").is_none());
}

#[test]
fn scale_and_stop_versions_inherit_the_submission() {
    let mut cluster = TestCluster::new();
    cluster.expect_accepted(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    cluster.register_job(1);
    let job = Arc::new(Job { priority: 70, ..(*cluster.job()).clone() });
    let submission = Some(JobSubmission { source: "job \"j\" {}".into(), ..JobSubmission::default() });
    cluster.expect_accepted(Command::JobRegister(JobRegister { job, submission, ..JobRegister::default() }));
    // More versions than the history holds.
    for count in 2..12 {
        let (namespace, id, group) = ("default".into(), "j".into(), "web".into());
        cluster.expect_accepted(Command::JobScale(JobScale {
            namespace,
            id,
            group,
            count: Some(count),
            ..JobScale::default()
        }));
    }
    let stop = JobDeregister { namespace: "default".into(), id: "j".into(), ..JobDeregister::default() };
    cluster.expect_accepted(Command::JobDeregister(stop));
    assert_eq!(cluster.job().version, 12);
    assert_eq!(cluster.state.job_submission("default", "j", 12).unwrap().source, "job \"j\" {}");
}
