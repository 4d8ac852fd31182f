//! Commands about ACLs. The leader validates them and checks uniqueness, so replication from the authoritative region
//! can write any consistent set of objects.

use nomadd_model::{
    AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, ObjectId, OneTimeToken, Redacted, SharedStr,
    api_struct,
};

api_struct! {
    /// Creates or replaces ACL objects. `State::apply` sets their indexes.
    pub struct AclUpsert {
        pub policies: Vec<AclPolicy> = "Policies",
        pub roles: Vec<AclRole> = "Roles",
        pub tokens: Vec<AclToken> = "Tokens",
        pub auth_methods: Vec<AclAuthMethod> = "AuthMethods",
        pub binding_rules: Vec<AclBindingRule> = "BindingRules",
        pub one_time_tokens: Vec<OneTimeToken> = "OneTimeTokens",
    }

    /// Removes ACL objects. Removing a missing one succeeds.
    pub struct AclDelete {
        pub policies: Vec<SharedStr> = "Policies",
        pub roles: Vec<ObjectId> = "Roles",
        /// By accessor.
        pub tokens: Vec<SharedStr> = "Tokens",
        /// Their binding rules are removed with them.
        pub auth_methods: Vec<SharedStr> = "AuthMethods",
        pub binding_rules: Vec<ObjectId> = "BindingRules",
        /// By secret.
        pub one_time_tokens: Vec<Redacted<String>> = "OneTimeTokens",
    }

    /// Creates the first management token, or another one after a reset.
    pub struct AclBootstrap {
        pub token: AclToken = "Token",
        /// The index of the previous bootstrap; 0 if there was none.
        pub reset_index: u64 = "ResetIndex",
    }
}
