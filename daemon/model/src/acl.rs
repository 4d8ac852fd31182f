//! ACL policies, roles and tokens, and what a token or a workload identity is granted.

mod auth;

use std::sync::Arc;

pub use auth::*;

use crate::value::{Bytes, DurationString, ObjectId, SharedStr, Time};
use crate::variable::Redacted;
use crate::{api_struct, string_enum};

/// The accessor of requests without a token, and the name of the policy that applies to them.
pub const ANONYMOUS: &str = "anonymous";

api_struct! {
    /// Named rules in HCL or JSON.
    pub struct AclPolicy {
        pub create_index: u64 = "CreateIndex",
        pub description: String = "Description",
        pub hash: Bytes = "Hash",
        pub job_acl: Option<JobAcl> = "JobACL",
        pub modify_index: u64 = "ModifyIndex",
        pub name: SharedStr = "Name",
        pub rules: String = "Rules",
    }

    /// The workloads that a policy is attached to. Empty trailing fields mean all.
    pub struct JobAcl {
        pub group: SharedStr = "Group",
        pub job_id: SharedStr = "JobID",
        pub namespace: SharedStr = "Namespace",
        pub task: SharedStr = "Task",
    }

    /// A named set of policies.
    pub struct AclRole {
        pub create_index: u64 = "CreateIndex",
        pub description: String = "Description",
        pub hash: Bytes = "Hash",
        pub id: ObjectId = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub name: SharedStr = "Name",
        pub policies: Vec<AclPolicyLink> = "Policies",
    }

    /// A policy of a role.
    pub struct AclPolicyLink {
        pub name: SharedStr = "Name",
    }

    /// A role of a token. The ID is stored; the name is for display.
    pub struct AclRoleLink {
        pub id: ObjectId = "ID",
        pub name: SharedStr = "Name",
    }

    /// A token. Lists leave its secret empty, which leaves the field out.
    pub struct AclToken {
        pub expiration_ttl: DurationString = "ExpirationTTL",
        pub accessor_id: SharedStr = "AccessorID",
        pub secret_id: Redacted<String> = "SecretID" [omit_empty],
        pub name: String = "Name",
        /// `client` or `management`.
        pub kind: SharedStr = "Type",
        pub policies: Vec<SharedStr> = "Policies",
        pub roles: Vec<AclRoleLink> = "Roles",
        pub global: bool = "Global",
        pub hash: Bytes = "Hash",
        pub create_time: Time = "CreateTime",
        pub expiration_time: Option<Time> = "ExpirationTime",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }

    /// A short-lived secret that can be exchanged once for a token.
    pub struct OneTimeToken {
        pub accessor_id: SharedStr = "AccessorID",
        pub create_index: u64 = "CreateIndex",
        pub expires_at: Time = "ExpiresAt",
        pub modify_index: u64 = "ModifyIndex",
        pub one_time_secret_id: Redacted<String> = "OneTimeSecretID",
    }

    /// The body of `/v1/acl/bootstrap`.
    pub struct BootstrapRequest {
        pub bootstrap_secret: Redacted<String> = "BootstrapSecret",
    }

    /// The workload that an identity represents.
    pub struct Workload {
        pub namespace: SharedStr = "Namespace",
        /// The parent's ID for periodic and dispatched jobs.
        pub job_id: SharedStr = "JobID",
        pub group: SharedStr = "Group",
        pub task: SharedStr = "Task",
        pub allocation_id: crate::value::AllocationId = "AllocationID",
    }

    /// The permissions that a token or a workload identity resolves to. It holds no secret. The default grants nothing.
    pub struct Grant {
        /// The reason that the secret is rejected, in which case nothing is granted.
        pub refusal: Option<TokenRefusal> = "Refusal",
        /// The token's accessor, [`ANONYMOUS`], or empty for a workload.
        pub accessor_id: SharedStr = "AccessorID",
        pub workload: Option<Workload> = "Workload",
        /// The client agent, if it makes the call with its own node identity.
        pub node: Option<crate::value::NodeId> = "Node",
        /// Everything is allowed: a management token, or any caller while ACLs are off.
        pub management: bool = "Management",
        /// The policies of the token and its roles, or those attached to the workload.
        pub policies: Vec<Arc<AclPolicy>> = "Policies",
        /// The roles of the token.
        pub roles: Vec<ObjectId> = "Roles",
        pub expires_at: Option<Time> = "ExpiresAt",
    }
}

string_enum! {
    /// The reason that a secret is rejected.
    pub enum TokenRefusal {
        #[default] NotFound = "not-found",
        Expired = "expired",
        /// A workload identity that does not verify.
        Invalid = "invalid",
        /// The identity of a terminal allocation.
        AllocationEnded = "allocation-ended",
    }
}

impl TokenRefusal {
    /// The body of the 403 response, which starts with Nomad's message.
    pub const fn message(self) -> &'static str {
        match self {
            Self::NotFound => "Permission denied: ACL token not found",
            Self::Expired => "ACL token expired",
            Self::Invalid => "Permission denied: the token is neither a secret ID nor a valid workload identity",
            Self::AllocationEnded => "Permission denied: the allocation of this workload identity has ended",
        }
    }
}

impl AclToken {
    /// The type of a token that may do everything.
    pub const MANAGEMENT: &str = "management";
    /// The type of a token that has policies or roles.
    pub const CLIENT: &str = "client";

    /// Whether the token may do everything.
    pub fn is_management(&self) -> bool {
        self.kind == Self::MANAGEMENT
    }

    /// Whether the token has expired.
    pub fn is_expired(&self, now: Time) -> bool {
        self.expiration_time.is_some_and(|time| time <= now)
    }
}

impl JobAcl {
    /// Whether the policy is attached to this workload.
    pub fn matches(&self, workload: &Workload) -> bool {
        let field_matches = |pattern: &SharedStr, actual: &SharedStr| pattern.is_empty() || pattern == actual;
        self.namespace == workload.namespace
            && field_matches(&self.job_id, &workload.job_id)
            && field_matches(&self.group, &workload.group)
            && field_matches(&self.task, &workload.task)
    }
}

impl Grant {
    /// The empty grant of a rejected secret.
    pub fn refused(refusal: TokenRefusal) -> Self {
        Self { refusal: Some(refusal), ..Self::default() }
    }

    /// The reason that the grant is invalid at this time, if it is.
    pub fn refusal_at(&self, now: Time) -> Option<TokenRefusal> {
        self.refusal.or_else(|| self.expires_at.filter(|time| *time <= now).map(|_| TokenRefusal::Expired))
    }
}
