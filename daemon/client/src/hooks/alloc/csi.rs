//! Claims and publishes the CSI volumes of an allocation.

use std::sync::Arc;

use nomadd_model::TaskGroup;

use crate::hooks::AllocHook;
use crate::storage::Storage;

pub(super) fn hook(_group: &TaskGroup, _storage: &Arc<Storage>) -> Option<Box<dyn AllocHook>> {
    None
}
