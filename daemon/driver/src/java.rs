//! The `java` driver: runs a class or JAR with the host's JVM, isolated like an exec task.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nomadd_supervisor::{ProcessSpec, program};
pub use nomadd_taskconfig::isolation::JAVA_KEYS as KEYS;

use crate::isolation::{Isolation, IsolationConfig, Program};
use crate::registry::PrepareError;
use crate::schema::{ConfigError, ConfigReader};
use crate::task::TaskContext;

/// The driver's name.
pub const NAME: &str = "java";

const JAVA: &str = "java";

/// The java driver, with its validated configuration.
#[derive(Debug)]
pub struct Java {
    isolation: Isolation,
    version: Option<JvmVersion>,
}

/// The version information of the host's JVM.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JvmVersion {
    /// Such as `17.0.9`.
    pub version: String,
    /// Such as `OpenJDK Runtime Environment (build 17.0.9+9-Debian-1deb12u1)`.
    pub runtime: String,
    /// Such as `OpenJDK 64-Bit Server VM (build …)`.
    pub vm: String,
}

impl Java {
    /// Validates the plugin configuration and detects the host's JVM.
    pub fn new(config: &IsolationConfig) -> Result<Self, ConfigError> {
        Ok(Self { isolation: Isolation::new(NAME, config)?, version: detect_version() })
    }

    /// Returns the JVM's version, or `None` if the host has no JVM.
    pub fn version(&self) -> Option<&JvmVersion> {
        self.version.as_ref()
    }

    /// Builds a task's process specification.
    pub fn prepare(&self, task: TaskContext) -> Result<ProcessSpec, PrepareError> {
        let config = task.config.clone();
        let config = ConfigReader::from_interpolated(NAME, &KEYS, &config)?;
        let arguments = arguments(&config)?;
        self.isolation.prepare(task, &config, Program { file: JAVA.into(), arguments })
    }
}

/// Builds the arguments in Nomad's order: JVM options, class path, JAR, class, task arguments.
fn arguments(config: &ConfigReader<'_>) -> Result<Vec<String>, ConfigError> {
    let (class, class_path, jar) = (config.string("class"), config.string("class_path"), config.string("jar_path"));
    if class.is_empty() && jar.is_empty() {
        return Err(config.error("jar_path", "must be set unless class is"));
    }
    let mut arguments = config.strings("jvm_options");
    for (flag, value) in [(Some("-cp"), class_path), (Some("-jar"), jar), (None, class)] {
        if !value.is_empty() {
            arguments.extend(flag.map(str::to_owned));
            arguments.push(value);
        }
    }
    arguments.extend(config.strings("args"));
    Ok(arguments)
}

/// Detects the JVM from its `release` file, or else by running it once.
fn detect_version() -> Option<JvmVersion> {
    let path = std::env::var("PATH").ok();
    let java = program::find(JAVA, Path::new("/"), &[], path.as_deref()).ok()?;
    read_release_file(&java).or_else(|| {
        let text = run_version_command(&java)?;
        parse_version_output(&text)
    })
}

/// Returns the output of `java -version`, unless it fails or times out.
fn run_version_command(java: &Path) -> Option<String> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let mut child = Command::new(java).arg("-version").stdin(Stdio::null()).stderr(Stdio::piped()).spawn().ok()?;
    let started_at = Instant::now();
    while child.try_wait().ok()?.is_none() {
        if started_at.elapsed() > TIMEOUT {
            drop(child.kill());
            drop(child.wait());
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    // The three lines fit in the pipe's buffer, so the process did not block on it.
    let output = child.wait_with_output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Reads the version from the `release` file in the JVM's home directory.
fn read_release_file(java: &Path) -> Option<JvmVersion> {
    let home: PathBuf = fs::canonicalize(java).ok()?.parent()?.parent()?.to_owned();
    let text = fs::read_to_string(home.join("release")).ok()?;
    let value = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))?;
        Some(line.trim().trim_matches('"').to_owned())
    };
    let version = value("JAVA_VERSION")?;
    let build = value("JAVA_RUNTIME_VERSION").unwrap_or_else(|| version.clone());
    let runtime = format!("OpenJDK Runtime Environment (build {build})");
    Some(JvmVersion { version, runtime, vm: format!("OpenJDK 64-Bit Server VM (build {build})") })
}

/// Parses the three lines of `java -version`.
fn parse_version_output(text: &str) -> Option<JvmVersion> {
    let mut lines = text.lines().filter(|line| !line.starts_with("Picked up"));
    let version = lines.next()?.split('"').nth(1)?.to_owned();
    let mut line = || lines.next().unwrap_or_default().trim().to_owned();
    Some(JvmVersion { version, runtime: line(), vm: line() })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::test_task_context;

    fn argv(config: Value) -> Result<Vec<String>, String> {
        let driver = Java { isolation: Isolation::new(NAME, &IsolationConfig::default()).unwrap(), version: None };
        let spec = driver.prepare(test_task_context(config)).map_err(|error| error.to_string())?;
        Ok(spec.argv.iter().map(|argument| argument.to_string_lossy().into_owned()).collect())
    }

    #[test]
    fn builds_the_command_line_for_a_jar_or_a_class() {
        let config = json!({"jar_path": "local/a.jar", "jvm_options": ["-Xmx5m"], "args": ["x", "y"]});
        assert_eq!(argv(config).unwrap(), ["java", "-Xmx5m", "-jar", "local/a.jar", "x", "y"]);
        let config = json!({"class": "Main", "class_path": "/local/c", "args": "x"});
        assert_eq!(argv(config).unwrap(), ["java", "-cp", "/local/c", "Main", "x"]);
        let error = argv(json!({"args": ["x"]})).unwrap_err();
        assert!(error.ends_with("config key \"jar_path\" of driver \"java\" must be set unless class is"), "{error}");
    }

    #[test]
    fn the_output_of_java_version_is_parsed() {
        let text = "Picked up JAVA_TOOL_OPTIONS: -Dx\nopenjdk version \"17.0.9\" 2023-10-17\nOpenJDK Runtime Environment \
            (build 17.0.9+9)\nOpenJDK 64-Bit Server VM (build 17.0.9+9, mixed mode)\n";
        let found = parse_version_output(text).unwrap();
        assert_eq!(found.version, "17.0.9");
        assert_eq!(found.runtime, "OpenJDK Runtime Environment (build 17.0.9+9)");
        assert!(found.vm.ends_with("mixed mode)"));
        assert_eq!(parse_version_output("nothing"), None);
    }
}
