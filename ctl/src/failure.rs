//! Exit codes and error messages of commands.

use nomadd_api::ApiError;

/// A failed command. Its message is printed to standard error.
#[derive(Debug)]
pub struct Failure {
    /// The exit code, which is 1 unless a command defines another.
    pub code: u8,
    /// The message. If it is empty, nothing is printed.
    pub message: String,
}

/// The exit code of a command, or its failure.
pub type CommandResult = Result<u8, Failure>;

/// The exit code that shells report for SIGPIPE.
const EXIT_BROKEN_PIPE: u8 = 141;

/// The text with which servers reject a request while there is no leader.
const NO_LEADER: &str = "No cluster leader";

/// Whether a request failed because the cluster has no leader. The API has no status code for it.
pub fn is_no_leader(error: &ApiError) -> bool {
    matches!(error, ApiError::Status { body, .. } if body.contains(NO_LEADER))
}

/// Removes errno numbers from a message and escapes control characters other than line breaks and tabs.
fn sanitize(message: &str) -> String {
    crate::text::printable_lines(&nomadd_text::without_errno(message))
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&sanitize(&self.message))
    }
}

impl Failure {
    /// An ordinary failure, exit code 1.
    pub fn new(message: impl Into<String>) -> Self {
        Self { code: 1, message: sanitize(&message.into()) }
    }
    /// A failed request: `Error <action>: <cause>`, with advice if there is any.
    pub fn from_api_error(action: &str, error: &ApiError) -> Self {
        let hint = match error {
            ApiError::Unreachable { address, .. } => format!("\n{}", unreachable_advice(address)),
            // A server that knows the cause appends it after a colon, and general advice would only distract from it.
            ApiError::Status { body, .. } if body.ends_with(NO_LEADER) => format!("\n{}", no_leader_advice()),
            _ => String::new(),
        };
        Self::new(format!("Error {action}: {}{hint}", format_error_chain(error)))
    }
    /// A failure to write the output, such as a full disk. A broken pipe, as in `nomadctl alloc logs ID | head -1`,
    /// exits without a message.
    pub fn from_write_error(error: &std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Self { code: EXIT_BROKEN_PIPE, message: String::new() },
            _ => Self::new(format!("Error writing the output: {error}")),
        }
    }
    /// A usage error, followed by a pointer to the command's help.
    pub fn usage(message: &str, command: &str) -> Self {
        Self::new(format!("{message}\nFor additional help try '{} {command} -help'", program_name()))
    }
}

/// The name that this program was started under: `nomadctl` or `nomad`.
pub fn program_name() -> &'static str {
    let name = std::env::args_os().next().unwrap_or_default();
    let name = std::path::Path::new(&name).file_name().unwrap_or_default();
    if name == "nomad" { "nomad" } else { "nomadctl" }
}

/// Formats a command to suggest, with `-namespace` if needed. `name` may include flags.
pub fn suggested_command(name: &str, namespace: &str, arguments: &str) -> String {
    let program = program_name();
    let arguments = crate::text::printable(arguments);
    match namespace {
        "" | "default" => format!("{program} {name} {arguments}"),
        namespace => format!("{program} {name} -namespace {namespace} {arguments}"),
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::new(format!("{error:#}"))
    }
}

/// Advice for an unreachable agent. `-dev` is offered only for trying out, because such an agent starts with empty
/// state.
fn unreachable_advice(address: &nomadd_api::Address) -> String {
    format!(
        "No agent responds at {address}. On its host, check the service with 'systemctl status nomadd' and the \
         setup with '{} doctor'.\nSelect another agent with -address or NOMAD_ADDR; to try nomadd out, start one \
         with 'nomadd agent -dev'",
        program_name()
    )
}

/// Advice for a cluster without a leader. It says to keep the data, because wiping a server may lose the cluster's
/// state.
fn no_leader_advice() -> String {
    format!(
        "A quorum (more than half) of the servers must be running and connected: '{program} server members' shows \
         which are missing.\nA new cluster elects a leader when bootstrap_expect servers of one region have joined: \
         connect them with '{program} server join ADDRESS'.\nIn an existing cluster, restart the servers with their \
         data. If they are lost, see operations.md, \"Recover from lost quorum\"",
        program = program_name()
    )
}

/// Formats an error with its sources for the terminal.
///
/// The API rejects invalid input with status 400 or, as Nomad does, 500. Those codes are left out, because they
/// suggest a fault of the server.
pub fn format_error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    match error.downcast_ref::<ApiError>() {
        Some(error @ ApiError::Status { status: 400 | 500, body }) if !body.is_empty() => sanitize(&error.reason()),
        _ => sanitize(&nomadd_text::error_chain(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_agent_and_missing_leader_errors_include_advice() {
        let address = "http://10.0.0.1:4646".parse().unwrap();
        let error = std::io::ErrorKind::ConnectionRefused.into();
        let unreachable = ApiError::Unreachable { request: "Get".to_owned(), address, error };
        let no_leader = ApiError::Status { status: 500, body: "No cluster leader".to_owned() };
        for (error, advice) in [(unreachable, "systemctl status nomadd"), (no_leader, "server members")] {
            let message = Failure::from_api_error("querying jobs", &error).message;
            let (first, next) = message.split_once('\n').unwrap();
            assert!(first.starts_with("Error querying jobs: ") && next.contains(advice), "{message}");
        }
    }

    fn message(status: u16, body: &str) -> String {
        Failure::from_api_error("applying namespace", &ApiError::Status { status, body: body.to_owned() }).message
    }

    #[test]
    fn rejected_input_is_reported_without_the_status_code() {
        assert_eq!(message(500, "invalid name"), "Error applying namespace: invalid name");
        assert_eq!(message(400, "invalid name"), "Error applying namespace: invalid name");
        assert!(message(403, "Permission denied").contains("Unexpected response code: 403 (Permission denied)"));
        assert!(message(500, "").contains("Unexpected response code: 500"));
    }

    #[test]
    fn a_known_cause_replaces_the_general_advice() {
        assert!(!message(500, "No cluster leader: 2 servers are in other regions").contains("server join"));
    }

    #[test]
    fn messages_have_no_errno_and_no_control_characters() {
        let failure = Failure::new("a\u{1b}[31m\r:\n\t* Permission denied (os error 13)");
        assert_eq!(failure.to_string(), "a\\x1b[31m\\r:\n\t* Permission denied");
    }
}
