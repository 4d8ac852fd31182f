//! The payloads of ACL events.

use std::sync::Arc;

use nomadd_model::{AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, SharedStr};
use serde::Serialize;

use super::Topic;

/// An ACL object without its secrets. It serializes as the object itself.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum AclObject {
    /// A policy.
    Policy(Arc<AclPolicy>),
    /// A role.
    Role(Arc<AclRole>),
    /// A token with an empty secret.
    Token(Arc<AclToken>),
    /// An auth method without its configuration.
    AuthMethod(Arc<AclAuthMethod>),
    /// A binding rule.
    BindingRule(Arc<AclBindingRule>),
}

impl AclObject {
    /// The key of the object in the JSON of an event's payload.
    pub const fn payload_key(&self) -> &'static str {
        match self {
            Self::AuthMethod(_) => "AuthMethod",
            _ => self.topic().as_str(),
        }
    }

    pub(crate) const fn topic(&self) -> Topic {
        match self {
            Self::Policy(_) => Topic::AclPolicy,
            Self::Role(_) => Topic::AclRole,
            Self::Token(_) => Topic::AclToken,
            Self::AuthMethod(_) => Topic::AclAuthMethod,
            Self::BindingRule(_) => Topic::AclBindingRule,
        }
    }

    pub(crate) fn key(&self) -> SharedStr {
        match self {
            Self::Policy(policy) => policy.name.clone(),
            Self::Role(role) => role.id.to_string().into(),
            Self::Token(token) => token.accessor_id.clone(),
            Self::AuthMethod(method) => method.name.clone(),
            Self::BindingRule(rule) => rule.id.to_string().into(),
        }
    }

    pub(super) fn filter_keys(&self) -> Option<Vec<String>> {
        match self {
            Self::Role(role) => Some(vec![role.name.to_string()]),
            Self::BindingRule(rule) => Some(vec![rule.auth_method.to_string()]),
            Self::Policy(_) | Self::Token(_) | Self::AuthMethod(_) => None,
        }
    }
}
