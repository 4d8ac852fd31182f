//! The access rules that routes declare, in the terms of Nomad's ACL policies.
//!
//! This release has no ACLs, so no rule is enforced: every caller has management access.

/// What a caller's token must grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nothing.
    Public,
    /// A management token.
    Management,
    /// This capability in the namespace of the request, or of the object that it names.
    Namespace(&'static str),
    /// A capability that depends on each listed or streamed item; items that the caller may not see are left out.
    PerItem,
    /// This level on the variable's path.
    Variable(Level),
    /// This level of the `node` rule.
    Node(Level),
    /// This level on the node pool.
    NodePool(Level),
    /// This level of the `agent` rule.
    Agent(Level),
    /// This level of the `operator` rule.
    Operator(Level),
    /// This level of the `plugin` rule.
    Plugin(Level),
}

/// How much of a resource a rule grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// List and read.
    Read,
    /// Create, change and delete.
    Write,
}
