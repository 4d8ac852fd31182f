//! Registers the CSI plugin that a task runs.

use std::sync::Arc;

use nomadd_model::Task;

use crate::hooks::TaskHook;
use crate::storage::Storage;

pub(super) fn hook(_task: &Task, _storage: &Arc<Storage>) -> Option<Box<dyn TaskHook>> {
    None
}
