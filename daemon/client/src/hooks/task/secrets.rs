//! Fetches the `secret` blocks of a task, once, for the references `${secret.NAME.KEY}`. Nomad variables come from
//! `catalog`, the node's cache of server data. The values are saved in the task's `private` directory, to survive an
//! agent restart.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use nomadd_discovery::Cache;
use nomadd_model::spec::Secret;
use nomadd_model::{Redacted, SecretMap, SubscriptionKey, Task, TaskEventKind};
use nomadd_template::{SecretOperation, SecretQuery};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::vault::VaultSession;
use crate::access::{ReadOutcome, TaskAccess, authorize};
use crate::hooks::retry::HookRetry;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook, task_files};

const PRIVATE_FILE: &str = "secrets";
/// How long a variable may be missing before a task event reports it. It usually arrives at once.
const MISSING_EVENT_DELAY: Duration = Duration::from_secs(3);

type SecretItems = BTreeMap<String, String>;

struct SecretsHook {
    catalog: Cache,
    vault_session: Option<VaultSession>,
    is_fetched: bool,
}

pub(super) fn hook(task: &Task, catalog: &Cache, vault_session: Option<VaultSession>) -> Option<Box<dyn TaskHook>> {
    (!task.secrets.is_empty())
        .then(|| Box::new(SecretsHook { catalog: catalog.clone(), vault_session, is_fetched: false }) as _)
}

#[async_trait]
impl TaskHook for SecretsHook {
    fn name(&self) -> &'static str {
        "secrets"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if self.is_fetched {
            return Ok(());
        }
        let definition = task.definition();
        let secrets: SecretMap = match task_files::load_private(task, PRIVATE_FILE).await {
            Some(secrets) => secrets,
            None if start.reason == PrestartReason::AlreadyRunning => return Ok(()),
            None => {
                let fetched = try_join_all(definition.secrets.iter().map(|block| self.fetch(task, block))).await?;
                let by_reference = definition.secrets.iter().zip(fetched).flat_map(|(block, items)| {
                    items.into_iter().map(move |(key, value)| (format!("secret.{}.{key}", block.name), value))
                });
                let secrets = Redacted(by_reference.collect());
                check_references(&definition, &secrets)?;
                task_files::save_private(task, PRIVATE_FILE, &secrets).await;
                secrets
            }
        };
        task.set_secrets(secrets);
        self.is_fetched = true;
        Ok(())
    }
}

impl SecretsHook {
    async fn fetch(&self, task: &TaskHandle, block: &Secret) -> Result<SecretItems, StartFailure> {
        let environment = task.base_environment();
        let path = environment.interpolate(&block.path).trim_matches('/').to_owned();
        let setting = |key: &str| Some(environment.interpolate(block.config.as_ref()?.get(key)?.as_str()?));
        let error_message = |problem: &str| format!("Secret {:?}: {problem}", block.name);
        match (block.provider.as_str(), &self.vault_session) {
            ("nomad", _) => {
                let alloc_namespace = task.alloc().assignment().allocation.namespace.clone();
                let namespace =
                    setting("namespace").filter(|name| !name.is_empty()).map_or(alloc_namespace, Into::into);
                let missing_message =
                    format!("waiting for the variable {path:?} in namespace {:?}", namespace.as_str());
                let key = SubscriptionKey::Variable { namespace, path: path.into() };
                Ok(self
                    .read_variable(task, key, |denial| error_message(denial.as_deref().unwrap_or(&missing_message)))
                    .await)
            }
            ("vault", Some(session)) => {
                let query = SecretQuery { operation: SecretOperation::Read, path, data: Redacted::default() };
                let mut retry = HookRetry::new();
                loop {
                    match session.vault().query(&session.token(), &query).await {
                        Ok(response) => {
                            return Ok(vault_items(&response, setting("engine").as_deref() == Some("kv_v2")));
                        }
                        Err(error) if error.is_outage() => {
                            retry.back_off(task, error_message(&error.to_string())).await
                        }
                        Err(error) => return Err(StartFailure::recoverable(error_message(&error.to_string()))),
                    }
                }
            }
            ("vault", None) => {
                Err(StartFailure::fatal(error_message("provider vault needs a vault block in the task")))
            }
            (other, _) => {
                Err(StartFailure::fatal(error_message(&format!("unknown provider {other:?}: use nomad or vault"))))
            }
        }
    }

    /// Waits until the variable exists and the task may read it. `describe` gets the denial, if that is the obstacle.
    async fn read_variable(
        &self,
        task: &TaskHandle,
        key: SubscriptionKey,
        describe: impl Fn(Option<String>) -> String,
    ) -> SecretItems {
        let mut access = TaskAccess::new(&self.catalog, task.alloc().id(), task.name());
        let mut watch = access.watch(key.clone());
        let (report_at, mut reported) = (Instant::now() + MISSING_EVENT_DELAY, String::new());
        loop {
            let message = match authorize(access.acl().as_ref(), &key, watch.current_and_mark_seen()) {
                ReadOutcome::Value(value) => match &value.variable {
                    Some(variable) => return variable.items.0.clone(),
                    None => describe(None),
                },
                ReadOutcome::Pending => describe(None),
                ReadOutcome::Denied(permission) => describe(Some(format!("waiting for {permission}"))),
            };
            tokio::select! {
                () = watch.changed() => {}
                () = access.changed() => {}
                () = sleep_until(report_at), if message != reported => {
                    task.emit(TaskEventKind::HookMessage, &message).await;
                    reported = message;
                }
            }
        }
    }
}

/// The keys of a Vault secret. Values that are not strings become JSON.
fn vault_items(response: &Value, is_kv2: bool) -> SecretItems {
    let data = &response["data"];
    let is_nested = is_kv2 || data["data"].is_object() && data["metadata"]["version"].is_number();
    let items = if is_nested { &data["data"] } else { data }.as_object().into_iter().flatten();
    items.map(|(key, value)| (key.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))).collect()
}

/// Fails if the task refers to a key that its secret lacks. The literal `${…}` text would otherwise reach the task, for
/// example as its password.
fn check_references(task: &Task, secrets: &SecretMap) -> Result<(), StartFailure> {
    let fields = serde_json::json!([task.env, task.config, task.artifacts]).to_string();
    let references = fields.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0.trim()));
    let is_declared =
        |reference: &&str| task.secrets.iter().any(|block| reference.starts_with(&format!("secret.{}.", block.name)));
    match references.filter(is_declared).find(|reference| !secrets.contains_key(*reference)) {
        Some(reference) => {
            let available: Vec<&str> = secrets.keys().map(String::as_str).collect();
            Err(StartFailure::recoverable(format!(
                "${{{reference}}} does not exist; there are: {}",
                available.join(", ")
            )))
        }
        None => Ok(()),
    }
}
