//! The access rules that routes declare, in the terms of Nomad's ACL policies. `authorize` enforces them.

use nomadd_acl::{AccessLevel, NamespaceCapability, OperatorCapability, PoolCapability};

/// Capabilities of which a caller needs one.
pub type AnyOfCapabilities = &'static [NamespaceCapability];

/// What a caller's token must grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing; a token is not even resolved.
    Public,
    /// No token, or a valid one. The handler omits each item that the caller may not see.
    FilteredPerItem,
    /// A management token.
    Management,
    /// A capability in the namespace that the query names.
    Namespace(AnyOfCapabilities),
    /// As `Namespace`; with `namespace=*` the handler lists the namespaces in which the caller has the capability.
    List(AnyOfCapabilities),
    /// As `List(read-job)`, and every workload identity.
    Services,
    /// A capability in any namespace. The handler checks the namespace in the body, with `Authorization::require`.
    NamespaceInBody(AnyOfCapabilities),
    /// A capability in the namespace of the object that the path names.
    NamespaceOfObject(ObjectKind, AnyOfCapabilities),
    /// `read-fs` for the allocation, or the identity of an allocation of the same job, which takes over its data.
    AllocationData,
    /// `alloc-exec` for the allocation. The handler checks it, since a browser sends its token after the upgrade.
    Exec,
    /// Some rule for variables. The handler checks each path.
    Variables,
    /// Some `kv` rule. The handler checks each key.
    Kv,
    /// Any capability in the namespace that the path names.
    NamespaceInPath,
    /// This level of the `node` rule.
    Node(AccessLevel),
    /// As `Node`, or the credential of the node that the path names.
    NodeOrSelf(AccessLevel),
    /// This capability on the node pool that the path names.
    NodePool(PoolCapability),
    /// This level of the `agent` rule.
    Agent(AccessLevel),
    /// This level of the `operator` rule.
    Operator(AccessLevel),
    /// This capability of the `operator` rule.
    OperatorCapability(OperatorCapability),
    /// This level of the `plugin` rule.
    Plugin(AccessLevel),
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
