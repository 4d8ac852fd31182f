//! `depends_on`: holding back placements, unblocking them, and propagating failures.

use std::sync::Arc;

use nomadd_model::DependencyCondition::{self, Complete, Healthy, Running};
use nomadd_model::{
    ClientStatus, Dependency, DependencyState, Evaluation, EvaluationStatus, Job, JobStatus, JobType, PeriodicConfig,
    TaskGroup,
};
use nomadd_state::{Command, JobDelete, JobDeletion, JobKey, JobRegister, snapshot};

use crate::world::{World, job, versioned, with};

fn dependency_list(name: &str, condition: DependencyCondition) -> Vec<Dependency> {
    vec![Dependency { name: name.into(), condition }]
}

fn depending_on(job: Job, name: &str, condition: DependencyCondition) -> Job {
    with(job, |job| job.depends_on = dependency_list(name, condition))
}

fn batch(id: &str) -> Job {
    with(job(id, 1), |job| {
        job.kind = JobType::Batch;
        job.task_groups[0].reschedule_policy = None;
    })
}

/// The batch job `etl`, whose groups each wait for the one before.
fn pipeline(steps: &[&str]) -> Job {
    with(batch("etl"), |job| {
        let template = job.task_groups.remove(0);
        for (at, name) in steps.iter().enumerate() {
            let depends_on =
                at.checked_sub(1).map(|before| dependency_list(steps[before], Complete)).unwrap_or_default();
            job.task_groups.push(TaskGroup { name: (*name).into(), depends_on, ..template.clone() });
        }
    })
}

fn cluster() -> World {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world
}

/// Processes the evaluations that the state machine has unblocked, on a state restored from a snapshot as on a new
/// leader. Returns their number.
fn process_unblocked(world: &mut World) -> usize {
    let mut bytes = Vec::new();
    snapshot::write(&world.state, &mut bytes).unwrap();
    let restored = snapshot::read(bytes.as_slice()).unwrap();
    assert_eq!(restored, world.state);
    world.state = restored;
    let mut count = 0;
    loop {
        let due =
            |candidate: &&Arc<Evaluation>| candidate.status == EvaluationStatus::Pending && candidate.wait_until.0 == 0;
        let Some(evaluation) = world.state.evaluations().find(due).cloned() else { return count };
        world.process(&evaluation);
        assert_eq!(world.state.verify(), Vec::<String>::new());
        count += 1;
    }
}

fn set_first_status(world: &mut World, job: &str, status: ClientStatus) {
    world.set_client_status(world.live(job)[0].id, status);
}

fn status(world: &World, job: &str) -> JobStatus {
    world.state.job("default", job).unwrap().status
}

fn states(world: &World, job: &str) -> Vec<DependencyState> {
    let statuses = nomadd_scheduler::dependencies(&world.state, world.state.job("default", job).unwrap());
    statuses.iter().map(|status| status.state).collect()
}

#[test]
fn a_job_is_woken_exactly_when_its_condition_holds() {
    let mut world = cluster();
    let outcome = world.run(depending_on(job("web", 2), "db", Healthy));
    assert_eq!((outcome.evaluation.waiting_groups.len(), outcome.evaluation.queued_allocations["g"]), (1, 2));
    world.run(depending_on(with(job("agent", 1), |job| job.kind = JobType::System), "db", Running));
    let why = nomadd_scheduler::why(&world.state, world.state.job("default", "web").unwrap());
    assert_eq!(why[0].reasons, ["it waits for job \"db\" to be healthy: the job is not registered"]);

    world.run(versioned(job("db", 2), "a"));
    set_first_status(&mut world, "db", ClientStatus::Running);
    assert_eq!(process_unblocked(&mut world), 0);
    world.mark_all_running("db");
    assert_eq!((process_unblocked(&mut world), world.live("agent").len(), world.live("web").len()), (1, 2, 0));
    assert_eq!(status(&world, "web"), JobStatus::Pending);
    world.mark_all_healthy("db");
    assert_eq!((process_unblocked(&mut world), world.live("web").len()), (1, 2));
    assert!(world.state.evaluations().all(|evaluation| evaluation.status.is_terminal()));
}

#[test]
fn a_condition_that_comes_true_while_the_scheduler_works_is_not_missed() {
    let mut world = cluster();
    world.run(job("db", 1));
    world.register(depending_on(job("web", 1), "db", Running));
    let evaluation = world.evaluation("web", nomadd_model::Trigger::JobRegister);
    let outcome = world.dry_run(&evaluation);
    world.mark_all_running("db");
    world.apply_outcome(&outcome);
    assert_eq!((process_unblocked(&mut world), world.live("web").len()), (1, 1));
}

#[test]
fn running_allocations_are_neither_stopped_nor_updated_while_a_dependency_is_down() {
    let mut world = cluster();
    world.run(job("db", 1));
    world.mark_all_running("db");
    let web = |version| depending_on(versioned(job("web", 1), version), "db", Running);
    world.run(web("a"));
    world.mark_all_healthy("web");
    world.stop("db");
    world.evaluate("db");
    world.run(web("b"));
    world.evaluate("web");
    assert_eq!(world.live("web").iter().map(|alloc| alloc.job_version).collect::<Vec<_>>(), [0]);
    assert_eq!(world.state.waiting_evaluations("default", "web").count(), 1);

    world.run(job("db", 1));
    world.mark_all_running("db");
    process_unblocked(&mut world);
    assert_eq!(world.live("web").iter().map(|alloc| alloc.job_version).collect::<Vec<_>>(), [1]);
}

#[test]
fn a_pipeline_runs_step_by_step_and_is_not_dead_in_between() {
    let mut world = cluster();
    world.run(pipeline(&["a", "b", "c"]));
    for step in ["a", "b", "c"] {
        assert_eq!(world.names("etl"), [format!("etl.{step}[0]")]);
        set_first_status(&mut world, "etl", ClientStatus::Complete);
        assert_eq!(status(&world, "etl") == JobStatus::Dead, step == "c");
        process_unblocked(&mut world);
    }
    assert_eq!(world.allocations("etl").len(), 3);
}

#[test]
fn a_permanent_failure_fails_later_steps_and_batch_jobs_while_services_keep_waiting() {
    let mut world = cluster();
    world.run(pipeline(&["a", "b", "c"]));
    world.run(depending_on(batch("report"), "etl", Complete));
    world.run(depending_on(batch("mail"), "report", Complete));
    world.run(depending_on(job("web", 1), "etl", Complete));
    set_first_status(&mut world, "etl", ClientStatus::Failed);
    process_unblocked(&mut world);
    assert_eq!(states(&world, "etl"), [DependencyState::Failed; 2]);
    assert_eq!(["etl", "report", "mail"].map(|job| status(&world, job)), [JobStatus::Dead; 3]);
    assert_eq!((world.state.allocation_count(), status(&world, "web")), (1, JobStatus::Pending));
    world.evaluate("etl");
    let summary = world.state.job_summary("default", "etl").unwrap();
    assert!(summary.summary.values().all(|group| (group.failed, group.queued) == (1, 0)), "{summary:?}");

    world.run(pipeline(&["fixed"]));
    set_first_status(&mut world, "etl", ClientStatus::Complete);
    process_unblocked(&mut world);
    assert_eq!(world.live("web").len(), 1);
}

#[test]
fn a_step_that_will_be_rescheduled_has_not_failed() {
    let mut world = cluster();
    let policy = job("any", 1).task_groups.remove(0).reschedule_policy;
    world.run(with(pipeline(&["a", "b"]), |job| job.task_groups[0].reschedule_policy = policy));
    set_first_status(&mut world, "etl", ClientStatus::Failed);
    assert_eq!((process_unblocked(&mut world), states(&world, "etl")), (0, vec![DependencyState::Waiting]));
    world.advance_clock(60);
    world.evaluate("etl");
    set_first_status(&mut world, "etl", ClientStatus::Complete);
    process_unblocked(&mut world);
    assert_eq!(world.names("etl"), ["etl.b[0]"]);
}

#[test]
fn a_cycle_between_jobs_is_rejected_with_its_path() {
    let mut world = cluster();
    world.register(depending_on(job("a", 1), "b", Running));
    world.register(with(job("b", 1), |job| job.task_groups[0].depends_on = dependency_list("c", Running)));
    let register = Command::JobRegister(JobRegister {
        job: Arc::new(depending_on(job("c", 1), "a", Running)),
        ..JobRegister::default()
    });
    let refused = world.apply(register.clone()).refused().unwrap().to_string();
    assert!(refused.starts_with(r#"dependency cycle between jobs: "c" -> "a" -> "b" -> "c";"#), "{refused}");
    assert!(world.state.job("default", "c").is_none());
    world.stop("b");
    assert_eq!(world.apply(register).refused(), None);
}

#[test]
fn a_completed_job_is_not_collected_while_another_depends_on_it() {
    let mut world = cluster();
    world.run(batch("migrate"));
    world.run(depending_on(job("web", 1), "migrate", Complete));
    set_first_status(&mut world, "migrate", ClientStatus::Complete);
    process_unblocked(&mut world);
    let key = JobKey { namespace: "default".into(), id: "migrate".into() };
    let collect = Command::JobDelete(JobDelete { jobs: vec![JobDeletion { key, modify_index: 0 }] });
    world.apply(collect.clone());
    assert_eq!(states(&world, "web"), [DependencyState::Met]);
    world.purge("web");
    world.apply(collect);
    assert!(world.state.job("default", "migrate").is_none());
}

#[test]
fn a_periodic_job_is_never_placed_itself() {
    for kind in [JobType::Batch, JobType::SystemBatch] {
        let mut world = cluster();
        let outcome = world.run(Job { kind, periodic: Some(PeriodicConfig::default()), ..batch("cron") });
        assert!(outcome.plan.is_none() && outcome.created.is_empty(), "{outcome:?}");
    }
}
