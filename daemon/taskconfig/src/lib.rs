//! Parses and validates a task's driver `config` and artifact sources, without I/O.
//!
//! The same code serves `job validate` without an agent, registration and task start, so a mistake is found before it
//! replaces a working job version. `nomadd-driver` adds the checks that need the host or the agent's settings.

pub mod artifact;
pub mod capability;
pub mod digest;
pub mod docker;
pub mod isolation;
pub mod mock;
pub mod qemu;
pub mod raw_exec;
pub mod reference;
pub mod resources;
pub mod schema;

use serde_json::Value;

pub use schema::ConfigError;
use schema::{ConfigKey, ConfigReader};

/// The drivers that run processes.
const PROCESS_DRIVERS: [&str; 5] = ["exec", "java", "mock_driver", "qemu", "raw_exec"];
/// Plugins of Nomad whose names look like a misspelling of a built-in driver.
const SIMILAR_PLUGINS: [&str; 1] = ["exec2"];

/// A reason to reject a task at registration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidateError {
    /// The driver is unknown, but its name is close to a known one.
    #[error("driver {driver:?} is not known; did you mean {hint:?}?")]
    Driver {
        /// The driver as written in the job.
        driver: String,
        /// The suggested driver.
        hint: String,
    },
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Validates a task's configuration before interpolation. Returns warnings about keys that have no effect or behave
/// differently than in Nomad. An unknown driver is accepted unless its name looks misspelt.
pub fn check(driver: &str, config: &Value) -> Result<Vec<String>, ValidateError> {
    let read = |keys: &[ConfigKey]| ConfigReader::before_interpolation(driver, keys, config);
    match driver {
        "qemu" => drop(qemu::check(&read(&qemu::KEYS)?)?),
        "raw_exec" => drop(raw_exec::check(&read(&raw_exec::KEYS)?)?),
        "exec" => drop(isolation::check(&read(&isolation::EXEC_KEYS)?)?),
        "java" => {
            let config = read(&isolation::JAVA_KEYS)?;
            isolation::check(&config)?;
            return Ok(isolation::java_warning(&config).iter().map(ToString::to_string).collect());
        }
        "mock_driver" => schema::check(driver, &mock::KEYS, config)?,
        name if docker::DRIVER_NAMES.contains(&name) => return Ok(docker::check(driver, config)?),
        name if SIMILAR_PLUGINS.contains(&name) => {}
        _ => {
            if let Some(hint) = suggest_driver_name(driver, docker::DRIVER_NAMES.into_iter().chain(PROCESS_DRIVERS)) {
                return Err(ValidateError::Driver { driver: driver.to_owned(), hint });
            }
        }
    }
    Ok(Vec::new())
}

/// Returns the driver that `name` probably misspells.
pub fn suggest_driver_name<'a>(name: &str, drivers: impl IntoIterator<Item = &'a str>) -> Option<String> {
    // Two edits turn almost any three-letter plugin name, such as `ecs`, into a built-in one.
    nomadd_text::closest_match(name, drivers)
        .filter(|driver| name.len() > 3 || driver.starts_with(name))
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn validates_configs_without_an_installed_driver() {
        assert!(check("raw_exec", &json!({"command": "x", "args": ["y"]})).is_ok());
        let error = check("raw_exec", &json!({"commnad": "x"})).unwrap_err().to_string();
        assert!(error.ends_with("did you mean \"command\"?"), "{error}");
        assert!(check("exec", &json!({"command": "x", "cap_drop": ["all"]})).is_ok());
        assert!(check("java", &json!({"jar_path": "x", "comand": "y"})).is_err());
        assert!(check("mock_driver", &json!({"run_for": "10s", "exit_code": 1})).is_ok());
        assert!(check("docker", &json!({"image": "x"})).is_ok());
        assert!(check("docker", &json!({"image": "x", "runtime": "${NOMAD_META_runtime}"})).is_ok());
        let error = check("oci", &json!({"image": "x", "runtime": "kata"})).unwrap_err().to_string();
        assert!(error.contains("\"runtime\" of driver \"oci\" is \"kata\""), "{error}");
    }

    #[test]
    fn rejects_a_misspelt_driver_and_accepts_an_external_one() {
        for (driver, hint) in [("dokcer", "docker"), ("rawexec", "raw_exec"), ("Java", "java")] {
            let error = check(driver, &json!({"x": 1})).unwrap_err().to_string();
            assert_eq!(error, format!("driver {driver:?} is not known; did you mean {hint:?}?"));
        }
        for driver in ["somebody-elses", "ecs", "lxc", "containerd-driver", "exec2"] {
            assert_eq!(check(driver, &json!({"x": 1})), Ok(Vec::new()));
        }
    }

    #[test]
    fn ineffective_java_keys_produce_a_warning() {
        assert!(check("java", &json!({"jar_path": "a.jar", "class_path": "lib"})).unwrap()[0].contains("no effect"));
        assert!(check("java", &json!({"args": ["a"]})).unwrap()[0].contains("will fail to start"));
        assert_eq!(check("java", &json!({"class": "Main", "class_path": "lib"})), Ok(Vec::new()));
    }

    #[test]
    fn rejects_an_external_runtime_or_volume_plugin_with_an_alternative() {
        let plugin = json!({"target": "/a", "volume_options": {"driver_config": {"name": "rexray"}}});
        for (config, alternative) in [
            (json!({"image": "x", "runtime": "nvidia"}), "with devices"),
            (json!({"image": "x", "mount": plugin}), "CSI or host volume"),
        ] {
            let error = check("docker", &config).unwrap_err().to_string();
            assert!(error.contains(alternative), "{error}");
        }
    }
}
