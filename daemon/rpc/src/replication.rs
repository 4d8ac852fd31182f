//! The messages with which a region copies ACLs from the authoritative region.

use std::sync::Arc;

use nomadd_model::{AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, Redacted, api_struct};

api_struct! {
    /// The leader of another region subscribes to the ACL objects.
    pub struct AclReplicateRequest {
        /// A management token of the authoritative region.
        pub token: Redacted<String> = "Token",
    }

    /// All replicated objects. Anything missing from it was deleted.
    pub struct AclReplica {
        pub policies: Vec<Arc<AclPolicy>> = "Policies",
        pub roles: Vec<Arc<AclRole>> = "Roles",
        /// The global tokens.
        pub tokens: Vec<Arc<AclToken>> = "Tokens",
        pub auth_methods: Vec<Arc<AclAuthMethod>> = "AuthMethods",
        pub binding_rules: Vec<Arc<AclBindingRule>> = "BindingRules",
    }
}
