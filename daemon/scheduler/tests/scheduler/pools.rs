//! Node pools: a job uses only its pool's nodes, and the pool's scheduler settings override the cluster's.

use std::collections::BTreeSet;

use nomadd_model::{Job, NodePool, NodePoolSchedulerConfiguration, SchedulerConfiguration};
use nomadd_state::{Command, NodePoolUpsert, SchedulerConfigurationSet};

use crate::fixture::{Fixture, constraint, job};

fn in_pool(mut job: Job, pool: &str) -> Job {
    job.node_pool = pool.into();
    job.task_groups[0].tasks[0].resources.memory_max_mb = 200;
    job
}

/// Three nodes in the pool "wide" and three in "default"; the cluster uses `binpack` and has no oversubscription.
fn two_pools(scheduler: Option<NodePoolSchedulerConfiguration>) -> Fixture {
    let mut fixture = Fixture::new();
    let config = SchedulerConfiguration { scheduler_algorithm: "binpack".into(), ..SchedulerConfiguration::default() };
    fixture.apply(Command::SchedulerConfigurationSet(SchedulerConfigurationSet { config, check_index: None }));
    let pool = NodePool { name: "wide".into(), scheduler_configuration: scheduler, ..NodePool::default() };
    fixture.apply(Command::NodePoolUpsert(NodePoolUpsert { pools: vec![pool] }));
    fixture.add_nodes(6, |index, node| node.node_pool = if index < 3 { "wide".into() } else { "default".into() });
    fixture
}

/// Runs three jobs of one allocation each. Returns the number of nodes used and the allocations' `memory_max_mb`.
fn place_three_jobs(fixture: &mut Fixture, pool: &str) -> (usize, i64) {
    let mut nodes = BTreeSet::new();
    let mut memory_max = 0;
    for name in ["a", "b", "c"] {
        fixture.register_and_evaluate(in_pool(job(name, 1), pool));
        for allocation in fixture.live_allocations(name) {
            nodes.insert(allocation.node_id);
            memory_max =
                allocation.allocated_resources.tasks.values().map(|task| task.memory.memory_max_mb).max().unwrap_or(0);
        }
    }
    (nodes.len(), memory_max)
}

#[test]
fn pool_settings_apply_only_to_its_jobs() {
    let pool_config = NodePoolSchedulerConfiguration {
        scheduler_algorithm: "spread".into(),
        memory_oversubscription_enabled: Some(true),
    };
    assert_eq!(place_three_jobs(&mut two_pools(Some(pool_config.clone())), "wide"), (3, 200));
    assert_eq!(place_three_jobs(&mut two_pools(Some(pool_config)), "default"), (1, 0));
    assert_eq!(place_three_jobs(&mut two_pools(None), "wide"), (1, 0), "a pool without settings uses the cluster's");
}

#[test]
fn job_uses_only_its_pool_and_pool_all_uses_any_node() {
    let mut fixture = two_pools(None);
    for (name, pool, expected) in [("few", "wide", Some("wide")), ("many", "all", None)] {
        let mut pool_job = in_pool(job(name, 6), pool);
        pool_job.constraints.push(constraint("", "distinct_hosts", ""));
        fixture.register_and_evaluate(pool_job);
        let live = fixture.live_allocations(name);
        assert_eq!(live.len(), if expected.is_some() { 3 } else { 6 });
        for allocation in live {
            let node = fixture.state.node(allocation.node_id).map(|node| node.node_pool.to_string());
            assert!(expected.is_none_or(|pool| node.as_deref() == Some(pool)), "{node:?}");
        }
    }
}
