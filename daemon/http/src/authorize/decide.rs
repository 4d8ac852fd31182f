//! Decides whether a caller satisfies an access rule, without I/O.

use std::fmt::Display;

use nomadd_acl::NamespaceCapability;
use nomadd_model::SharedStr;

use super::Authorization;
use crate::error::ApiError;
use crate::route::{Access, AnyOfCapabilities};

/// The object that a request refers to.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestedObject {
    /// The namespace of the query, or of the object in the path.
    pub namespace: SharedStr,
    /// The job of that object.
    pub job: SharedStr,
    /// The name or ID in the path.
    pub name: SharedStr,
}

/// Nomad's "Permission denied" error, followed by the missing permission.
pub(crate) fn denied(required: impl Display) -> ApiError {
    ApiError::forbidden(format!("Permission denied: this needs {required}"))
}

pub(super) fn describe_capabilities(capabilities: AnyOfCapabilities) -> String {
    let names: Vec<&str> = capabilities.iter().map(|capability| capability.as_str()).collect();
    format!("the capability {}", names.join(" or "))
}

pub(crate) fn check_access(
    rule: Access,
    requested_object: &RequestedObject,
    caller: &Authorization,
) -> Result<(), ApiError> {
    let (acl, RequestedObject { namespace, job, name }) = (&*caller.acl, requested_object);
    let require_that =
        |allowed: bool, required: std::fmt::Arguments<'_>| if allowed { Ok(()) } else { Err(denied(required)) };
    let require_level =
        |allowed, block: &str, level| require_that(allowed, format_args!("{block} {{ policy = \"{level}\" }}"));
    let require_in_any_namespace = |capabilities: AnyOfCapabilities| {
        let allowed = capabilities.iter().any(|capability| acl.allows_in_any_namespace(*capability));
        require_that(allowed, format_args!("{}", describe_capabilities(capabilities)))
    };
    match rule {
        _ if acl.is_management() => Ok(()),
        Access::Public | Access::FilteredPerItem => Ok(()),
        Access::Management => Err(denied("a management token")),
        Access::List(capabilities) if *namespace == "*" => require_in_any_namespace(capabilities),
        Access::NamespaceInBody(capabilities) => require_in_any_namespace(capabilities),
        Access::Namespace(capabilities) | Access::List(capabilities) | Access::NamespaceOfObject(_, capabilities) => {
            caller.require(namespace, capabilities)
        }
        Access::Services if acl.workload().is_some() => Ok(()),
        Access::Services => check_access(Access::List(&[NamespaceCapability::ReadJob]), requested_object, caller),
        Access::AllocationData
            if acl.workload().is_some_and(|workload_identity| is_same_job(workload_identity, namespace, job)) =>
        {
            Ok(())
        }
        Access::AllocationData => caller.require(namespace, &[NamespaceCapability::ReadFs]),
        Access::Exec => caller.require(namespace, &[NamespaceCapability::AllocExec]),
        Access::Variables => require_that(acl.allows_any_variable("*"), format_args!("a variables rule")),
        Access::Kv => require_that(acl.allows_any_kv(), format_args!("a kv rule")),
        Access::NamespaceInPath => {
            require_that(acl.is_namespace_visible(name), format_args!("some capability in namespace {name:?}"))
        }
        Access::NodeOrSelf(_) if caller.grant.node.is_some_and(|node| name.parse() == Ok(node)) => Ok(()),
        Access::Node(required) | Access::NodeOrSelf(required) => {
            require_level(acl.allows_node(required), "node", required)
        }
        Access::Agent(required) => require_level(acl.allows_agent(required), "agent", required),
        Access::Operator(required) => require_level(acl.allows_operator(required), "operator", required),
        Access::Plugin(required) => require_level(acl.allows_plugin(required), "plugin", required),
        Access::NodePool(required) => require_that(
            acl.allows_node_pool(name, required),
            format_args!("the capability {required} on node pool {name:?}"),
        ),
        Access::OperatorCapability(required) => {
            require_that(acl.allows_operator_capability(required), format_args!("the operator capability {required}"))
        }
    }
}

/// Whether a job is the workload's own. The identity of a periodic or dispatched job names the parent.
fn is_same_job(workload: &nomadd_model::Workload, namespace: &str, job: &str) -> bool {
    let is_child = |rest: &str| rest.starts_with("/periodic-") || rest.starts_with("/dispatch-");
    workload.namespace == namespace
        && job.strip_prefix(&*workload.job_id).is_some_and(|rest| rest.is_empty() || is_child(rest))
}
