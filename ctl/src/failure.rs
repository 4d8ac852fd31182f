//! How a command ends: its exit code, and what it says when it failed.

use nomadd_api::ApiError;

/// A failed command. Printed to standard error as it is.
#[derive(Debug)]
pub struct Failure {
    /// The exit code; Nomad's 1 unless something else is known.
    pub code: u8,
    /// What is printed.
    pub message: String,
}

/// What a command returns: its exit code.
pub type Outcome = Result<u8, Failure>;

/// The exit code that shells give to a program whose reader has gone.
const READER_GONE: u8 = 141;

impl Failure {
    /// An ordinary failure, exit code 1.
    pub fn new(message: impl Into<String>) -> Self {
        Self { code: 1, message: message.into() }
    }
    /// A failed request: `Error doing x: Unexpected response code: 500 (…)`.
    pub fn request(doing: &str, error: &ApiError) -> Self {
        let hint = match error {
            ApiError::Unreachable { address, .. } => format!("\n{}", nobody(address)),
            ApiError::Status { body, .. } if body.contains("No cluster leader") => format!("\n{}", no_leader()),
            _ => String::new(),
        };
        Self::new(format!("Error {doing}: {}{hint}", chain(error)))
    }
    /// Output that cannot be written, as on a full disk: a part of it must not pass for all. That nobody reads any more, as in
    /// `nomadctl alloc logs ID | head -1`, is nothing to report.
    pub fn unwritten(error: &std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Self { code: READER_GONE, message: String::new() },
            _ => Self::new(format!("Error writing the output: {error}")),
        }
    }
    /// A wrong use: one sentence, then where help is.
    pub fn usage(sentence: &str, command: &str) -> Self {
        Self::new(format!("{sentence}\nFor additional help try '{} {command} -help'", program()))
    }
}

/// The name that this program was started under: `nomadctl` or `nomad`.
pub fn program() -> &'static str {
    let name = std::env::args_os().next().unwrap_or_default();
    let name = std::path::Path::new(&name).file_name().unwrap_or_default();
    if name == "nomad" { "nomad" } else { "nomadctl" }
}

/// A command of this program for something in a namespace, as it can be copied. `name` may have flags behind it.
pub fn command(name: &str, namespace: &str, arguments: &str) -> String {
    let program = program();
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

/// What helps when no agent answers. One with -dev is for trying out: started in the place of another it would be empty.
fn nobody(address: &nomadd_api::Address) -> String {
    format!(
        "No agent answers at {address}. On its host 'systemctl status nomadd' shows its service, \
         '{} doctor' what hinders it.\n\
         Name another agent with -address or NOMAD_ADDR; to try nomadd out, start one with 'nomadd agent -dev'",
        program()
    )
}

/// What helps when the servers have no leader. Who clears the data of one to begin anew may lose it all.
fn no_leader() -> String {
    format!(
        "More than half of the servers must run and reach each other: '{program} server members' shows who is missing.\n\
         A new cluster begins when as many servers know each other as their bootstrap_expect says: \
         '{program} server join ADDRESS' brings them together.\n\
         Start those of an old one again with the data that they have; how to go on without them is in operations.md, \
         \"Recover from lost quorum\"",
        program = program()
    )
}

/// An error with its causes on one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_gets_no_answer_is_told_what_helps_a_cluster() {
        let address = "http://10.0.0.1:4646".parse().unwrap();
        let error = std::io::ErrorKind::ConnectionRefused.into();
        let nobody = ApiError::Unreachable { request: "Get".to_owned(), address, error };
        let no_leader = ApiError::Status { status: 500, body: "No cluster leader".to_owned() };
        for (error, helps) in [(nobody, "systemctl status nomadd"), (no_leader, "server members")] {
            let message = Failure::request("querying jobs", &error).message;
            let (first, next) = message.split_once('\n').unwrap();
            assert!(first.starts_with("Error querying jobs: ") && next.contains(helps), "{message}");
        }
    }
}
