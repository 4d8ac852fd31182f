//! The route table. The first route that matches a path serves it.

use super::Access::{Agent, Management, Namespace, Node, NodePool, Operator, PerItem, Plugin, Public, Variable};
use super::Level::{Read, Write};
use super::{Route, Served};
use crate::resource::volumes::{csi, host as host_volumes, plugins};
use crate::resource::{
    agent, allocations, client, deployments, evaluations, events, exec, files, host, jobs, journal, keyring, logs,
    metrics, namespaces, node_pools, nodes, operator, scaling, search, services, site, status, system, unavailable,
    variables, volumes,
};

/// A row is `PATTERN: SERVED, READ RULE, WRITE RULE => |CAPTURES| HANDLER(ARGUMENTS);`. Each handler's future is boxed by
/// itself, so a request takes the memory of its own handler and not of the largest.
macro_rules! routes {
    ($($pattern:literal: $served:ident, $read:expr, $write:expr =>
        $(|$($capture:ident),+|)? $module:ident::$handler:ident($($argument:expr),*);)*) => {
        &[$(Route {
            pattern: $pattern,
            served: Served::$served,
            read: $read,
            write: $write,
            handler: |app, call, [$($($capture,)+)? ..]| Box::pin($module::$handler(app, call $(, $argument)*)),
        }),*]
    };
}

/// Every route of the API.
pub static ROUTES: &[Route] = routes! {
    "/": Locally, Public, Public => site::root();
    "/ui": Locally, Public, Public => site::ui();
    "/ui/": Locally, Public, Public => site::ui();
    "/.well-known/jwks.json": AnyServer, Public, Public => site::jwks();

    "/v1/jobs": State, Namespace("list-jobs"), Namespace("submit-job") => jobs::collection();
    "/v1/jobs/parse": Locally, Namespace("parse-job"), Namespace("parse-job") => jobs::parse();
    "/v1/jobs/statuses": Query, Namespace("read-job"), Namespace("read-job") => jobs::statuses();
    "/v1/validate/job": Query, Namespace("read-job"), Namespace("read-job") => jobs::validate();
    "/v1/job/*/versions/*/tag": State, Namespace("submit-job"), Namespace("submit-job") =>
        |id, tag| jobs::tag_version(id, tag);
    "/v1/job/*/periodic/force": State, Namespace("dispatch-job"), Namespace("dispatch-job") =>
        |id| jobs::periodic_force(id);
    "/v1/job/*/plan": State, Namespace("submit-job"), Namespace("submit-job") => |id| jobs::plan(id);
    "/v1/job/*/evaluate": State, Namespace("submit-job"), Namespace("submit-job") => |id| jobs::evaluate(id);
    "/v1/job/*/revert": State, Namespace("submit-job"), Namespace("submit-job") => |id| jobs::revert(id);
    "/v1/job/*/stable": State, Namespace("submit-job"), Namespace("submit-job") => |id| jobs::stable(id);
    "/v1/job/*/allocations": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::allocations(id);
    "/v1/job/*/evaluations": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::evaluations(id);
    "/v1/job/*/summary": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::summary(id);
    "/v1/job/*/versions": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::versions(id);
    "/v1/job/*/submission": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::submission(id);
    "/v1/job/*/deployments": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::deployments(id);
    "/v1/job/*/deployment": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::deployment(id);
    "/v1/job/*/actions": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::actions(id);
    "/v1/job/*/services": State, Namespace("read-job"), Namespace("read-job") => |id| services::of_job(id);
    "/v1/job/*/scale": State, Namespace("read-job-scaling"), Namespace("scale-job") => |id| jobs::scale(id);
    "/v1/job/*/dispatch": State, Namespace("dispatch-job"), Namespace("dispatch-job") => |id| jobs::dispatch(id);
    "/v1/job/*": State, Namespace("read-job"), Namespace("submit-job") => |id| jobs::one(id);
    "/v1/why/job/*": State, Namespace("read-job"), Namespace("read-job") => |id| jobs::why(id);

    "/v1/nodes": State, Node(Read), Node(Read) => nodes::list();
    "/v1/node/pools": State, PerItem, NodePool(Write) => node_pools::list();
    "/v1/node/pool/{}": State, NodePool(Read), NodePool(Write) => |name| node_pools::one(name);
    "/v1/node/pool/{}/nodes": State, NodePool(Read), NodePool(Read) => |name| node_pools::nodes(name);
    "/v1/node/pool/{}/jobs": State, NodePool(Read), NodePool(Read) => |name| node_pools::jobs(name);
    "/v1/node/{}": State, Node(Read), Node(Read) => |id| nodes::read(id);
    "/v1/node/{}/allocations": State, Node(Read), Node(Read) => |id| nodes::allocations(id);
    "/v1/node/{}/evaluate": State, Node(Write), Node(Write) => |id| nodes::evaluate(id);
    "/v1/node/{}/eligibility": State, Node(Write), Node(Write) => |id| nodes::eligibility(id);
    "/v1/node/{}/drain": State, Node(Write), Node(Write) => |id| nodes::drain(id);
    "/v1/node/{}/purge": State, Node(Write), Node(Write) => |id| nodes::purge(id);

    "/v1/allocations": State, Namespace("read-job"), Namespace("read-job") => allocations::list();
    "/v1/allocation/{}": State, Namespace("read-job"), Namespace("read-job") => |id| allocations::read(id);
    "/v1/allocation/{}/stop": State, Namespace("alloc-lifecycle"), Namespace("alloc-lifecycle") =>
        |id| allocations::stop(id);
    "/v1/allocation/{}/services": State, Namespace("read-job"), Namespace("read-job") =>
        |id| services::of_allocation(id);
    "/v1/allocation/{}/checks": Node, Namespace("read-job"), Namespace("read-job") =>
        |id| allocations::checks(id);

    "/v1/client/stats": Node, Node(Read), Node(Read) => client::host_stats();
    "/v1/client/journal": Node, Namespace("read-logs"), Namespace("read-logs") => journal::lines();
    "/v1/client/gc": Node, Node(Write), Node(Write) => client::collect_garbage();
    "/v1/client/metadata": Node, Node(Read), Node(Write) => client::metadata();
    "/v1/client/allocation/{}/stats": Node, Namespace("read-job"), Namespace("read-job") =>
        |id| client::allocation_stats(id);
    "/v1/client/allocation/{}/checks": Node, Namespace("read-job"), Namespace("read-job") =>
        |id| client::allocation_checks(id);
    "/v1/client/allocation/{}/restart": Node, Namespace("alloc-lifecycle"), Namespace("alloc-lifecycle") =>
        |id| client::restart(id);
    "/v1/client/allocation/{}/signal": Node, Namespace("alloc-lifecycle"), Namespace("alloc-lifecycle") =>
        |id| client::signal(id);
    "/v1/client/allocation/{}/gc": Node, Namespace("submit-job"), Namespace("submit-job") =>
        |id| client::collect_allocation(id);
    "/v1/client/allocation/{}/exec": Node, Namespace("alloc-exec"), Namespace("alloc-exec") => |id| exec::exec(id);
    "/v1/client/allocation/{}/snapshot": Node, Namespace("read-fs"), Namespace("read-fs") => |id| files::legacy(id);
    "/v1/client/allocation/{}/pause": Node, Management, Management => unavailable::pause();
    "/v1/client/fs/ls/{}": Node, Namespace("read-fs"), Namespace("read-fs") => |id| files::list(id);
    "/v1/client/fs/stat/{}": Node, Namespace("read-fs"), Namespace("read-fs") => |id| files::stat(id);
    "/v1/client/fs/cat/{}": Node, Namespace("read-fs"), Namespace("read-fs") => |id| files::cat(id);
    "/v1/client/fs/readat/{}": Node, Namespace("read-fs"), Namespace("read-fs") => |id| files::read_at(id);
    "/v1/client/fs/stream/{}": Node, Namespace("read-fs"), Namespace("read-fs") => |id| logs::stream(id);
    "/v1/client/fs/logs/{}": Node, Namespace("read-logs"), Namespace("read-logs") => |id| logs::logs(id);

    "/v1/evaluations": State, Namespace("read-job"), Management => evaluations::collection();
    "/v1/evaluations/count": State, Namespace("read-job"), Namespace("read-job") => evaluations::count();
    "/v1/evaluation/{}": State, Namespace("read-job"), Namespace("read-job") => |id| evaluations::read(id);
    "/v1/evaluation/{}/allocations": State, Namespace("read-job"), Namespace("read-job") =>
        |id| evaluations::allocations(id);

    "/v1/deployments": State, Namespace("read-job"), Namespace("read-job") => deployments::list();
    "/v1/deployment/allocations/{}": State, Namespace("read-job"), Namespace("read-job") =>
        |id| deployments::allocations(id);
    "/v1/deployment/fail/{}": State, Namespace("submit-job"), Namespace("submit-job") =>
        |id| deployments::change("fail", id);
    "/v1/deployment/pause/{}": State, Namespace("submit-job"), Namespace("submit-job") =>
        |id| deployments::change("pause", id);
    "/v1/deployment/promote/{}": State, Namespace("submit-job"), Namespace("submit-job") =>
        |id| deployments::change("promote", id);
    "/v1/deployment/unblock/{}": State, Namespace("submit-job"), Namespace("submit-job") =>
        |id| deployments::change("unblock", id);
    "/v1/deployment/allocation-health/{}": State, Namespace("submit-job"), Namespace("submit-job") =>
        |id| deployments::change("allocation-health", id);
    "/v1/deployment/{}": State, Namespace("read-job"), Namespace("read-job") => |id| deployments::read(id);

    "/v1/services": State, Namespace("read-job"), Namespace("read-job") => services::list();
    "/v1/service/{}": State, Namespace("read-job"), Namespace("read-job") => |name| services::read(name);
    "/v1/service/{}/*": State, Namespace("submit-job"), Namespace("submit-job") =>
        |name, id| services::delete(name, id);
    "/v1/vars": State, PerItem, PerItem => variables::list();
    "/v1/var/*": State, Variable(Read), Variable(Write) => |path| variables::one(path);

    "/v1/volumes": State, PerItem, Namespace("csi-write-volume") => volumes::collection();
    "/v1/volumes/external": Leader, Namespace("csi-list-volume"), Namespace("csi-list-volume") => csi::external();
    "/v1/volumes/snapshot": Leader, Namespace("csi-list-volume"), Namespace("csi-write-volume") => csi::snapshots();
    "/v1/volumes/claims": State, Namespace("host-volume-read"), Namespace("host-volume-read") => host_volumes::claims();
    "/v1/volumes/claim/{}": State, Namespace("host-volume-write"), Namespace("host-volume-write") =>
        |id| host_volumes::delete_claim(id);
    "/v1/volume/csi/*/create": State, Namespace("csi-write-volume"), Namespace("csi-write-volume") =>
        |id| csi::create(id);
    "/v1/volume/csi/*/delete": State, Namespace("csi-write-volume"), Namespace("csi-write-volume") =>
        |id| csi::delete(id);
    "/v1/volume/csi/*/detach": State, Namespace("csi-mount-volume"), Namespace("csi-mount-volume") =>
        |id| csi::detach(id);
    "/v1/volume/csi/*": State, Namespace("csi-read-volume"), Namespace("csi-write-volume") => |id| csi::one(id);
    "/v1/volume/host/create": State, Namespace("host-volume-create"), Namespace("host-volume-create") =>
        host_volumes::create();
    "/v1/volume/host/register": State, Namespace("host-volume-register"), Namespace("host-volume-register") =>
        host_volumes::register();
    "/v1/volume/host/{}/delete": State, Namespace("host-volume-delete"), Namespace("host-volume-delete") =>
        |id| host_volumes::delete(id);
    "/v1/volume/host/{}": State, Namespace("host-volume-read"), Namespace("host-volume-write") =>
        |id| host_volumes::one(id);
    "/v1/plugins": State, Plugin(Read), Plugin(Read) => plugins::list();
    "/v1/plugin/csi/*": State, Plugin(Read), Management => |id| plugins::one(id);

    "/v1/agent/self": Agent, Agent(Read), Agent(Read) => agent::describe();
    "/v1/agent/health": Agent, Public, Public => agent::health();
    "/v1/agent/members": ServerAgent, Node(Read), Node(Read) => agent::members();
    "/v1/agent/servers": Agent, Agent(Read), Agent(Write) => agent::servers();
    "/v1/agent/join": Agent, Agent(Write), Agent(Write) => agent::join();
    "/v1/agent/force-leave": Agent, Agent(Write), Agent(Write) => agent::force_leave();
    "/v1/agent/keyring/{}": Agent, Agent(Write), Agent(Write) => |name| agent::keyring(name);
    "/v1/agent/monitor": Agent, Agent(Read), Agent(Read) => agent::monitor();
    "/v1/agent/schedulers": Agent, Agent(Read), Agent(Write) => agent::schedulers();
    "/v1/agent/host": Agent, Agent(Read), Agent(Read) => host::host();
    "/v1/agent/tasks": Agent, Agent(Read), Agent(Read) => host::tasks();
    "/v1/agent/pprof/{}": Agent, Agent(Write), Agent(Write) => agent::debug_only();

    "/v1/status/leader": AnyServer, Public, Public => status::leader();
    "/v1/status/peers": AnyServer, Public, Public => status::peers();
    "/v1/regions": AnyServer, Public, Public => status::regions();
    "/v1/metrics": Agent, Public, Public => metrics::metrics();
    "/v1/search": Query, PerItem, PerItem => search::prefix();
    "/v1/search/fuzzy": Query, PerItem, PerItem => search::fuzzy();
    "/v1/system/gc": State, Management, Management => system::collect_garbage();
    "/v1/system/reconcile/summaries": State, Management, Management => system::reconcile_summaries();
    "/v1/namespaces": State, PerItem, PerItem => namespaces::list();
    "/v1/namespace": State, Management, Management => namespaces::one(None);
    "/v1/namespace/{}": State, PerItem, Management => |name| namespaces::one(Some(name));
    "/v1/event/stream": State, PerItem, PerItem => events::stream();
    "/v1/scaling/policies": State, Namespace("list-scaling-policies"), Namespace("list-scaling-policies") =>
        scaling::list();
    "/v1/scaling/policy/{}": State, Namespace("read-scaling-policy"), Namespace("read-scaling-policy") =>
        |id| scaling::read(id);

    "/v1/operator/scheduler/configuration": State, Operator(Read), Operator(Write) =>
        operator::scheduler_configuration();
    "/v1/operator/raft/configuration": State, Management, Management => operator::raft_configuration();
    "/v1/operator/raft/peer": State, Management, Management => operator::remove_peer();
    "/v1/operator/raft/transfer-leadership": State, Management, Management => operator::transfer_leadership();
    "/v1/operator/snapshot": LeaderUnlessStale, Management, Management => operator::snapshot();
    "/v1/operator/keyring/keys": State, Operator(Read), Operator(Read) => operator::keyring();
    "/v1/operator/keyring/rotate": State, Operator(Write), Operator(Write) => keyring::rotate();
    "/v1/operator/keyring/key/{}": State, Operator(Write), Operator(Write) => |id| keyring::delete(id);
    "/v1/operator/keyring/export": Leader, Management, Management => keyring::export();
    "/v1/operator/keyring/import": Leader, Management, Management => keyring::import();
    "/v1/operator/autopilot/configuration": State, Operator(Read), Operator(Write) =>
        operator::autopilot_configuration();
    "/v1/operator/autopilot/health": Leader, Operator(Read), Operator(Read) => operator::autopilot_health();
    "/v1/operator/rehearsal": State, Management, Management => unavailable::unless_rehearsing();
    "/v1/operator/license": State, Operator(Read), Operator(Read) => unavailable::license();

    "/v1/quotas": State, Management, Management => unavailable::enterprise();
    "/v1/quota": State, Management, Management => unavailable::enterprise();
    "/v1/quota/*": State, Management, Management => unavailable::enterprise();
    "/v1/quota-usage": State, Management, Management => unavailable::enterprise();
    "/v1/quota-usage/*": State, Management, Management => unavailable::enterprise();
    "/v1/sentinel": State, Management, Management => unavailable::enterprise();
    "/v1/sentinel/*": State, Management, Management => unavailable::enterprise();
    "/v1/recommendations": State, Management, Management => unavailable::enterprise();
    "/v1/recommendations/*": State, Management, Management => unavailable::enterprise();
    "/v1/operator/utilization": State, Management, Management => unavailable::enterprise();
    "/v1/acl": State, Management, Management => unavailable::not_yet();
    "/v1/acl/*": State, Management, Management => unavailable::not_yet();
    "/v1/operator/upgrade-check": State, Management, Management => unavailable::not_yet();
    "/v1/operator/upgrade-check/*": State, Management, Management => unavailable::not_yet();
    "/v1/client/identity": Node, Management, Management => unavailable::not_yet();
    "/v1/client/identity/*": Node, Management, Management => unavailable::not_yet();
    "/v1/agent/*": Agent, Management, Management => unavailable::unknown();
    "/v1/client/*": Node, Management, Management => unavailable::unknown();
};
