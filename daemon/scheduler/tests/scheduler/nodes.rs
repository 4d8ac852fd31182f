//! System jobs on nodes that are down or temporarily lack an attribute, as when a VPN is down or an agent is starting.

use std::sync::Arc;

use nomadd_model::{DeploymentStatus, DesiredTransition, Job, JobType, Node, NodeId, NodeStatus, SecretId};
use nomadd_state::{Command, NodeRegister};

use crate::fixture::{Fixture, constraint, job, modified, with_version_marker};

const CNI_PLUGIN_ATTRIBUTE: &str = "plugins.cni.version.bridge";

/// Re-registers a node.
fn update_node(fixture: &mut Fixture, id: NodeId, change: impl FnOnce(&mut Node)) {
    let mut node = Node::clone(fixture.state.node(id).unwrap());
    change(&mut node);
    let (node, secret) = (Arc::new(node), SecretId([7; 16]));
    fixture.apply(Command::NodeRegister(NodeRegister { node, secret, evaluations: Vec::new() }));
}

/// Re-registers nodes, with or without the plugin.
fn register_nodes(fixture: &mut Fixture, nodes: &[NodeId], has_plugin: bool) {
    for id in nodes {
        update_node(fixture, *id, |node| match has_plugin {
            true => drop(node.attributes.insert(CNI_PLUGIN_ATTRIBUTE.into(), "1.1.1".into())),
            false => drop(node.attributes.remove(CNI_PLUGIN_ATTRIBUTE)),
        });
    }
}

/// A system job that needs the plugin and is updated on one node at a time.
fn proxy_job(value: &str) -> Job {
    modified(with_version_marker(job("proxy", 1), value), |job| {
        job.kind = JobType::System;
        job.task_groups[0].reschedule_policy = None;
        job.constraints.push(constraint(&format!("${{attr.{CNI_PLUGIN_ATTRIBUTE}}}"), "is_set", ""));
    })
}

/// Nodes on which version 0 is healthy.
fn healthy_cluster(count: usize) -> (Fixture, Vec<NodeId>) {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(count, |_, _| {});
    register_nodes(&mut fixture, &nodes, true);
    fixture.register_and_evaluate(proxy_job("0"));
    fixture.mark_all_healthy("proxy");
    fixture.evaluate("proxy");
    (fixture, nodes)
}

fn versions(fixture: &Fixture) -> Vec<u64> {
    let mut versions: Vec<u64> = fixture.live_allocations("proxy").iter().map(|alloc| alloc.job_version).collect();
    versions.sort_unstable();
    versions
}

#[test]
fn update_waits_for_nodes_that_are_infeasible_for_both_versions() {
    let (mut fixture, nodes) = healthy_cluster(2);
    register_nodes(&mut fixture, &nodes, false);
    let outcome = fixture.register_and_evaluate(proxy_job("1"));
    assert_eq!((versions(&fixture), outcome.evaluation.queued_allocations["g"]), (vec![0, 0], 2));
    assert!(fixture.evaluate("proxy").plan.is_none());
    let deployment = fixture.state.latest_deployment("default", "proxy").unwrap();
    assert_eq!(deployment.status, DeploymentStatus::Running, "the new version is on no node");
    register_nodes(&mut fixture, &nodes, true);
    fixture.evaluate("proxy");
    assert_eq!(versions(&fixture), [0, 1]);
    // A version that excludes the nodes stops its allocations there.
    fixture.register_and_evaluate(modified(proxy_job("2"), |job| {
        job.constraints.push(constraint("${attr.kernel.name}", "=", "plan9"))
    }));
    assert!(fixture.live_allocations("proxy").is_empty());
}

#[test]
fn nodes_that_recover_after_the_deployment_finished_are_all_updated() {
    let (mut fixture, nodes) = healthy_cluster(3);
    register_nodes(&mut fixture, &nodes[1..], false);
    fixture.register_and_evaluate(proxy_job("1"));
    let first = fixture.live_allocations("proxy").into_iter().find(|alloc| alloc.job_version == 1).unwrap();
    fixture.set_health(first.id, true);
    fixture.evaluate("proxy");
    let deployment = fixture.state.latest_deployment("default", "proxy").unwrap();
    assert_eq!((deployment.status, versions(&fixture)), (DeploymentStatus::Successful, vec![0, 0, 1]));
    register_nodes(&mut fixture, &nodes[1..], true);
    let blocked_id = fixture.evaluate("proxy").created_evaluations[0].id;
    assert_eq!(versions(&fixture), [0, 1, 1]);
    // The replaced allocation's exit unblocks the evaluation.
    let unblocked = fixture.state.evaluation(blocked_id).unwrap().clone();
    fixture.process(&unblocked);
    assert_eq!(versions(&fixture), [1, 1, 1]);
}

#[test]
fn update_stops_allocations_on_nodes_excluded_by_an_operator() {
    let (mut fixture, nodes) = healthy_cluster(2);
    register_nodes(&mut fixture, &nodes, false);
    fixture.register_and_evaluate(modified(proxy_job("1"), |job| {
        job.constraints.push(constraint("${attr.kernel.name}", "=", "plan9"))
    }));
    assert!(fixture.live_allocations("proxy").is_empty(), "excluded by a new constraint");

    let mut fixture = Fixture::new();
    let node = fixture.add_node(|node| drop(node.meta.insert("role".into(), "proxy".into())));
    let role = constraint("${meta.role}", "=", "proxy");
    let constrained = |value: &str| modified(proxy_job(value), |job| job.constraints = vec![role.clone()]);
    fixture.register_and_evaluate(constrained("0"));
    assert_eq!(versions(&fixture), [0]);
    update_node(&mut fixture, node, |node| drop(node.meta.insert("role".into(), "db".into())));
    fixture.register_and_evaluate(constrained("1"));
    assert!(fixture.live_allocations("proxy").is_empty(), "excluded by a change of the node's metadata");
}

#[test]
fn agent_restart_does_not_roll_out_a_failed_version() {
    let (mut fixture, nodes) = healthy_cluster(2);
    let deployment = fixture.register_and_evaluate(proxy_job("1")).plan.unwrap().deployment.unwrap().id;
    let failed = fixture.live_allocations("proxy").into_iter().find(|alloc| alloc.job_version == 1).unwrap();
    fixture.set_health(failed.id, false);
    fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
    let other = nodes.into_iter().find(|node| *node != failed.node_id).unwrap();
    for has_plugin in [false, true] {
        register_nodes(&mut fixture, &[other], has_plugin);
        fixture.evaluate("proxy");
        assert_eq!(versions(&fixture), [0, 1], "with the plugin: {has_plugin}");
    }
}

#[test]
fn system_allocation_links_to_its_predecessor_after_node_loss_or_migration() {
    let (mut fixture, nodes) = healthy_cluster(1);
    let first = fixture.live_allocations("proxy")[0].id;
    fixture.set_node_status(nodes[0], NodeStatus::Down);
    fixture.evaluate("proxy");
    fixture.set_node_status(nodes[0], NodeStatus::Ready);
    fixture.evaluate("proxy");
    let second = fixture.live_allocations("proxy")[0].clone();
    assert_eq!(second.previous_allocation, first);
    fixture
        .set_desired_transition(second.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    fixture.evaluate("proxy");
    assert_eq!(fixture.live_allocations("proxy")[0].previous_allocation, second.id);
}
