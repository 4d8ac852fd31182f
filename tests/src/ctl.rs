//! Runs the nomadctl binary and parses its output.

use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};

use tokio::io::AsyncWriteExt as _;

use crate::agent::binary_path;
use crate::wait::wait_until;

/// The exit code and output of a finished command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// The exit code.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl From<std::process::Output> for CommandOutput {
    fn from(output: std::process::Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl CommandOutput {
    /// Returns standard output; panics with all output if the command failed.
    #[track_caller]
    pub fn expect_ok(self) -> String {
        assert!(self.code == 0, "exit code {}\n--- stdout\n{}\n--- stderr\n{}", self.code, self.stdout, self.stderr);
        self.stdout
    }
    /// The rows of the printed table, or none if there is no table.
    pub fn rows(&self, header_prefix: &str) -> Vec<std::collections::BTreeMap<String, String>> {
        if self.stdout.lines().any(|line| line.starts_with(header_prefix)) {
            parse_table(&self.stdout, header_prefix)
        } else {
            Vec::new()
        }
    }
    /// Panics unless the command exited with this code.
    #[track_caller]
    pub fn expect_code(self, code: i32) -> Self {
        assert!(
            self.code == code,
            "exit code {}, not {code}\n--- stdout\n{}\n--- stderr\n{}",
            self.code,
            self.stdout,
            self.stderr
        );
        self
    }
}

/// Runs nomadctl against an agent's address, ignoring the caller's `NOMAD_*` variables.
pub async fn ctl(address: &str, arguments: &[&str], directory: &Path) -> CommandOutput {
    ctl_with_input(address, arguments, directory, "").await
}

/// Like [`ctl`], with text on standard input.
pub async fn ctl_with_input(address: &str, arguments: &[&str], directory: &Path, input: &str) -> CommandOutput {
    let mut command = tokio::process::Command::new(binary_path("nomadctl"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("NOMAD_")) {
        command.env_remove(name);
    }
    let mut child = command
        .args(arguments)
        .env("NOMAD_ADDR", address)
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("nomadctl starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(input.as_bytes()).await.expect("the input is written");
    drop(stdin);
    let output = child.wait_with_output().await.expect("nomadctl exits");
    output.into()
}

/// A command in the background; killed when dropped.
pub struct BackgroundCommand {
    child: Child,
    stdout_path: PathBuf,
}

impl BackgroundCommand {
    pub(crate) fn start(address: &str, arguments: &[&str], directory: &Path, name: &str) -> Self {
        let stdout_path = directory.join(format!("{name}.out"));
        let file = |path: &Path| std::fs::File::create(path).expect("a file for its output");
        let child = std::process::Command::new(binary_path("nomadctl"))
            .args(arguments)
            .env("NOMAD_ADDR", address)
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(file(&stdout_path))
            .stderr(file(&directory.join(format!("{name}.err"))))
            .spawn()
            .expect("nomadctl starts");
        Self { child, stdout_path }
    }
    /// The output so far.
    pub fn stdout(&self) -> String {
        std::fs::read_to_string(&self.stdout_path).unwrap_or_default()
    }
    /// Waits until standard output contains `text`.
    pub async fn wait_for_output(&self, text: &str) {
        wait_until(&format!("{text:?} is printed"), || async {
            let output = self.stdout();
            if output.contains(text) { Ok(()) } else { Err(output) }
        })
        .await;
    }
    /// Sends SIGINT.
    pub fn interrupt(&self) {
        let status = std::process::Command::new("kill").args(["-INT", &self.child.id().to_string()]).status();
        assert!(status.expect("kill runs").success());
    }
    /// Waits for the command to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        loop {
            if let Some(status) = self.child.try_wait().expect("the child can be waited for") {
                return status;
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        let _ignored = self.child.kill();
        let _status = self.child.wait();
    }
}

/// Parses a table as Nomad prints it: columns are separated by two or more spaces, and the header is the first line
/// with the given prefix.
#[track_caller]
pub fn parse_table(text: &str, header_prefix: &str) -> Vec<std::collections::BTreeMap<String, String>> {
    let mut lines = text.lines().skip_while(|line| !line.starts_with(header_prefix));
    let header = lines.next().unwrap_or_else(|| panic!("no table that begins with {header_prefix:?} in:\n{text}"));
    let is_column_start =
        |offset: &usize| *offset == 0 || (header[..*offset].ends_with("  ") && !header[*offset..].starts_with(' '));
    let starts: Vec<usize> = (0..header.len()).filter(is_column_start).collect();
    let cell = |line: &str, column: usize| {
        let end = starts.get(column + 1).copied().unwrap_or(usize::MAX);
        line.chars().skip(starts[column]).take(end - starts[column]).collect::<String>().trim().to_owned()
    };
    let row = |line: &str| (0..starts.len()).map(|column| (cell(header, column), cell(line, column))).collect();
    lines.take_while(|line| !line.trim().is_empty()).map(row).collect()
}

/// The value after `key = ` or `key: ` in a text.
#[track_caller]
pub fn value_for_key(text: &str, key: &str) -> String {
    let found = text.lines().find_map(|line| {
        let rest = line.trim().strip_prefix(key)?.trim_start();
        rest.strip_prefix('=').or_else(|| rest.strip_prefix(':')).map(|value| value.trim().to_owned())
    });
    found.unwrap_or_else(|| panic!("no {key:?} in:\n{text}"))
}
