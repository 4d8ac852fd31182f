//! The state of one render pass: its inputs, and the dependencies that the template read. A pass is one attempt to
//! render a template with the data fetched so far.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nomadd_model::{Bytes, Redacted, SubscriptionKey, SubscriptionValue};

use crate::data::secret_values;
use crate::error::{CallResult, ErrorKind, TemplateError, fail};
use crate::limits::MAX_DEPENDENCIES;
use crate::redact::redact;
use crate::request::{Inputs, RenderResult, Request, SecretQuery, SockaddrFn};

pub(crate) struct RenderPass {
    pub request: Request,
    pub expand_sockaddr: Option<SockaddrFn>,
    inputs: Inputs,
    /// Behind a mutex, because the tera template engine requires its functions to be `Sync`.
    dependencies: Mutex<Dependencies>,
}

#[derive(Default)]
struct Dependencies {
    subscription_keys: BTreeSet<SubscriptionKey>,
    files: BTreeSet<String>,
    secrets: BTreeSet<SecretQuery>,
    missing: BTreeSet<String>,
}

impl Dependencies {
    fn is_over_limit(&self) -> bool {
        self.subscription_keys.len() + self.files.len() + self.secrets.len() > MAX_DEPENDENCIES
    }
}

impl RenderPass {
    pub fn new(request: Request, inputs: Inputs, expand_sockaddr: Option<SockaddrFn>) -> Self {
        Self { request, expand_sockaddr, inputs, dependencies: Mutex::default() }
    }

    fn dependencies(&self) -> MutexGuard<'_, Dependencies> {
        self.dependencies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cluster data (such as a service or a variable) that `key` names. If it has not been fetched yet,
    /// `name` is recorded as missing.
    pub fn read(&self, key: SubscriptionKey, name: &str) -> Option<&SubscriptionValue> {
        let value = self.inputs.data.get(&key);
        let mut dependencies = self.dependencies();
        if dependencies.is_over_limit() {
            return None;
        }
        dependencies.subscription_keys.insert(key);
        if value.is_none() {
            dependencies.missing.insert(name.to_owned());
        }
        value.map(|value| &**value)
    }

    /// Returns Vault's response to a request. If it has not been fetched yet, the request is recorded as missing.
    pub fn read_secret(&self, query: SecretQuery) -> Option<&str> {
        let response = self.inputs.secrets.get(&query);
        let mut dependencies = self.dependencies();
        if dependencies.is_over_limit() {
            return None;
        }
        if response.is_none() {
            dependencies.missing.insert(query.to_string());
        }
        dependencies.secrets.insert(query);
        response.map(|response| &**response)
    }

    /// Records `name` as missing from the fetched data, so that the pass produces no output.
    pub fn mark_missing(&self, name: &str) {
        self.dependencies().missing.insert(name.to_owned());
    }

    pub fn read_file(&self, path: &str) -> CallResult<&[u8]> {
        self.dependencies().files.insert(path.to_owned());
        match self.inputs.files.get(path) {
            Some(Ok(content)) => Ok(&content.0),
            Some(Err(reason)) => fail!("{reason}"),
            None => {
                self.mark_missing(&format!("file({path})"));
                Ok(&[])
            }
        }
    }

    pub fn check_function_enabled(&self, function: &str) -> CallResult<()> {
        if self.request.function_denylist.iter().any(|glob| matches_glob(glob, function)) {
            fail!("function is disabled by the client's template.function_denylist");
        }
        Ok(())
    }

    pub fn finish(&self, output: Result<Vec<u8>, TemplateError>) -> RenderResult {
        let dependencies = std::mem::take(&mut *self.dependencies());
        if dependencies.is_over_limit() {
            let message = format!("the template reads more than {MAX_DEPENDENCIES} services, variables and files");
            return RenderResult::failed(TemplateError::new(ErrorKind::Limit, message));
        }
        let Dependencies { subscription_keys, files, secrets, missing } = dependencies;
        let output = match output {
            // Missing data reads as empty, so an error of such a pass may disappear when the data arrives.
            Ok(_) | Err(TemplateError { kind: ErrorKind::Execution, .. }) if !missing.is_empty() => Ok(None),
            Ok(bytes) => Ok(Some(Redacted(Bytes(bytes)))),
            Err(error) => Err(self.redact_error(error).truncated()),
        };
        RenderResult { output, subscription_keys, files, secrets, missing }
    }

    fn redact_error(&self, error: TemplateError) -> TemplateError {
        let variables = self.inputs.data.values().filter_map(|value| value.variable.as_ref());
        let vault_values: Vec<String> = self.inputs.secrets.values().flat_map(|json| secret_values(json)).collect();
        let tokens =
            self.request.env.iter().filter(|(name, _)| *name == "VAULT_TOKEN" || name.starts_with("NOMAD_TOKEN"));
        let values = variables.flat_map(|variable| variable.items.values()).chain(&vault_values);
        let kv_entries = self.inputs.data.values().flat_map(|value| &value.entries);
        let secrets: Vec<&str> = values
            .chain(tokens.map(|(_, token)| token))
            .map(String::as_str)
            .chain(kv_entries.filter_map(|entry| str::from_utf8(&entry.value.0.0).ok()))
            .collect();
        if secrets.is_empty() && self.inputs.files.is_empty() {
            return error;
        }
        TemplateError { message: redact(&error.message, &self.request.text, secrets), ..error }
    }
}

/// Matches a name against a pattern in which `*` matches any text.
fn matches_glob(glob: &str, name: &str) -> bool {
    match glob.split_once('*') {
        None => glob == name,
        Some((prefix, rest)) => name.strip_prefix(prefix).is_some_and(|tail| {
            (0..=tail.len()).any(|start| tail.get(start..).is_some_and(|suffix| matches_glob(rest, suffix)))
        }),
    }
}
