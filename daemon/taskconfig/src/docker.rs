//! The `config` keys of the container driver, in the forms of Nomad's docker and podman drivers.

pub mod image;
pub mod keys;
pub mod mounts;
pub mod name_resolution;
pub mod options;
pub mod podman;
mod warnings;

use serde_json::Value;

use crate::schema::{ConfigError, ConfigReader};

/// The names of the driver.
pub const DRIVER_NAMES: [&str; 3] = ["docker", "oci", "podman"];

/// Checks a task's configuration before interpolation, and returns warnings.
pub fn check(driver: &str, config: &Value) -> Result<Vec<String>, ConfigError> {
    let config = ConfigReader::before_interpolation(driver, &keys::KEYS, config)?;
    options::check(&config)?;
    let mut warnings = podman::warnings(&config);
    warnings.extend(warnings::collect(&config)?);
    Ok(warnings.iter().map(ToString::to_string).collect())
}
