//! Checks a dispatch against its parameterized job, in Nomad's order and with its messages.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{Job, JobDispatchRequest};

/// The largest payload of a dispatch.
pub const MAX_PAYLOAD_BYTES: usize = 16 << 10;

/// Meta becomes environment variables, and Linux refuses to execute a process with a variable of 128 KiB.
const MAX_META_BYTES: usize = 120 << 10;
const MAX_ID_PREFIX_BYTES: usize = 128;
const MAX_IDEMPOTENCY_TOKEN_BYTES: usize = 1024;

/// The reason why a dispatch is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DispatchError {
    #[error("Specified job {0:?} is not a parameterized job")]
    NotParameterized(String),
    #[error("Specified job {0:?} is stopped")]
    Stopped(String),
    #[error("Payload is not provided but required by parameterized job")]
    PayloadRequired,
    #[error("Payload provided but forbidden by parameterized job")]
    PayloadForbidden,
    #[error("Payload exceeds maximum size; {0} > {MAX_PAYLOAD_BYTES}")]
    PayloadTooLarge(usize),
    #[error("Dispatch metadata exceeds maximum size; {0} > {MAX_META_BYTES}")]
    MetaTooLarge(usize),
    #[error("Dispatch request included unpermitted metadata keys: [{0}]")]
    UnpermittedMeta(String),
    #[error("Dispatch did not provide required meta keys: [{0}]")]
    MissingMeta(String),
    #[error("Dispatch metadata key {0:?} has a NUL byte in its value, which an environment variable cannot hold")]
    NulInMeta(String),
    #[error("Dispatch metadata key {0:?} has a control character in its value, and the job uses it in a host name")]
    ControlInMeta(String),
    #[error("dispatch job priority must be between [1, {0}]")]
    InvalidPriority(i64),
    #[error("the ID prefix must have at most {MAX_ID_PREFIX_BYTES} bytes, and no space or control character")]
    InvalidPrefix,
    #[error("the idempotency token must have at most {MAX_IDEMPOTENCY_TOKEN_BYTES} bytes")]
    TokenTooLong,
}

pub(super) fn check(
    parent: &Job,
    request: &JobDispatchRequest,
    idempotency_token: &str,
    max_priority: i64,
) -> Result<(), DispatchError> {
    let Some(config) = parent.parameterized_job.as_ref().filter(|_| !parent.dispatched) else {
        return Err(DispatchError::NotParameterized(parent.id.to_string()));
    };
    if parent.stop {
        return Err(DispatchError::Stopped(parent.id.to_string()));
    }
    match (config.payload.as_str(), request.payload.0.len()) {
        ("required", 0) => return Err(DispatchError::PayloadRequired),
        ("forbidden", 1..) => return Err(DispatchError::PayloadForbidden),
        (_, size) if size > MAX_PAYLOAD_BYTES => return Err(DispatchError::PayloadTooLarge(size)),
        _ => {}
    }
    let meta = &request.meta;
    if meta_bytes(meta) > MAX_META_BYTES {
        return Err(DispatchError::MetaTooLarge(meta_bytes(meta)));
    }
    let required: BTreeSet<&str> = config.meta_required.iter().flatten().map(String::as_str).collect();
    let optional: BTreeSet<&str> = config.meta_optional.iter().flatten().map(String::as_str).collect();
    let provided = meta.keys().map(String::as_str);
    let unpermitted: Vec<&str> = provided.filter(|key| !required.contains(key) && !optional.contains(key)).collect();
    if !unpermitted.is_empty() {
        return Err(DispatchError::UnpermittedMeta(unpermitted.join(" ")));
    }
    let missing: Vec<&str> = required.into_iter().filter(|key| !meta.contains_key(*key)).collect();
    if !missing.is_empty() {
        return Err(DispatchError::MissingMeta(missing.join(" ")));
    }
    for (key, value) in meta.iter().filter(|(_, value)| value.contains(char::is_control)) {
        if value.contains('\0') {
            return Err(DispatchError::NulInMeta(key.clone()));
        }
        if is_in_host_name(parent, key) {
            return Err(DispatchError::ControlInMeta(key.clone()));
        }
    }
    if request.priority != 0 && !(1..=max_priority).contains(&request.priority) {
        return Err(DispatchError::InvalidPriority(max_priority));
    }
    let prefix = &request.id_prefix_template;
    if prefix.len() > MAX_ID_PREFIX_BYTES || prefix.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(DispatchError::InvalidPrefix);
    }
    if idempotency_token.len() > MAX_IDEMPOTENCY_TOKEN_BYTES {
        return Err(DispatchError::TokenTooLong);
    }
    Ok(())
}

pub(super) fn meta_bytes(meta: &BTreeMap<String, String>) -> usize {
    meta.iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Whether the job puts a meta value into a host name. That is written to `/etc/hosts`, where a second line would be
/// another entry.
fn is_in_host_name(job: &Job, key: &str) -> bool {
    let normalize = |text: &str| text.replace(['-', '.'], "_").to_ascii_uppercase();
    let reference = normalize(&format!("${{NOMAD_META_{key}}}"));
    let uses = |text: &str| normalize(text).contains(&reference);
    let tasks = || job.task_groups.iter().flat_map(|group| &group.tasks);
    let mut networks = job.task_groups.iter().flat_map(|group| &group.networks);
    let mut host_names =
        tasks().flat_map(|task| ["hostname", "extra_hosts"].map(|name| task.config.get(name))).flatten();
    networks.any(|network| uses(&network.hostname)) || host_names.any(|value| uses(&value.to_string()))
}

#[cfg(test)]
mod tests {
    use nomadd_model::Bytes;
    use serde_json::json;

    use super::*;

    fn parent(payload: &str) -> Job {
        serde_json::from_value(json!({
            "ID": "report",
            "ParameterizedJob": {"Payload": payload, "MetaRequired": ["a"], "MetaOptional": ["host-name", "note"]},
            "TaskGroups": [{"Networks": [{"Hostname": "x-${NOMAD_META_host_name}"}]}],
        }))
        .unwrap()
    }

    fn request(meta: &[(&str, &str)], payload_len: usize) -> JobDispatchRequest {
        let meta = meta.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        JobDispatchRequest { meta, payload: Bytes(vec![0; payload_len]), ..Default::default() }
    }

    fn error_message(parent: &Job, request: &JobDispatchRequest) -> String {
        check(parent, request, "", 100).map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn errors_have_nomads_order_and_text() {
        let (job, valid) = (parent("optional"), request(&[("a", "")], MAX_PAYLOAD_BYTES));
        assert_eq!(error_message(&job, &valid), "");
        let child = Job { dispatched: true, ..job.clone() };
        assert_eq!(error_message(&child, &valid), "Specified job \"report\" is not a parameterized job");
        assert_eq!(error_message(&Job { stop: true, ..job.clone() }, &valid), "Specified job \"report\" is stopped");
        assert_eq!(check(&parent("required"), &request(&[], 0), "", 100), Err(DispatchError::PayloadRequired));
        assert_eq!(check(&parent("forbidden"), &valid, "", 100), Err(DispatchError::PayloadForbidden));
        assert_eq!(error_message(&job, &request(&[], 16385)), "Payload exceeds maximum size; 16385 > 16384");
        let unknown = request(&[("z", ""), ("y", "")], 0);
        assert_eq!(error_message(&job, &unknown), "Dispatch request included unpermitted metadata keys: [y z]");
        assert_eq!(error_message(&job, &request(&[], 0)), "Dispatch did not provide required meta keys: [a]");
        let urgent = JobDispatchRequest { priority: 101, ..valid.clone() };
        assert_eq!(error_message(&job, &urgent), "dispatch job priority must be between [1, 100]");
        let spaced = JobDispatchRequest { id_prefix_template: "a b".into(), ..valid.clone() };
        assert_eq!(check(&job, &spaced, "", 100), Err(DispatchError::InvalidPrefix));
        assert_eq!(check(&job, &valid, &"t".repeat(1025), 100), Err(DispatchError::TokenTooLong));
    }

    #[test]
    fn line_break_is_rejected_only_in_meta_used_in_a_host_name() {
        let job = parent("optional");
        assert_eq!(error_message(&job, &request(&[("a", ""), ("note", "two\nlines")], 0)), "");
        assert!(
            error_message(&job, &request(&[("a", ""), ("host-name", "two\nlines")], 0)).ends_with("in a host name")
        );
        assert_eq!(check(&job, &request(&[("a", "\0")], 0), "", 100), Err(DispatchError::NulInMeta("a".into())));
    }
}
