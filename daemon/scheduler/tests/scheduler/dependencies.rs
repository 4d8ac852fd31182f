//! `depends_on`: holding back placements, unblocking them, and propagating failures.

use std::sync::Arc;

use nomadd_model::DependencyCondition::{self, Complete, Healthy, Running};
use nomadd_model::{
    ClientStatus, Dependency, DependencyState, Evaluation, EvaluationStatus, Job, JobStatus, JobType, PeriodicConfig,
    TaskGroup,
};
use nomadd_state::{Command, JobDelete, JobRegister, JobToDelete, NamespacedKey, snapshot};

use crate::fixture::{Fixture, job, modified, with_version_marker};

fn dependency_list(name: &str, condition: DependencyCondition) -> Vec<Dependency> {
    vec![Dependency { name: name.into(), condition }]
}

fn depending_on(job: Job, name: &str, condition: DependencyCondition) -> Job {
    modified(job, |job| job.depends_on = dependency_list(name, condition))
}

fn batch_job(id: &str) -> Job {
    modified(job(id, 1), |job| {
        job.kind = JobType::Batch;
        job.task_groups[0].reschedule_policy = None;
    })
}

/// The batch job `etl`, whose groups each wait for the one before.
fn pipeline(steps: &[&str]) -> Job {
    modified(batch_job("etl"), |job| {
        let template = job.task_groups.remove(0);
        for (index, name) in steps.iter().enumerate() {
            let depends_on =
                index.checked_sub(1).map(|previous| dependency_list(steps[previous], Complete)).unwrap_or_default();
            job.task_groups.push(TaskGroup { name: (*name).into(), depends_on, ..template.clone() });
        }
    })
}

fn cluster() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture
}

/// Processes the evaluations that the state machine has unblocked, on a state restored from a snapshot as on a new
/// leader. Returns their number.
fn process_unblocked(fixture: &mut Fixture) -> usize {
    let mut bytes = Vec::new();
    snapshot::write(&fixture.state, &mut bytes).unwrap();
    let restored = snapshot::read(bytes.as_slice()).unwrap();
    assert_eq!(restored, fixture.state);
    fixture.state = restored;
    let mut count = 0;
    loop {
        let is_ready =
            |candidate: &&Arc<Evaluation>| candidate.status == EvaluationStatus::Pending && candidate.wait_until.0 == 0;
        let Some(evaluation) = fixture.state.evaluations().find(is_ready).cloned() else { return count };
        fixture.process(&evaluation);
        assert_eq!(fixture.state.verify(), Vec::<String>::new());
        count += 1;
    }
}

fn set_first_allocation_status(fixture: &mut Fixture, job: &str, status: ClientStatus) {
    fixture.set_client_status(fixture.live_allocations(job)[0].id, status);
}

fn job_status(fixture: &Fixture, job: &str) -> JobStatus {
    fixture.state.job("default", job).unwrap().status
}

fn dependency_states(fixture: &Fixture, job: &str) -> Vec<DependencyState> {
    let statuses = nomadd_scheduler::dependencies(&fixture.state, fixture.state.job("default", job).unwrap());
    statuses.iter().map(|status| status.state).collect()
}

#[test]
fn job_is_unblocked_exactly_when_its_condition_is_met() {
    let mut fixture = cluster();
    let outcome = fixture.register_and_evaluate(depending_on(job("web", 2), "db", Healthy));
    assert_eq!((outcome.evaluation.waiting_groups.len(), outcome.evaluation.queued_allocations["g"]), (1, 2));
    fixture.register_and_evaluate(depending_on(
        modified(job("agent", 1), |job| job.kind = JobType::System),
        "db",
        Running,
    ));
    let why = nomadd_scheduler::why(&fixture.state, fixture.state.job("default", "web").unwrap());
    assert_eq!(why[0].reasons, ["it waits for job \"db\" to be healthy: the job is not registered"]);

    fixture.register_and_evaluate(with_version_marker(job("db", 2), "a"));
    set_first_allocation_status(&mut fixture, "db", ClientStatus::Running);
    assert_eq!(process_unblocked(&mut fixture), 0);
    fixture.mark_all_running("db");
    assert_eq!(
        (
            process_unblocked(&mut fixture),
            fixture.live_allocations("agent").len(),
            fixture.live_allocations("web").len()
        ),
        (1, 2, 0)
    );
    assert_eq!(job_status(&fixture, "web"), JobStatus::Pending);
    fixture.mark_all_healthy("db");
    assert_eq!((process_unblocked(&mut fixture), fixture.live_allocations("web").len()), (1, 2));
    assert!(fixture.state.evaluations().all(|evaluation| evaluation.status.is_terminal()));
}

#[test]
fn condition_met_during_scheduling_is_not_missed() {
    let mut fixture = cluster();
    fixture.register_and_evaluate(job("db", 1));
    fixture.register(depending_on(job("web", 1), "db", Running));
    let evaluation = fixture.new_evaluation("web", nomadd_model::Trigger::JobRegister);
    let outcome = fixture.dry_run(&evaluation);
    fixture.mark_all_running("db");
    fixture.apply_outcome(&outcome);
    assert_eq!((process_unblocked(&mut fixture), fixture.live_allocations("web").len()), (1, 1));
}

#[test]
fn running_allocations_are_neither_stopped_nor_updated_while_a_dependency_is_down() {
    let mut fixture = cluster();
    fixture.register_and_evaluate(job("db", 1));
    fixture.mark_all_running("db");
    let web = |version| depending_on(with_version_marker(job("web", 1), version), "db", Running);
    fixture.register_and_evaluate(web("a"));
    fixture.mark_all_healthy("web");
    fixture.stop("db");
    fixture.evaluate("db");
    fixture.register_and_evaluate(web("b"));
    fixture.evaluate("web");
    assert_eq!(fixture.live_allocations("web").iter().map(|alloc| alloc.job_version).collect::<Vec<_>>(), [0]);
    assert_eq!(fixture.state.waiting_evaluations("default", "web").count(), 1);

    fixture.register_and_evaluate(job("db", 1));
    fixture.mark_all_running("db");
    process_unblocked(&mut fixture);
    assert_eq!(fixture.live_allocations("web").iter().map(|alloc| alloc.job_version).collect::<Vec<_>>(), [1]);
}

#[test]
fn pipeline_runs_steps_in_order_and_is_not_dead_between_them() {
    let mut fixture = cluster();
    fixture.register_and_evaluate(pipeline(&["a", "b", "c"]));
    for step in ["a", "b", "c"] {
        assert_eq!(fixture.live_allocation_names("etl"), [format!("etl.{step}[0]")]);
        set_first_allocation_status(&mut fixture, "etl", ClientStatus::Complete);
        assert_eq!(job_status(&fixture, "etl") == JobStatus::Dead, step == "c");
        process_unblocked(&mut fixture);
    }
    assert_eq!(fixture.allocations("etl").len(), 3);
}

#[test]
fn a_permanent_failure_fails_later_steps_and_batch_jobs_while_services_keep_waiting() {
    let mut fixture = cluster();
    fixture.register_and_evaluate(pipeline(&["a", "b", "c"]));
    fixture.register_and_evaluate(depending_on(batch_job("report"), "etl", Complete));
    fixture.register_and_evaluate(depending_on(batch_job("mail"), "report", Complete));
    fixture.register_and_evaluate(depending_on(job("web", 1), "etl", Complete));
    set_first_allocation_status(&mut fixture, "etl", ClientStatus::Failed);
    process_unblocked(&mut fixture);
    assert_eq!(dependency_states(&fixture, "etl"), [DependencyState::Failed; 2]);
    assert_eq!(["etl", "report", "mail"].map(|job| job_status(&fixture, job)), [JobStatus::Dead; 3]);
    assert_eq!((fixture.state.allocation_count(), job_status(&fixture, "web")), (1, JobStatus::Pending));
    fixture.evaluate("etl");
    let summary = fixture.state.job_summary("default", "etl").unwrap();
    assert!(summary.summary.values().all(|group| (group.failed, group.queued) == (1, 0)), "{summary:?}");

    fixture.register_and_evaluate(pipeline(&["fixed"]));
    set_first_allocation_status(&mut fixture, "etl", ClientStatus::Complete);
    process_unblocked(&mut fixture);
    assert_eq!(fixture.live_allocations("web").len(), 1);
}

#[test]
fn a_step_that_will_be_rescheduled_has_not_failed() {
    let mut fixture = cluster();
    let policy = job("any", 1).task_groups.remove(0).reschedule_policy;
    fixture.register_and_evaluate(modified(pipeline(&["a", "b"]), |job| job.task_groups[0].reschedule_policy = policy));
    set_first_allocation_status(&mut fixture, "etl", ClientStatus::Failed);
    assert_eq!(
        (process_unblocked(&mut fixture), dependency_states(&fixture, "etl")),
        (0, vec![DependencyState::Waiting])
    );
    fixture.advance_clock(60);
    fixture.evaluate("etl");
    set_first_allocation_status(&mut fixture, "etl", ClientStatus::Complete);
    process_unblocked(&mut fixture);
    assert_eq!(fixture.live_allocation_names("etl"), ["etl.b[0]"]);
}

#[test]
fn a_cycle_between_jobs_is_rejected_with_its_path() {
    let mut fixture = cluster();
    fixture.register(depending_on(job("a", 1), "b", Running));
    fixture.register(modified(job("b", 1), |job| job.task_groups[0].depends_on = dependency_list("c", Running)));
    let register = Command::JobRegister(JobRegister {
        job: Arc::new(depending_on(job("c", 1), "a", Running)),
        ..JobRegister::default()
    });
    let error = fixture.apply(register.clone()).refused().unwrap().to_string();
    assert!(error.starts_with(r#"dependency cycle between jobs: "c" -> "a" -> "b" -> "c";"#), "{error}");
    assert!(fixture.state.job("default", "c").is_none());
    fixture.stop("b");
    assert_eq!(fixture.apply(register).refused(), None);
}

#[test]
fn completed_job_is_not_garbage_collected_while_another_depends_on_it() {
    let mut fixture = cluster();
    fixture.register_and_evaluate(batch_job("migrate"));
    fixture.register_and_evaluate(depending_on(job("web", 1), "migrate", Complete));
    set_first_allocation_status(&mut fixture, "migrate", ClientStatus::Complete);
    process_unblocked(&mut fixture);
    let key = NamespacedKey { namespace: "default".into(), id: "migrate".into() };
    let collect = Command::JobDelete(JobDelete { jobs: vec![JobToDelete { key, modify_index: 0 }] });
    fixture.apply(collect.clone());
    assert_eq!(dependency_states(&fixture, "web"), [DependencyState::Met]);
    fixture.purge("web");
    fixture.apply(collect);
    assert!(fixture.state.job("default", "migrate").is_none());
}

#[test]
fn a_periodic_job_is_never_placed_itself() {
    for kind in [JobType::Batch, JobType::SystemBatch] {
        let mut fixture = cluster();
        let outcome =
            fixture.register_and_evaluate(Job { kind, periodic: Some(PeriodicConfig::default()), ..batch_job("cron") });
        assert!(outcome.plan.is_none() && outcome.created_evaluations.is_empty(), "{outcome:?}");
    }
}
