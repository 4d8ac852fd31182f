//! The route table. The first route that matches a path serves it.
//!
//! Each route names the agent that serves it ([`ServedBy`]) and its access rules ([`Access`]). The less obvious ones:
//!
//! - `State`: reads go to any server that has caught up with the leader, writes to the leader.
//! - `ReadOnlyQuery`: like a read of `State`, for every method.
//! - `Local`: the agent that received the request.
//! - `Agent`: like `Local`, unless the query's `node_id` or `server_id` names another agent.
//! - `ServerAgent`: like `Agent`, but a client-only agent forwards to a server.
//! - `FilteredPerItem`: the handler omits each item that the caller may not see.
//! - `NamespaceInBody`: the handler checks the capability in the namespace that the body or the object names.
//! - `NamespaceOfObject`: the capability in the namespace of the object that the path names.
//! - `NamespaceInPath`: any capability in the namespace that the path names.
//! - `AllocationData`: `read-fs`, or the identity of an allocation of the same job.

use nomadd_acl::AccessLevel::{self, Read, Write};
use nomadd_acl::NamespaceCapability::*;
use nomadd_acl::OperatorCapability::{KeyringDelete, KeyringRead, KeyringRotate, LicenseRead, SnapshotSave};
use nomadd_acl::PoolCapability as Pool;

use super::Access::*;
use super::ObjectKind::{Allocation, Deployment, Evaluation};
use super::{Access, AnyOfCapabilities, Route, ServedBy};
use crate::resource::acl::{auth, policies, roles, tokens};
use crate::resource::volumes::{csi, host as host_volumes, plugins};
use crate::resource::{
    agent, allocations, client, deployments, evaluations, events, exec, files, host, jobs, journal, keyring, kv, logs,
    metrics, namespaces, node_pools, nodes, operator, scaling, search, services, site, status, system, unimplemented,
    variables, volumes,
};

/// A row is `PATTERN: SERVED BY, READ RULE[, WRITE RULE[, DELETE RULE]] => |CAPTURES| HANDLER(ARGUMENTS);`, where an
/// omitted rule is the same as the one before it. Each handler's future is boxed separately, so a request takes the
/// memory of its own handler and not of the largest.
macro_rules! routes {
    ($($pattern:literal: $served:ident, $($rule:expr),+ =>
        $(|$($capture:ident),+|)? $module:ident::$handler:ident($($argument:expr),*);)*) => {
        &[$(Route {
            pattern: $pattern,
            served_by: ServedBy::$served,
            read: nth_or_last(&[$($rule),+], 0),
            write: nth_or_last(&[$($rule),+], 1),
            delete: nth_or_last(&[$($rule),+], 2),
            handler: |app, req, [$($($capture,)+)? ..]| Box::pin($module::$handler(app, req $(, $argument)*)),
        }),*]
    };
}

const fn nth_or_last(rules: &[Access], index: usize) -> Access {
    rules[if index < rules.len() { index } else { rules.len() - 1 }]
}

/// For either type of volume; the handler narrows it to the type that is listed.
const LIST_VOLUMES: AnyOfCapabilities = &[CsiListVolume, CsiReadVolume, CsiMountVolume, ListJobs, HostVolumeRead];

/// Every route of the API.
pub static ROUTES: &[Route] = routes! {
    "/": Local, Public => site::root();
    "/ui": Local, Public => site::root();
    "/ui/*": Local, Public => |path| site::ui(path);
    "/.well-known/jwks.json": AnyServer, Public => site::jwks();
    "/.well-known/openid-configuration": AnyServer, Public => site::openid_configuration();

    "/v1/acl/bootstrap": State, Public => tokens::bootstrap();
    "/v1/acl/policies": State, FilteredPerItem => policies::list();
    "/v1/acl/policy/self": State, FilteredPerItem => policies::read_self();
    "/v1/acl/policy/{}": State, FilteredPerItem, Management => |name| policies::handle(name);
    "/v1/acl/roles": State, FilteredPerItem => roles::list();
    "/v1/acl/role": State, Management => roles::handle(None);
    "/v1/acl/role/name/{}": State, FilteredPerItem => |name| roles::by_name(name);
    "/v1/acl/role/{}": State, FilteredPerItem, Management => |id| roles::handle(Some(id));
    "/v1/acl/tokens": State, Management => tokens::list();
    "/v1/acl/token": State, Management => tokens::handle(None);
    "/v1/acl/token/self": State, FilteredPerItem, Management => tokens::read_self();
    "/v1/acl/token/self/capabilities": State, FilteredPerItem => tokens::capabilities();
    "/v1/acl/token/onetime": State, FilteredPerItem => tokens::create_one_time();
    "/v1/acl/token/onetime/exchange": State, Public => tokens::exchange_one_time();
    "/v1/acl/token/{}": State, FilteredPerItem, Management => |id| tokens::handle(Some(id));
    "/v1/acl/auth-methods": State, Public => auth::list_methods();
    "/v1/acl/auth-method": State, Management => auth::handle_method(None);
    "/v1/acl/auth-method/{}": State, Management => |name| auth::handle_method(Some(name));
    "/v1/acl/binding-rules": State, Management => auth::list_rules();
    "/v1/acl/binding-rule": State, Management => auth::handle_rule(None);
    "/v1/acl/binding-rule/{}": State, Management => |id| auth::handle_rule(Some(id));
    "/v1/acl/login": State, Public => auth::login();
    "/v1/acl/oidc/auth-url": State, Public => auth::oidc_url();
    "/v1/acl/oidc/complete-auth": State, Public => auth::oidc_complete();

    "/v1/jobs": State, List(&[ListJobs]), NamespaceInBody(&[RegisterJob]) => jobs::list_or_register();
    "/v1/jobs/parse": Local, Namespace(&[ParseJob]) => jobs::parse();
    "/v1/jobs/statuses": ReadOnlyQuery, List(&[ReadJob]) => jobs::statuses();
    "/v1/validate/job": ReadOnlyQuery, NamespaceInBody(&[ReadJob]) => jobs::validate();
    "/v1/job/*/versions/*/tag": State, Namespace(&[TagJobVersion]) => |id, tag| jobs::tag_version(id, tag);
    "/v1/job/*/periodic/force": State, Namespace(&[DispatchJob, ForcePeriodicJob]) => |id| jobs::periodic_force(id);
    "/v1/job/*/plan": State, NamespaceInBody(&[PlanJob]) => |id| jobs::plan(id);
    "/v1/job/*/evaluate": State, Namespace(&[EvaluateJob]) => |id| jobs::evaluate(id);
    "/v1/job/*/revert": State, NamespaceInBody(&[RevertJob]) => |id| jobs::revert(id);
    "/v1/job/*/stable": State, NamespaceInBody(&[StableJob]) => |id| jobs::set_stable(id);
    "/v1/job/*/allocations": State, Namespace(&[ReadJob]) => |id| jobs::allocations(id);
    "/v1/job/*/evaluations": State, Namespace(&[ReadJob]) => |id| jobs::evaluations(id);
    "/v1/job/*/summary": State, Namespace(&[ReadJob]) => |id| jobs::summary(id);
    "/v1/job/*/versions": State, Namespace(&[ReadJob]) => |id| jobs::versions(id);
    "/v1/job/*/submission": State, Namespace(&[ReadJob]) => |id| jobs::submission(id);
    "/v1/job/*/deployments": State, Namespace(&[ReadJob]) => |id| jobs::deployments(id);
    "/v1/job/*/deployment": State, Namespace(&[ReadJob]) => |id| jobs::deployment(id);
    "/v1/job/*/actions": State, Namespace(&[ReadJob]) => |id| jobs::actions(id);
    "/v1/job/*/action": Node, Exec => |id| exec::action(id);
    "/v1/job/*/dependencies": State, Namespace(&[ReadJob]) => |id| jobs::dependencies(id);
    "/v1/job/*/services": State, Namespace(&[ReadJob]) => |id| services::list_for_job(id);
    "/v1/job/*/scale": State, Namespace(&[ReadJobScaling, ReadJob]), Namespace(&[ScaleJob]) => |id| jobs::scale(id);
    "/v1/job/*/dispatch/payload": State, Namespace(&[DispatchJob]) => |id| jobs::dispatch_payload(id);
    "/v1/job/*/dispatch": State, Namespace(&[DispatchJob]) => |id| jobs::dispatch(id);
    "/v1/job/*": State, Namespace(&[ReadJob]), NamespaceInBody(&[RegisterJob]), Namespace(&[DeregisterJob]) =>
        |id| jobs::read_register_or_stop(id);
    "/v1/why/job/*": State, Namespace(&[ReadJob]) => |id| jobs::explain(id);

    "/v1/nodes": State, Node(Read) => nodes::list();
    "/v1/node/pools": State, FilteredPerItem => node_pools::list();
    "/v1/node/pool/{}": State, NodePool(Pool::Read), NodePool(Pool::Write), NodePool(Pool::Delete) =>
        |name| node_pools::handle(name);
    "/v1/node/pool/{}/nodes": State, NodePool(Pool::Read) => |name| node_pools::nodes(name);
    "/v1/node/pool/{}/jobs": State, NodePool(Pool::Read) => |name| node_pools::jobs(name);
    "/v1/node/{}": State, NodeOrSelf(Read) => |id| nodes::read(id);
    "/v1/node/{}/allocations": State, NodeOrSelf(Read) => |id| nodes::allocations(id);
    "/v1/node/{}/evaluate": State, Node(Write) => |id| nodes::evaluate(id);
    "/v1/node/{}/eligibility": State, NodeOrSelf(Write) => |id| nodes::eligibility(id);
    "/v1/node/{}/drain": State, NodeOrSelf(Write) => |id| nodes::drain(id);
    "/v1/node/{}/purge": State, Node(Write) => |id| nodes::purge(id);

    "/v1/allocations": State, List(&[ReadJob]) => allocations::list();
    "/v1/allocation/{}": State, NamespaceOfObject(Allocation, &[ReadJob]) => |id| allocations::read(id);
    "/v1/allocation/{}/stop": State, NamespaceOfObject(Allocation, &[AllocLifecycle]) => |id| allocations::stop(id);
    "/v1/allocation/{}/services": State, NamespaceOfObject(Allocation, &[ReadJob]) => |id| services::list_for_allocation(id);
    "/v1/allocation/{}/checks": Node, NamespaceOfObject(Allocation, &[ReadJob]) => |id| allocations::checks(id);

    "/v1/client/stats": Node, Node(Read) => client::host_stats();
    "/v1/client/journal": Node, Namespace(&[ReadLogs, ReadFs]) => journal::lines();
    "/v1/client/gc": Node, Node(Write) => client::collect_garbage();
    "/v1/client/metadata": Node, Node(Read), Node(Write) => client::metadata();
    "/v1/client/allocation/{}/stats": Node, NamespaceOfObject(Allocation, &[ReadJob]) => |id| client::allocation_stats(id);
    "/v1/client/allocation/{}/checks": Node, NamespaceOfObject(Allocation, &[ReadJob]) => |id| client::allocation_checks(id);
    "/v1/client/allocation/{}/restart": Node, NamespaceOfObject(Allocation, &[AllocLifecycle]) => |id| client::restart(id);
    "/v1/client/allocation/{}/signal": Node, NamespaceOfObject(Allocation, &[AllocLifecycle]) => |id| client::signal(id);
    "/v1/client/allocation/{}/gc": Node, NamespaceOfObject(Allocation, &[GcAllocation]) => |id| client::collect_allocation(id);
    "/v1/client/allocation/{}/exec": Node, Exec => |id| exec::exec(id);
    "/v1/client/allocation/{}/snapshot": Node, AllocationData => |id| files::snapshot(id);
    "/v1/client/allocation/{}/pause": Node, Management => unimplemented::pause();
    "/v1/client/fs/ls/{}": Node, NamespaceOfObject(Allocation, &[ReadFs]) => |id| files::list(id);
    "/v1/client/fs/stat/{}": Node, NamespaceOfObject(Allocation, &[ReadFs]) => |id| files::stat(id);
    "/v1/client/fs/cat/{}": Node, NamespaceOfObject(Allocation, &[ReadFs]) => |id| files::cat(id);
    "/v1/client/fs/readat/{}": Node, NamespaceOfObject(Allocation, &[ReadFs]) => |id| files::read_at(id);
    "/v1/client/fs/stream/{}": Node, NamespaceOfObject(Allocation, &[ReadFs]) => |id| logs::stream(id);
    "/v1/client/fs/logs/{}": Node, NamespaceOfObject(Allocation, &[ReadLogs, ReadFs]) => |id| logs::logs(id);

    "/v1/evaluations": State, List(&[ReadJob]), Management => evaluations::list_or_delete();
    "/v1/evaluations/count": State, List(&[ReadJob]) => evaluations::count();
    "/v1/evaluation/{}": State, NamespaceOfObject(Evaluation, &[ReadJob]) => |id| evaluations::read(id);
    "/v1/evaluation/{}/allocations": State, NamespaceOfObject(Evaluation, &[ReadJob]) => |id| evaluations::allocations(id);

    "/v1/deployments": State, List(&[ReadJob]) => deployments::list();
    "/v1/deployment/allocations/{}": State, NamespaceOfObject(Deployment, &[ReadJob]) => |id| deployments::allocations(id);
    "/v1/deployment/fail/{}": State, NamespaceOfObject(Deployment, &[FailDeployment]) => |id| deployments::apply_action("fail", id);
    "/v1/deployment/pause/{}": State, NamespaceOfObject(Deployment, &[PauseDeployment]) => |id| deployments::apply_action("pause", id);
    "/v1/deployment/promote/{}": State, NamespaceOfObject(Deployment, &[PromoteDeployment]) => |id| deployments::apply_action("promote", id);
    "/v1/deployment/unblock/{}": State, NamespaceOfObject(Deployment, &[UnblockDeployment]) => |id| deployments::apply_action("unblock", id);
    "/v1/deployment/allocation-health/{}": State, NamespaceOfObject(Deployment, &[SetAllocHealthDeployment]) =>
        |id| deployments::apply_action("allocation-health", id);
    "/v1/deployment/{}": State, NamespaceOfObject(Deployment, &[ReadJob]) => |id| deployments::read(id);

    "/v1/services": State, Services => services::list();
    "/v1/service/{}": State, Services => |name| services::read(name);
    "/v1/service/{}/*": State, Namespace(&[DeleteServiceRegistration]) => |name, id| services::delete(name, id);
    "/v1/vars": State, FilteredPerItem => variables::list();
    "/v1/var/*": State, Variables => |path| variables::handle(path);
    "/v1/kv": State, Kv => kv::handle("");
    "/v1/kv/*": State, Kv => |key| kv::handle(key);

    "/v1/volumes": State, List(LIST_VOLUMES), NamespaceInBody(&[CsiWriteVolume]) => volumes::list_or_register();
    "/v1/volumes/external": Leader, Namespace(&[CsiListVolume, CsiReadVolume]) => csi::list_external();
    "/v1/volumes/snapshot": Leader, Namespace(&[CsiListVolume, CsiReadVolume]), Namespace(&[CsiWriteVolume]) =>
        csi::snapshots();
    "/v1/volumes/claims": State, List(&[HostVolumeRead]) => host_volumes::claims();
    "/v1/volumes/claim/{}": State, Namespace(&[HostVolumeWrite]) => |id| host_volumes::delete_claim(id);
    "/v1/volume/csi/*/create": State, NamespaceInBody(&[CsiWriteVolume]) => |id| csi::create(id);
    "/v1/volume/csi/*/delete": State, Namespace(&[CsiWriteVolume]) => |id| csi::delete(id);
    "/v1/volume/csi/*/detach": State, Namespace(&[CsiMountVolume]) => |id| csi::detach(id);
    "/v1/volume/csi/*": State, Namespace(&[CsiReadVolume, CsiMountVolume, ReadJob]), NamespaceInBody(&[CsiWriteVolume]), Namespace(&[CsiWriteVolume]) =>
        |id| csi::handle(id);
    "/v1/volume/host/create": State, NamespaceInBody(&[HostVolumeCreate]) => host_volumes::create();
    "/v1/volume/host/register": State, NamespaceInBody(&[HostVolumeRegister]) => host_volumes::register();
    "/v1/volume/host/{}/delete": State, Namespace(&[HostVolumeDelete]) => |id| host_volumes::delete(id);
    "/v1/volume/host/{}": State, Namespace(&[HostVolumeRead]), NamespaceInBody(&[HostVolumeRegister]), Namespace(&[HostVolumeDelete]) =>
        |id| host_volumes::handle(id);
    "/v1/plugins": State, Plugin(AccessLevel::List) => plugins::list();
    "/v1/plugin/csi/*": State, Plugin(Read), Management => |id| plugins::handle(id);

    "/v1/agent/self": Agent, Agent(Read) => agent::read_self();
    "/v1/agent/health": Agent, Public => agent::health();
    "/v1/agent/members": ServerAgent, Node(Read) => agent::members();
    "/v1/agent/hosts": Agent, Node(Read) => agent::hosts();
    "/v1/agent/servers": Agent, Agent(Read), Agent(Write) => agent::servers();
    "/v1/agent/join": Agent, Agent(Write) => agent::join();
    "/v1/agent/force-leave": Agent, Agent(Write) => agent::force_leave();
    "/v1/agent/keyring/{}": Agent, Agent(Write) => |name| agent::keyring(name);
    "/v1/agent/monitor": Agent, Agent(Read) => agent::monitor();
    "/v1/agent/schedulers": Agent, Agent(Read), Agent(Write) => agent::schedulers();
    "/v1/agent/schedulers/config": Agent, Agent(Read), Agent(Write) => agent::scheduler_workers();
    "/v1/agent/host": Agent, Agent(Read) => host::host();
    "/v1/agent/tasks": Agent, Agent(Read) => host::tasks();
    "/v1/agent/pprof/{}": Agent, Agent(Write) => agent::pprof();

    "/v1/status/leader": AnyServer, Public => status::leader();
    "/v1/status/peers": AnyServer, Public => status::peers();
    "/v1/regions": AnyServer, Public => status::regions();
    "/v1/metrics": Agent, Public => metrics::metrics();
    "/v1/search": ReadOnlyQuery, FilteredPerItem => search::prefix();
    "/v1/search/fuzzy": ReadOnlyQuery, FilteredPerItem => search::fuzzy();
    "/v1/system/gc": State, Management => system::collect_garbage();
    "/v1/system/reconcile/summaries": State, Management => system::reconcile_summaries();
    "/v1/namespaces": State, FilteredPerItem, Management => namespaces::list();
    "/v1/namespace": State, Management => namespaces::handle(None);
    "/v1/namespace/{}": State, NamespaceInPath, Management => |name| namespaces::handle(Some(name));
    "/v1/event/stream": State, FilteredPerItem => events::stream();
    "/v1/scaling/policies": State, List(&[ListScalingPolicies, ReadJob]) => scaling::list();
    "/v1/scaling/policy/{}": State, NamespaceInBody(&[ReadScalingPolicy, ReadJob]) => |id| scaling::read(id);

    "/v1/operator/scheduler/configuration": State, Operator(Read), Operator(Write) =>
        operator::scheduler_configuration();
    "/v1/operator/raft/configuration": State, Management => operator::raft_configuration();
    "/v1/operator/raft/peer": State, Management => operator::remove_peer();
    "/v1/operator/raft/transfer-leadership": State, Management => operator::transfer_leadership();
    "/v1/operator/snapshot": LeaderUnlessStale, OperatorCapability(SnapshotSave), Management => operator::snapshot();
    "/v1/operator/keyring/keys": State, OperatorCapability(KeyringRead) => operator::keyring();
    "/v1/operator/keyring/rotate": State, OperatorCapability(KeyringRotate) => keyring::rotate();
    "/v1/operator/keyring/key/{}": State, OperatorCapability(KeyringDelete) => |id| keyring::delete(id);
    "/v1/operator/keyring/export": Leader, Management => keyring::export();
    "/v1/operator/keyring/import": Leader, Management => keyring::import();
    "/v1/operator/autopilot/configuration": State, Operator(Read), Operator(Write) =>
        operator::autopilot_configuration();
    "/v1/operator/autopilot/health": Leader, Operator(Read) => operator::autopilot_health();
    "/v1/operator/rehearsal": State, Management => unimplemented::rehearsal_or_not_found();
    "/v1/operator/license": State, OperatorCapability(LicenseRead) => unimplemented::license();

    "/v1/quotas": State, Management => unimplemented::enterprise();
    "/v1/quota": State, Management => unimplemented::enterprise();
    "/v1/quota/*": State, Management => unimplemented::enterprise();
    "/v1/quota-usage": State, Management => unimplemented::enterprise();
    "/v1/quota-usage/*": State, Management => unimplemented::enterprise();
    "/v1/sentinel": State, Management => unimplemented::enterprise();
    "/v1/sentinel/*": State, Management => unimplemented::enterprise();
    "/v1/recommendations": State, Management => unimplemented::enterprise();
    "/v1/recommendations/*": State, Management => unimplemented::enterprise();
    "/v1/operator/utilization": State, Management => unimplemented::enterprise();
    "/v1/acl": State, Management => unimplemented::not_implemented();
    "/v1/acl/*": State, Management => unimplemented::not_implemented();
    "/v1/operator/upgrade-check": State, Management => unimplemented::not_implemented();
    "/v1/operator/upgrade-check/*": State, Management => unimplemented::not_implemented();
    "/v1/client/identity": Node, Management => unimplemented::not_implemented();
    "/v1/client/identity/*": Node, Management => unimplemented::not_implemented();
    "/v1/agent/*": Agent, Management => unimplemented::unknown();
    "/v1/client/*": Node, Management => unimplemented::unknown();
};
