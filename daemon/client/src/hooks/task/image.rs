//! Pulls or loads the image of a container.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_model::Task;

use crate::context::Context;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

struct ImageHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>, task: &Task) -> Option<Box<dyn TaskHook>> {
    let is_container = nomadd_driver::docker::DRIVER_NAMES.contains(&task.driver.as_str());
    is_container.then(|| Box::new(ImageHook(Arc::clone(context))) as _)
}

#[async_trait]
impl TaskHook for ImageHook {
    fn name(&self) -> &'static str {
        "image"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let (driver, config, directory) = (task.definition().driver, task.driver_config(), task.directory().root);
        let image =
            self.0.drivers.ensure_image(&driver, &config, &directory, |event| task.emit_driver_message(event)).await;
        start.image = image.map_err(|error| StartFailure::from_prepare_error(&error))?;
        Ok(())
    }
}
