//! Runs one CNI plugin, with limits on its run time and output size.
//!
//! A plugin that hangs is killed together with its process group.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

/// The plugin timeout. It is long because iptables waits for its lock and addresses may come from DHCP.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The limit of a plugin's standard output, in bytes.
const MAX_STDOUT: usize = 1 << 20;
/// How much of a plugin's standard error is kept, in bytes.
const MAX_STDERR: usize = 16 << 10;
/// How many characters of a plugin's error are shown.
const MAX_MESSAGE_CHARS: usize = 1000;
/// The `PATH` in which plugins find iptables and other tools, independent of the agent's.
const TOOL_SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A host port forwarded into the namespace, with CNI's field names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortMapping {
    /// The port on the host.
    #[serde(rename = "hostPort")]
    pub host_port: u16,
    /// The port inside.
    #[serde(rename = "containerPort")]
    pub container_port: u16,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// The host address. Empty means all addresses.
    #[serde(rename = "hostIP", default, skip_serializing_if = "String::is_empty")]
    pub host_ip: String,
}

/// The `CNI_*` environment of a plugin call.
#[derive(Clone, Debug)]
pub struct PluginEnv<'a> {
    /// `ADD` or `DEL`.
    pub command: &'a str,
    /// The container ID.
    pub container_id: &'a str,
    /// The network namespace's path; empty when it is gone.
    pub namespace: &'a Path,
    /// The interface inside the namespace.
    pub interface: &'a str,
    /// `KEY=VALUE;…`.
    pub cni_args: &'a str,
    /// The plugin search path, for plugins that delegate to others.
    pub cni_path: &'a str,
}

/// An error running a plugin.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// The plugin is not installed.
    #[error("the CNI plugin {name:?} is missing; looked for in {searched}")]
    Missing {
        /// The plugin.
        name: String,
        /// The directories searched.
        searched: String,
    },
    /// The plugin could not be started, or its pipes failed.
    #[error("cannot run the CNI plugin {}", program.display())]
    Io {
        /// The plugin's binary.
        program: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The plugin timed out.
    #[error("the CNI plugin {} was killed: it took more than {} s", program.display(), timeout.as_secs())]
    TimedOut {
        /// The plugin's binary.
        program: PathBuf,
        /// The timeout.
        timeout: Duration,
    },
    /// The plugin's output exceeded the limit.
    #[error("the CNI plugin {} was killed: its output is longer than {MAX_STDOUT} bytes", program.display())]
    OutputTooLarge {
        /// The plugin's binary.
        program: PathBuf,
    },
    /// The plugin reported an error.
    #[error("the CNI plugin {name:?} failed: {reason}")]
    Failed {
        /// The plugin.
        name: String,
        /// The plugin's message.
        reason: String,
    },
    /// The plugin's output is not a valid result.
    #[error("the CNI plugin {name:?} returned an invalid result: {reason}")]
    InvalidResult {
        /// The plugin.
        name: String,
        /// What is wrong.
        reason: String,
    },
}

/// Finds a plugin in the first directory that has it.
pub fn find(directories: &[PathBuf], name: &str) -> Result<PathBuf, PluginError> {
    let found = directories.iter().map(|directory| directory.join(name)).find(|path| path.is_file());
    found.ok_or_else(|| PluginError::Missing { name: name.to_owned(), searched: search_path(directories) })
}

/// Formats directories as `CNI_PATH`.
pub fn search_path(directories: &[PathBuf]) -> String {
    directories.iter().map(|directory| directory.display().to_string()).collect::<Vec<_>>().join(":")
}

/// Calls a plugin and returns its standard output.
pub async fn call(
    program: &Path,
    env: &PluginEnv<'_>,
    input: &Value,
    timeout: Duration,
) -> Result<Vec<u8>, PluginError> {
    let PluginEnv { command, container_id, namespace, interface, cni_args, cni_path } = env;
    let mut process = Command::new(program);
    process
        .env("CNI_COMMAND", command)
        .env("CNI_CONTAINERID", container_id)
        .env("CNI_NETNS", namespace)
        .env("CNI_IFNAME", interface)
        .env("CNI_ARGS", cni_args)
        .env("CNI_PATH", cni_path);
    let PluginOutput { success, stdout, stderr_prefix } =
        run(process, program, input.to_string().as_bytes(), timeout).await?;
    if success {
        return Ok(stdout);
    }
    let name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Err(PluginError::Failed { name, reason: error_message(&stdout, &stderr_prefix) })
}

/// The exit status and output of a process.
pub struct PluginOutput {
    /// Whether it exited with 0.
    pub success: bool,
    /// Its standard output.
    pub stdout: Vec<u8>,
    /// The beginning of its standard error.
    pub stderr_prefix: Vec<u8>,
}

/// Runs a process to completion with only the environment variables set on `command`.
pub async fn run(
    mut command: Command,
    program: &Path,
    input: &[u8],
    timeout: Duration,
) -> Result<PluginOutput, PluginError> {
    let io_error = |source| PluginError::Io { program: program.to_owned(), source };
    let environment: Vec<_> =
        command.as_std().get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect();
    command
        .env_clear()
        .envs(environment)
        .env("PATH", TOOL_SEARCH_PATH)
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    let mut child = command.spawn().map_err(io_error)?;
    let result = tokio::time::timeout(timeout, communicate(&mut child, input)).await;
    let outcome = match result {
        Err(_) => Err(PluginError::TimedOut { program: program.to_owned(), timeout }),
        Ok(Ok(Some(output))) => return Ok(output),
        Ok(Ok(None)) => Err(PluginError::OutputTooLarge { program: program.to_owned() }),
        Ok(Err(source)) => Err(io_error(source)),
    };
    // Kill its children too, such as iptables and delegated plugins.
    if let Some(group) = child.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed())) {
        let _ignored = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
    }
    drop(child.kill().await);
    outcome
}

/// Writes the input and collects the output. Returns `None` if the output exceeds the limit.
async fn communicate(child: &mut Child, input: &[u8]) -> io::Result<Option<PluginOutput>> {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (Some(mut stdin), Some(stdout), Some(mut stderr)) = (stdin, stdout, stderr) else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    let write_input = async move {
        // A plugin that does not read its input may still succeed.
        drop(stdin.write_all(input).await);
        drop(stdin.shutdown().await);
    };
    let mut stdout_bytes = Vec::new();
    let read_output = async {
        let read = stdout.take(MAX_STDOUT as u64 + 1).read_to_end(&mut stdout_bytes).await?;
        Ok::<bool, io::Error>(read <= MAX_STDOUT)
    };
    let ((), within_limit, stderr_prefix) = tokio::join!(write_input, read_output, read_prefix(&mut stderr));
    if !within_limit? {
        return Ok(None);
    }
    let status = child.wait().await?;
    Ok(Some(PluginOutput { success: status.success(), stdout: stdout_bytes, stderr_prefix: stderr_prefix? }))
}

/// Drains a stream and returns its first bytes.
async fn read_prefix(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let (mut prefix, mut buffer) = (Vec::new(), [0; 4096]);
    loop {
        let read = stream.read(&mut buffer).await?;
        if read == 0 {
            return Ok(prefix);
        }
        let len = MAX_STDERR.saturating_sub(prefix.len()).min(read);
        prefix.extend_from_slice(&buffer[..len]);
    }
}

/// A one-line error message: CNI's `msg` and `details`, or else the raw output.
fn error_message(stdout_bytes: &[u8], stderr_prefix: &[u8]) -> String {
    let value: Option<Value> = serde_json::from_slice(stdout_bytes).ok();
    let text = |key: &str| value.as_ref().and_then(|value| value[key].as_str()).unwrap_or_default().trim().to_owned();
    let (message, details) = (text("msg"), text("details"));
    let full_text = match (message.is_empty(), details.is_empty()) {
        (false, false) => format!("{message}: {details}"),
        (false, true) => message,
        _ if stderr_prefix.is_empty() => String::from_utf8_lossy(stdout_bytes).into_owned(),
        _ => String::from_utf8_lossy(stderr_prefix).into_owned(),
    };
    let line: String =
        full_text.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_MESSAGE_CHARS).collect();
    if line.is_empty() { "it gave no reason".to_owned() } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_is_one_line() {
        for (stdout_bytes, stderr_prefix, expected) in [
            (r#"{"code":11,"msg":"no address","details":"all\ntaken"}"#, "", "no address: all taken"),
            (r#"{"msg":"no address"}"#, "noise", "no address"),
            ("", "panic:\nx", "panic: x"),
            ("strange", "", "strange"),
            ("", "", "it gave no reason"),
        ] {
            assert_eq!(error_message(stdout_bytes.as_bytes(), stderr_prefix.as_bytes()), expected);
        }
    }

    #[tokio::test]
    async fn kills_a_process_that_hangs_or_exceeds_the_output_limit() {
        let run_shell = async |script: &str, timeout| {
            let mut command = Command::new("/bin/sh");
            command.args(["-c", script]);
            run(command, Path::new("/bin/sh"), b"x", timeout).await.err().map(|error| error.to_string())
        };
        let slow = run_shell("sleep 1000 & sleep 1000", Duration::from_millis(50)).await.unwrap();
        assert!(slow.contains("took more than"), "{slow}");
        let endless =
            run_shell("while :; do echo xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx; done", TIMEOUT).await.unwrap();
        assert!(endless.contains("longer than"), "{endless}");
        assert_eq!(run_shell("cat >/dev/null", TIMEOUT).await, None);
    }
}
