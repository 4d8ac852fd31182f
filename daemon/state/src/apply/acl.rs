//! Applies ACL upserts, deletions and the bootstrap. Their events never carry a secret.

use std::sync::Arc;

use nomadd_model::{AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken, Redacted};

use super::Applier;
use crate::command::{AclBootstrap, AclDelete, AclUpsert};
use crate::event::{AclObject, EventKind, EventPayload, EventSubject};
use crate::response::{Refused, Response};
use crate::watch::Table;

impl Applier<'_> {
    pub(crate) fn acl_upsert(&mut self, command: AclUpsert) -> Response {
        let AclUpsert { policies, roles, tokens, auth_methods, binding_rules, one_time_tokens } = command;
        let modify_index = self.index;
        for policy in policies {
            let create_index = self.state.acl_policy(&policy.name).map_or(modify_index, |old| old.create_index);
            let policy = Arc::new(AclPolicy { create_index, modify_index, ..policy });
            self.state.acl.policies.insert(policy.name.clone(), Arc::clone(&policy));
            self.record_acl_change(Table::AclPolicies, EventKind::AclPolicyUpserted, AclObject::Policy(policy));
        }
        for role in roles {
            let create_index = self.state.acl_role(role.id).map_or(modify_index, |old| old.create_index);
            let role = Arc::new(AclRole { create_index, modify_index, ..role });
            self.state.acl.roles.insert(role.id, Arc::clone(&role));
            self.record_acl_change(Table::AclRoles, EventKind::AclRoleUpserted, AclObject::Role(role));
        }
        tokens.into_iter().for_each(|token| self.put_token(token));
        for method in auth_methods {
            let create_index = self.state.acl_auth_method(&method.name).map_or(modify_index, |old| old.create_index);
            let method = AclAuthMethod { create_index, modify_index, ..method };
            self.record_acl_change(
                Table::AclAuthMethods,
                EventKind::AclAuthMethodUpserted,
                redacted_auth_method(&method),
            );
            self.state.acl.auth_methods.insert(method.name.clone(), Arc::new(method));
        }
        for rule in binding_rules {
            let create_index = self.state.acl_binding_rule(rule.id).map_or(modify_index, |old| old.create_index);
            let rule = Arc::new(AclBindingRule { create_index, modify_index, ..rule });
            self.state.acl.binding_rules.insert(rule.id, Arc::clone(&rule));
            self.record_acl_change(
                Table::AclBindingRules,
                EventKind::AclBindingRuleUpserted,
                AclObject::BindingRule(rule),
            );
        }
        for mut token in one_time_tokens {
            (token.create_index, token.modify_index) = (modify_index, modify_index);
            self.state.acl.insert_one_time_token(token);
            self.mark_table_changed(Table::OneTimeTokens);
        }
        self.ok_response()
    }

    pub(crate) fn acl_delete(&mut self, command: AclDelete) -> Response {
        let AclDelete { policies, roles, tokens, auth_methods, mut binding_rules, one_time_tokens } = command;
        for name in &policies {
            let Some(policy) = self.state.acl.policies.remove(name) else { continue };
            self.record_acl_change(Table::AclPolicies, EventKind::AclPolicyDeleted, AclObject::Policy(policy));
        }
        for id in &roles {
            let Some(role) = self.state.acl.roles.remove(id) else { continue };
            self.record_acl_change(Table::AclRoles, EventKind::AclRoleDeleted, AclObject::Role(role));
        }
        for accessor in &tokens {
            let Some(token) = self.state.acl.remove_token(accessor) else { continue };
            self.record_acl_change(Table::AclTokens, EventKind::AclTokenDeleted, redacted_token(&token));
        }
        for name in &auth_methods {
            let Some(method) = self.state.acl.auth_methods.remove(name) else { continue };
            self.record_acl_change(
                Table::AclAuthMethods,
                EventKind::AclAuthMethodDeleted,
                redacted_auth_method(&method),
            );
            let rules = self.state.acl_binding_rules().filter(|rule| rule.auth_method == *name);
            binding_rules.extend(rules.map(|rule| rule.id));
        }
        for id in &binding_rules {
            let Some(rule) = self.state.acl.binding_rules.remove(id) else { continue };
            self.record_acl_change(
                Table::AclBindingRules,
                EventKind::AclBindingRuleDeleted,
                AclObject::BindingRule(rule),
            );
        }
        for secret in &one_time_tokens {
            if self.state.acl.one_time_tokens.remove(secret.0.as_str()).is_some() {
                self.mark_table_changed(Table::OneTimeTokens);
            }
        }
        self.ok_response()
    }

    pub(crate) fn acl_bootstrap(&mut self, command: AclBootstrap) -> Response {
        let AclBootstrap { token, reset_index } = command;
        let bootstrap_index = self.state.acl.bootstrap_index;
        if reset_index != bootstrap_index {
            let reason = match reset_index {
                0 => format!("ACL bootstrap already done (reset index: {bootstrap_index})"),
                _ => format!("Invalid bootstrap reset index (specified {reset_index}, reset index: {bootstrap_index})"),
            };
            return Response::Refused(Refused::InvalidState(reason.into()));
        }
        self.put_token(token);
        self.state.acl.bootstrap_index = self.index;
        self.ok_response()
    }

    fn put_token(&mut self, token: AclToken) {
        let create_index = self.state.acl_token(&token.accessor_id).map_or(self.index, |old| old.create_index);
        let token = AclToken { create_index, modify_index: self.index, ..token };
        self.record_acl_change(Table::AclTokens, EventKind::AclTokenUpserted, redacted_token(&token));
        self.state.acl.insert_token(token);
    }

    fn record_acl_change(&mut self, table: Table, kind: EventKind, object: AclObject) {
        self.mark_table_changed(table);
        self.emit_event_with_payload(kind, EventSubject::Acl(object.topic(), object.key()), EventPayload::Acl(object));
    }
}

fn redacted_token(token: &AclToken) -> AclObject {
    AclObject::Token(Arc::new(AclToken { secret_id: Redacted::default(), ..token.clone() }))
}

/// Drops the configuration, which holds client secrets and private keys.
fn redacted_auth_method(method: &AclAuthMethod) -> AclObject {
    AclObject::AuthMethod(Arc::new(AclAuthMethod { config: None, ..method.clone() }))
}
