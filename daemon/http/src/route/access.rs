//! The access rules that routes declare, in the terms of Nomad's ACL policies. `authorize` enforces them.

use nomadd_acl::{Capability, Level, OperatorCapability, PoolCapability};

/// Capabilities of which a caller needs one.
pub type AnyOfCapabilities = &'static [Capability];

/// What a caller's token must grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing; a token is not even resolved.
    Public,
    /// No token, or a valid one. The handler omits each item that the caller may not see.
    PerItem,
    /// A management token.
    Management,
    /// A capability in the namespace that the query names.
    Namespace(AnyOfCapabilities),
    /// As `Namespace`; with `namespace=*` the handler lists the namespaces in which the caller has the capability.
    List(AnyOfCapabilities),
    /// As `List(read-job)`, and every workload identity.
    Services,
    /// A capability in any namespace. The handler checks the namespace in the body, with `Authorization::require`.
    InBody(AnyOfCapabilities),
    /// A capability in the namespace of the object that the path names.
    OnObject(ObjectKind, AnyOfCapabilities),
    /// `read-fs` for the allocation, or the identity of an allocation of the same job, which takes over its data.
    AllocationData,
    /// `alloc-exec` for the allocation. The handler checks it, since a browser sends its token after the upgrade.
    Exec,
    /// Some rule for variables. The handler checks each path.
    Variables,
    /// Some `kv` rule. The handler checks each key.
    Kv,
    /// Any capability in the namespace that the path names.
    NamedNamespace,
    /// This level of the `node` rule.
    Node(Level),
    /// As `Node`, or the credential of the node that the path names.
    NodeOrSelf(Level),
    /// This capability on the node pool that the path names.
    NodePool(PoolCapability),
    /// This level of the `agent` rule.
    Agent(Level),
    /// This level of the `operator` rule.
    Operator(Level),
    /// This capability of the `operator` rule.
    OperatorAllows(OperatorCapability),
    /// This level of the `plugin` rule.
    Plugin(Level),
}

/// A kind of object that has a namespace and is named by its ID alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    /// An allocation.
    Allocation,
    /// An evaluation.
    Evaluation,
    /// A deployment.
    Deployment,
}
