//! System jobs on nodes that are down or temporarily lack an attribute, as when a VPN is down or an agent is starting.

use std::sync::Arc;

use nomadd_model::{DeploymentStatus, DesiredTransition, Job, JobType, Node, NodeId, NodeStatus, SecretId};
use nomadd_state::{Command, NodeRegister};

use crate::world::{World, constraint, job, versioned, with};

const PLUGIN: &str = "plugins.cni.version.bridge";

/// Re-registers a node.
fn change(world: &mut World, id: NodeId, change: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(world.state.node(id).unwrap());
    change(&mut node);
    let (node, secret) = (Arc::new(node), SecretId([7; 16]));
    world.apply(Command::NodeRegister(NodeRegister { node, secret, evaluations: Vec::new() }));
}

/// Re-registers nodes, with or without the plugin.
fn register(world: &mut World, nodes: &[NodeId], has_plugin: bool) {
    for id in nodes {
        change(world, *id, |node| match has_plugin {
            true => drop(node.attributes.insert(PLUGIN.into(), "1.1.1".into())),
            false => drop(node.attributes.remove(PLUGIN)),
        });
    }
}

/// A system job that needs the plugin and is updated on one node at a time.
fn proxy(value: &str) -> Job {
    with(versioned(job("proxy", 1), value), |job| {
        job.kind = JobType::System;
        job.task_groups[0].reschedule_policy = None;
        job.constraints.push(constraint(&format!("${{attr.{PLUGIN}}}"), "is_set", ""));
    })
}

/// Nodes on which version 0 is healthy.
fn healthy_cluster(count: usize) -> (World, Vec<NodeId>) {
    let mut world = World::new();
    let nodes = world.add_nodes(count, |_, _| {});
    register(&mut world, &nodes, true);
    world.run(proxy("0"));
    world.mark_all_healthy("proxy");
    world.evaluate("proxy");
    (world, nodes)
}

fn versions(world: &World) -> Vec<u64> {
    let mut versions: Vec<u64> = world.live("proxy").iter().map(|alloc| alloc.job_version).collect();
    versions.sort_unstable();
    versions
}

#[test]
fn an_update_waits_for_nodes_that_lack_what_the_old_version_needs_too() {
    let (mut world, nodes) = healthy_cluster(2);
    register(&mut world, &nodes, false);
    let outcome = world.run(proxy("1"));
    assert_eq!((versions(&world), outcome.evaluation.queued_allocations["g"]), (vec![0, 0], 2));
    assert!(world.evaluate("proxy").plan.is_none());
    let deployment = world.state.latest_deployment("default", "proxy").unwrap();
    assert_eq!(deployment.status, DeploymentStatus::Running, "the new version is on no node");
    register(&mut world, &nodes, true);
    world.evaluate("proxy");
    assert_eq!(versions(&world), [0, 1]);
    // A version that excludes the nodes stops its allocations there.
    world.run(with(proxy("2"), |job| job.constraints.push(constraint("${attr.kernel.name}", "=", "plan9"))));
    assert!(world.live("proxy").is_empty());
}

#[test]
fn nodes_that_are_back_after_a_deployment_has_ended_are_all_updated() {
    let (mut world, nodes) = healthy_cluster(3);
    register(&mut world, &nodes[1..], false);
    world.run(proxy("1"));
    let first = world.live("proxy").into_iter().find(|alloc| alloc.job_version == 1).unwrap();
    world.set_health(first.id, true);
    world.evaluate("proxy");
    let deployment = world.state.latest_deployment("default", "proxy").unwrap();
    assert_eq!((deployment.status, versions(&world)), (DeploymentStatus::Successful, vec![0, 0, 1]));
    register(&mut world, &nodes[1..], true);
    let waiting = world.evaluate("proxy").created[0].id;
    assert_eq!(versions(&world), [0, 1, 1]);
    // The replaced allocation's exit unblocks the evaluation.
    let unblocked = world.state.evaluation(waiting).unwrap().clone();
    world.process(&unblocked);
    assert_eq!(versions(&world), [1, 1, 1]);
}

#[test]
fn an_update_leaves_nodes_that_operators_have_excluded_whatever_else_they_lack() {
    let (mut world, nodes) = healthy_cluster(2);
    register(&mut world, &nodes, false);
    world.run(with(proxy("1"), |job| job.constraints.push(constraint("${attr.kernel.name}", "=", "plan9"))));
    assert!(world.live("proxy").is_empty(), "excluded by a new constraint");

    let mut world = World::new();
    let node = world.add_node(|node| drop(node.meta.insert("role".into(), "proxy".into())));
    let role = constraint("${meta.role}", "=", "proxy");
    let limited = |value: &str| with(proxy(value), |job| job.constraints = vec![role.clone()]);
    world.run(limited("0"));
    assert_eq!(versions(&world), [0]);
    change(&mut world, node, |node| drop(node.meta.insert("role".into(), "db".into())));
    world.run(limited("1"));
    assert!(world.live("proxy").is_empty(), "excluded by a change of the node's metadata");
}

#[test]
fn an_agent_that_starts_makes_no_way_for_a_version_that_has_failed() {
    let (mut world, nodes) = healthy_cluster(2);
    let deployment = world.run(proxy("1")).plan.unwrap().deployment.unwrap().id;
    let failed = world.live("proxy").into_iter().find(|alloc| alloc.job_version == 1).unwrap();
    world.set_health(failed.id, false);
    world.end_deployment(deployment, DeploymentStatus::Failed);
    let other = nodes.into_iter().find(|node| *node != failed.node_id).unwrap();
    for has_plugin in [false, true] {
        register(&mut world, &[other], has_plugin);
        world.evaluate("proxy");
        assert_eq!(versions(&world), [0, 1], "with the plugin: {has_plugin}");
    }
}

#[test]
fn a_system_job_keeps_its_files_on_a_node_that_was_away_and_when_it_is_stopped_there() {
    let (mut world, nodes) = healthy_cluster(1);
    let first = world.live("proxy")[0].id;
    world.set_node_status(nodes[0], NodeStatus::Down);
    world.evaluate("proxy");
    world.set_node_status(nodes[0], NodeStatus::Ready);
    world.evaluate("proxy");
    let second = world.live("proxy")[0].clone();
    assert_eq!(second.previous_allocation, first);
    world.transition(second.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    world.evaluate("proxy");
    assert_eq!(world.live("proxy")[0].previous_allocation, second.id);
}
