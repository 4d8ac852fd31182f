//! Writes of ACL policies.

use nomadd_acl::Policy;
use nomadd_model::AclPolicy;
use nomadd_state::{AclDelete, AclUpsert};

use super::{ValidationErrors, content_hash, delete, require_authoritative_region, upsert};
use crate::error::EndpointResult;
use crate::server::Server;

/// Creates or replaces a policy.
pub async fn put_policy(server: &Server, mut policy: AclPolicy) -> EndpointResult<u64> {
    require_authoritative_region(server)?;
    // The CLI of Nomad sends an empty block for a policy that is attached to nothing.
    policy.job_acl = policy.job_acl.filter(|job_acl| *job_acl != Default::default());
    let mut errors = ValidationErrors::default();
    errors.check_name(&policy.name);
    errors.check_description(&policy.description);
    if let Err(error) = Policy::parse(&policy.rules) {
        errors.push(format!("failed to parse rules: {error}"));
    }
    if let Some(job_acl) = &policy.job_acl {
        let (has_job, has_group) = (!job_acl.job_id.is_empty(), !job_acl.group.is_empty());
        errors.push_if(job_acl.namespace.is_empty(), "namespace must be set to set job ID");
        errors.push_if(has_group && !has_job, "job ID must be set to set group");
        errors.push_if(!job_acl.task.is_empty() && !has_group, "group must be set to set task");
    }
    errors.into_result("policy")?;
    policy.hash = content_hash(&(&policy.name, &policy.description, &policy.rules, &policy.job_acl));
    upsert(server, AclUpsert { policies: vec![policy], ..AclUpsert::default() }).await
}

/// Deletes a policy; it is not an error if it does not exist. Tokens and roles that name it lose what it granted.
pub async fn delete_policy(server: &Server, name: &str) -> EndpointResult<u64> {
    require_authoritative_region(server)?;
    delete(server, AclDelete { policies: vec![name.into()], ..AclDelete::default() }).await
}
