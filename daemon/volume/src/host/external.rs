//! External host volume plugins: executables that take the operation as argument and `DHV_` variables as input, and
//! print JSON.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use nomadd_model::HostVolume;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::error::{Error, run_blocking};
use crate::host::HostVolumeSettings;

const FINGERPRINT_TIMEOUT: Duration = Duration::from_secs(5);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long output is read after the plugin's exit. A daemon that it started may hold the pipes open.
const OUTPUT_GRACE: Duration = Duration::from_millis(200);
/// The maximum number of bytes captured from each output stream.
const MAX_OUTPUT_BYTES: u64 = 64 * 1024;
/// A plugin's error message is truncated to this length.
const MAX_MESSAGE_CHARS: usize = 1024;
const PLUGIN_SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The JSON output of a plugin, for all operations.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PluginOutput {
    version: String,
    path: String,
    bytes: i64,
    error: String,
}

pub(super) async fn fingerprint_all(settings: &HostVolumeSettings) -> BTreeMap<String, String> {
    let directory = settings.plugin_dir.clone();
    let ids = run_blocking(move || {
        let entries = match std::fs::read_dir(&directory) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(Error::io("read", &directory))?,
        };
        let is_executable =
            |metadata: std::fs::Metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0;
        let plugins = entries.flatten().filter(|entry| entry.path().metadata().is_ok_and(is_executable));
        let plugins = plugins.filter(|entry| !nomadd_fs::is_editor_or_os_file(entry.path()));
        Ok(plugins.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    });
    let ids = ids.await.inspect_err(|error| tracing::error!(%error, "host volume plugins are not available"));
    let fingerprint_plugin = async |id: String| {
        let output = run(settings, &id, "fingerprint", Vec::new(), FINGERPRINT_TIMEOUT).await;
        match output.and_then(|stdout| parse_output(&id, "fingerprint", &stdout)) {
            Ok(output) if !output.version.is_empty() => return Some((id, output.version)),
            Ok(_) => tracing::error!(plugin = id, "the host volume plugin printed no version and is ignored"),
            Err(error) => tracing::error!(%error, "the host volume plugin is ignored"),
        }
        None
    };
    futures_util::future::join_all(ids.unwrap_or_default().into_iter().map(fingerprint_plugin))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the volume's path and capacity.
pub(super) async fn create(settings: &HostVolumeSettings, volume: &HostVolume) -> Result<(String, i64), Error> {
    let mut variables = plugin_env(settings, volume);
    variables.push(("DHV_CAPACITY_MIN_BYTES", volume.requested_capacity_min_bytes.to_string()));
    variables.push(("DHV_CAPACITY_MAX_BYTES", volume.requested_capacity_max_bytes.to_string()));
    let stdout = run(settings, &volume.plugin_id, "create", variables, OPERATION_TIMEOUT).await?;
    parse_output(&volume.plugin_id, "create", &stdout).map(|output| (output.path, output.bytes))
}

pub(super) async fn delete(settings: &HostVolumeSettings, volume: &HostVolume) -> Result<(), Error> {
    let mut variables = plugin_env(settings, volume);
    variables.push(("DHV_CREATED_PATH", volume.host_path.clone()));
    run(settings, &volume.plugin_id, "delete", variables, OPERATION_TIMEOUT).await.map(drop)
}

fn plugin_env(settings: &HostVolumeSettings, volume: &HostVolume) -> Vec<(&'static str, String)> {
    vec![
        ("DHV_VOLUMES_DIR", settings.volumes_dir.to_string_lossy().into_owned()),
        ("DHV_PLUGIN_DIR", settings.plugin_dir.to_string_lossy().into_owned()),
        ("DHV_NAMESPACE", volume.namespace.clone()),
        ("DHV_VOLUME_NAME", volume.name.clone()),
        ("DHV_VOLUME_ID", volume.id.clone()),
        ("DHV_NODE_ID", settings.node_id.clone()),
        ("DHV_NODE_POOL", settings.node_pool.clone()),
        ("DHV_PARAMETERS", serde_json::json!(volume.parameters).to_string()),
    ]
}

fn parse_output(id: &str, operation: &'static str, stdout: &[u8]) -> Result<PluginOutput, Error> {
    serde_json::from_slice(stdout).map_err(|error| {
        let reason = format!("its output is not the expected JSON object of at most {MAX_OUTPUT_BYTES} bytes: {error}");
        Error::HostPlugin { id: id.to_owned(), operation, reason }
    })
}

/// Kills a plugin's process group on drop, unless the plugin has already exited.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        let _already_exited = self.0.map(|group| killpg(group, Signal::SIGKILL));
    }
}

/// Runs a plugin and returns its standard output if it succeeds.
pub(super) async fn run(
    settings: &HostVolumeSettings,
    id: &str,
    operation: &'static str,
    variables: Vec<(&'static str, String)>,
    timeout: Duration,
) -> Result<Vec<u8>, Error> {
    let plugin_error = |reason: String| Error::HostPlugin { id: id.to_owned(), operation, reason };
    if id.contains('/') {
        return Err(plugin_error(format!("a plugin's ID is the name of a file in {}", settings.plugin_dir.display())));
    }
    let program = settings.plugin_dir.join(id);
    let mut command = tokio::process::Command::new(&program);
    command.arg(operation).env_clear().env("PATH", PLUGIN_SEARCH_PATH).env("DHV_OPERATION", operation).envs(variables);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(|error| {
        plugin_error(format!("cannot run {}: {}", program.display(), describe_spawn_error(&program, &error)))
    })?;
    let mut group = ProcessGroupGuard(child.id().map(|id| Pid::from_raw(id.cast_signed())));

    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let (stdout_pipe, stderr_pipe) = (child.stdout.take(), child.stderr.take());
    let wait_for_exit = async {
        let read =
            async { tokio::join!(read_bounded(stdout_pipe, &mut stdout), read_bounded(stderr_pipe, &mut stderr)) };
        tokio::pin!(read);
        tokio::select! {
            _ = &mut read => child.wait().await,
            status = child.wait() => {
                drop(tokio::time::timeout(OUTPUT_GRACE, read).await);
                status
            }
        }
    };
    let status = tokio::time::timeout(timeout, wait_for_exit).await;
    let status = status.map_err(|_| plugin_error(format!("it did not finish within {timeout:?} and was killed")))?;
    group.0 = None;
    let status = status.map_err(|error| plugin_error(nomadd_text::error_chain(&error)))?;
    if status.success() {
        return Ok(stdout);
    }
    let reported = serde_json::from_slice::<PluginOutput>(&stdout).unwrap_or_default().error;
    let message = if reported.is_empty() { String::from_utf8_lossy(&stderr).into_owned() } else { reported };
    Err(plugin_error(format!("{status}: {}", message.trim().chars().take(MAX_MESSAGE_CHARS).collect::<String>())))
}

/// Explains a failed `exec`. For a script with CRLF line ends the kernel reports only that a file is missing.
fn describe_spawn_error(program: &std::path::Path, error: &std::io::Error) -> String {
    use std::io::Read as _;
    let mut head = Vec::new();
    drop(std::fs::File::open(program).and_then(|file| file.take(256).read_to_end(&mut head)));
    let first_line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if first_line.starts_with(b"\xef\xbb\xbf#!") {
        "the script starts with a byte order mark; save it as UTF-8 without one".to_owned()
    } else if first_line.starts_with(b"#!") && first_line.contains(&b'\r') {
        "the script has Windows (CRLF) line endings; convert them with dos2unix".to_owned()
    } else {
        nomadd_text::error_chain(error)
    }
}

/// Captures the first bytes of a stream and discards the rest, so that the plugin never blocks. A read error ends the
/// stream.
async fn read_bounded(stream: Option<impl AsyncRead + Unpin>, captured: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    drop((&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(captured).await);
    drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spawn_error_reports_crlf_and_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let explain = |script: &str| {
            std::fs::write(&file, script).unwrap();
            describe_spawn_error(file.path(), &std::io::Error::from_raw_os_error(2))
        };
        assert!(explain("#!/bin/sh\r\nexit 0\r\n").contains("CRLF"));
        assert!(explain("\u{feff}#!/bin/sh\n").contains("byte order mark"));
        assert_eq!(explain("#!/absent\n"), "No such file or directory");
    }
}
