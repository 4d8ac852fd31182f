//! Renders the templates of a task.

use nomadd_discovery::Cache;
use nomadd_model::{Task, TemplateSettings};

use crate::hooks::TaskHook;

pub(super) fn hook(_task: &Task, _catalog: &Cache, _settings: &TemplateSettings) -> Option<Box<dyn TaskHook>> {
    None
}
