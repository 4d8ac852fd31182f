//! Node pools: a job uses only its pool's nodes, and the pool's scheduler settings override the cluster's.

use std::collections::BTreeSet;

use nomadd_model::{Job, NodePool, NodePoolSchedulerConfiguration, SchedulerConfiguration};
use nomadd_state::{Command, NodePoolUpsert, SchedulerConfigurationSet};

use crate::world::{World, constraint, job};

fn in_pool(mut job: Job, pool: &str) -> Job {
    job.node_pool = pool.into();
    job.task_groups[0].tasks[0].resources.memory_max_mb = 200;
    job
}

/// Three nodes in the pool "wide" and three in "default"; the cluster packs and has no oversubscription.
fn two_pools(scheduler: Option<NodePoolSchedulerConfiguration>) -> World {
    let mut world = World::new();
    let config = SchedulerConfiguration { scheduler_algorithm: "binpack".into(), ..SchedulerConfiguration::default() };
    world.apply(Command::SchedulerConfigurationSet(SchedulerConfigurationSet { config, check_index: None }));
    let pool = NodePool { name: "wide".into(), scheduler_configuration: scheduler, ..NodePool::default() };
    world.apply(Command::NodePoolUpsert(NodePoolUpsert { pools: vec![pool] }));
    world.add_nodes(6, |index, node| node.node_pool = if index < 3 { "wide".into() } else { "default".into() });
    world
}

/// Runs three jobs of one allocation each. Returns the number of nodes used and the allocations' `memory_max_mb`.
fn placed(world: &mut World, pool: &str) -> (usize, i64) {
    let mut nodes = BTreeSet::new();
    let mut memory_max = 0;
    for name in ["a", "b", "c"] {
        world.run(in_pool(job(name, 1), pool));
        for allocation in world.live(name) {
            nodes.insert(allocation.node_id);
            memory_max =
                allocation.allocated_resources.tasks.values().map(|task| task.memory.memory_max_mb).max().unwrap_or(0);
        }
    }
    (nodes.len(), memory_max)
}

#[test]
fn the_settings_of_a_pool_count_for_its_jobs_and_for_no_other() {
    let pool_config = NodePoolSchedulerConfiguration {
        scheduler_algorithm: "spread".into(),
        memory_oversubscription_enabled: Some(true),
    };
    assert_eq!(placed(&mut two_pools(Some(pool_config.clone())), "wide"), (3, 200));
    assert_eq!(placed(&mut two_pools(Some(pool_config)), "default"), (1, 0));
    assert_eq!(placed(&mut two_pools(None), "wide"), (1, 0), "a pool without settings uses the cluster's");
}

#[test]
fn a_job_is_placed_on_nodes_of_its_pool_alone_and_in_all_on_any() {
    let mut world = two_pools(None);
    for (name, pool, expected) in [("few", "wide", Some("wide")), ("many", "all", None)] {
        let mut pool_job = in_pool(job(name, 6), pool);
        pool_job.constraints.push(constraint("", "distinct_hosts", ""));
        world.run(pool_job);
        let live = world.live(name);
        assert_eq!(live.len(), if expected.is_some() { 3 } else { 6 });
        for allocation in live {
            let node = world.state.node(allocation.node_id).map(|node| node.node_pool.to_string());
            assert!(expected.is_none_or(|pool| node.as_deref() == Some(pool)), "{node:?}");
        }
    }
}
