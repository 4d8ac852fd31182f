//! The keys of the container driver, in the forms of Nomad's docker and podman drivers.

pub mod image;
pub mod keys;
pub mod mounts;
pub mod names;
pub mod options;
pub mod podman;

use serde_json::Value;

use crate::schema::{ConfigError, Reader};

/// The names of the driver.
pub const NAMES: [&str; 3] = ["docker", "oci", "podman"];

/// Checks a task's configuration as it was written, and returns warnings.
pub fn check(driver: &str, config: &Value) -> Result<Vec<String>, ConfigError> {
    let config = Reader::as_written(driver, &keys::KEYS, config)?;
    options::check(&config)?;
    let mut warnings = podman::warnings(&config);
    // Admission warns about Docker's name for the same, `logging.config`.
    if config.blocks("logging", &keys::LOGGING)?.iter().any(|logging| !logging.map("options").is_empty()) {
        warnings.push(config.error("logging.options", "has no effect: the task's logs block sets the rotation"));
    }
    for text in config.texts("volumes").iter().filter(|text| text.split(':').count() > 3) {
        let reason =
            format!("holds {text:?}, whose fourth part has no effect, as in Nomad: separate options by commas");
        warnings.push(config.error("volumes", &reason));
    }
    Ok(warnings.iter().map(ToString::to_string).collect())
}
