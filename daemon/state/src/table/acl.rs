//! ACL policies, roles, tokens, auth methods and binding rules.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use nomadd_model::{AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, ObjectId, OneTimeToken, SharedStr};

use crate::state::State;

/// The ACL tables. Some keys are secrets, so this has no `Debug`.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct AclTables {
    pub(crate) policies: OrdMap<SharedStr, Arc<AclPolicy>>,
    pub(crate) roles: OrdMap<ObjectId, Arc<AclRole>>,
    /// By accessor.
    pub(crate) tokens: OrdMap<SharedStr, Arc<AclToken>>,
    /// The secret and the accessor of each token.
    pub(crate) secret_index: OrdSet<(SharedStr, SharedStr)>,
    pub(crate) auth_methods: OrdMap<SharedStr, Arc<AclAuthMethod>>,
    pub(crate) binding_rules: OrdMap<ObjectId, Arc<AclBindingRule>>,
    /// By secret.
    pub(crate) one_time_tokens: OrdMap<SharedStr, Arc<OneTimeToken>>,
    /// The Raft index of the last bootstrap; 0 if there was none.
    pub(crate) bootstrap_index: u64,
}

/// The entry of a token in the index by secret.
pub(crate) fn secret_index_key(token: &AclToken) -> (SharedStr, SharedStr) {
    (token.secret_id.0.as_str().into(), token.accessor_id.clone())
}

impl AclTables {
    pub(crate) fn insert_token(&mut self, token: AclToken) {
        self.remove_token(&token.accessor_id);
        self.secret_index.insert(secret_index_key(&token));
        self.tokens.insert(token.accessor_id.clone(), Arc::new(token));
    }

    pub(crate) fn remove_token(&mut self, accessor: &SharedStr) -> Option<Arc<AclToken>> {
        let token = self.tokens.remove(accessor)?;
        self.secret_index.remove(&secret_index_key(&token));
        Some(token)
    }

    pub(crate) fn insert_one_time_token(&mut self, token: OneTimeToken) {
        self.one_time_tokens.insert(token.one_time_secret_id.0.as_str().into(), Arc::new(token));
    }
}

impl State {
    /// The Raft index of the last ACL bootstrap, which a reset must name; 0 if there was none.
    pub const fn acl_bootstrap_index(&self) -> u64 {
        self.acl.bootstrap_index
    }
    /// Looks up a policy by name.
    pub fn acl_policy(&self, name: &str) -> Option<&Arc<AclPolicy>> {
        self.acl.policies.get(name)
    }
    /// All policies by name.
    pub fn acl_policies(&self) -> impl DoubleEndedIterator<Item = &Arc<AclPolicy>> {
        self.acl.policies.values()
    }
    /// A role.
    pub fn acl_role(&self, id: ObjectId) -> Option<&Arc<AclRole>> {
        self.acl.roles.get(&id)
    }
    /// All roles by ID.
    pub fn acl_roles(&self) -> impl DoubleEndedIterator<Item = &Arc<AclRole>> {
        self.acl.roles.values()
    }
    /// The token with an accessor, even if it has expired.
    pub fn acl_token(&self, accessor: &str) -> Option<&Arc<AclToken>> {
        self.acl.tokens.get(accessor)
    }
    /// The token with a secret, even if it has expired. The empty secret finds none.
    pub fn acl_token_by_secret(&self, secret: &str) -> Option<&Arc<AclToken>> {
        let from = (SharedStr::from(secret), SharedStr::default());
        let (found, accessor) = self.acl.secret_index.range::<_, (SharedStr, SharedStr)>(from..).next()?;
        self.acl.tokens.get(accessor).filter(|_| *found == *secret && !secret.is_empty())
    }
    /// All tokens by accessor.
    pub fn acl_tokens(&self) -> impl DoubleEndedIterator<Item = &Arc<AclToken>> {
        self.acl.tokens.values()
    }
    /// An auth method.
    pub fn acl_auth_method(&self, name: &str) -> Option<&Arc<AclAuthMethod>> {
        self.acl.auth_methods.get(name)
    }
    /// All auth methods by name.
    pub fn acl_auth_methods(&self) -> impl DoubleEndedIterator<Item = &Arc<AclAuthMethod>> {
        self.acl.auth_methods.values()
    }
    /// A binding rule.
    pub fn acl_binding_rule(&self, id: ObjectId) -> Option<&Arc<AclBindingRule>> {
        self.acl.binding_rules.get(&id)
    }
    /// All binding rules by ID.
    pub fn acl_binding_rules(&self) -> impl DoubleEndedIterator<Item = &Arc<AclBindingRule>> {
        self.acl.binding_rules.values()
    }
    /// The one-time token with a secret, even if it has expired.
    pub fn one_time_token(&self, secret: &str) -> Option<&Arc<OneTimeToken>> {
        self.acl.one_time_tokens.get(secret)
    }
    /// All one-time tokens.
    pub fn one_time_tokens(&self) -> impl DoubleEndedIterator<Item = &Arc<OneTimeToken>> {
        self.acl.one_time_tokens.values()
    }
}
