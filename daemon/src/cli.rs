//! Parses the command line. Flags take one or two dashes.
//!
//! Agent flags are translated to configuration text with the highest precedence, so that a flag and its key always mean
//! the same.

use std::fmt;
use std::path::PathBuf;

use nomadd_config::Mode;

use crate::doctor;

/// The command to run.
#[derive(Debug)]
pub enum Action {
    /// Run the agent.
    Agent(AgentOptions),
    /// Validate configuration files and directories.
    Validate(Vec<PathBuf>),
    /// Check the host.
    Doctor(doctor::Options),
    /// Show a snapshot file's metadata.
    InspectSnapshot(PathBuf),
    /// Print the version.
    Version,
    /// Print a help text.
    Help(&'static str),
}

/// The options of `nomadd agent`.
#[derive(Debug, Default)]
pub struct AgentOptions {
    /// `-dev`, or as configured.
    pub mode: Mode,
    /// Configuration files and directories, in order.
    pub files: Vec<PathBuf>,
    /// The other flags, as configuration snippets.
    pub flags: Vec<String>,
}

/// A usage error.
#[derive(Debug)]
pub struct UsageError {
    message: String,
    exit_code: u8,
}

impl UsageError {
    fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 1 }
    }
    /// The exit code.
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }
}
impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// How a flag becomes configuration.
enum Flag {
    /// `-flag=value` sets a string. The path is the enclosing blocks, then the key.
    Text(&'static [&'static str]),
    /// `-flag=value` sets a number.
    Number(&'static [&'static str]),
    /// `-flag` or `-flag=true` sets a boolean.
    Bool(&'static [&'static str]),
    /// `-flag=a,b` adds to a list.
    List(&'static [&'static str]),
    /// `-flag=key=value` adds to a map.
    KeyValue(&'static [&'static str]),
    /// `-flag=value` belongs to a block that has no key for it; the value is dropped.
    Ignored(&'static [&'static str]),
}

const FLAGS: &[(&str, Flag)] = &[
    ("bind", Flag::Text(&["bind_addr"])),
    ("region", Flag::Text(&["region"])),
    ("dc", Flag::Text(&["datacenter"])),
    ("node", Flag::Text(&["name"])),
    ("data-dir", Flag::Text(&["data_dir"])),
    ("plugin-dir", Flag::Text(&["plugin_dir"])),
    ("log-level", Flag::Text(&["log_level"])),
    ("log-json", Flag::Bool(&["log_json"])),
    ("log-file", Flag::Text(&["log_file"])),
    ("log-include-location", Flag::Bool(&["log_include_location"])),
    ("server", Flag::Bool(&["server", "enabled"])),
    ("bootstrap-expect", Flag::Number(&["server", "bootstrap_expect"])),
    ("encrypt", Flag::Text(&["server", "encrypt"])),
    ("raft-protocol", Flag::Number(&["server", "raft_protocol"])),
    ("join", Flag::List(&["server", "start_join"])),
    ("retry-join", Flag::List(&["server", "retry_join"])),
    ("retry-max", Flag::Number(&["server", "retry_max"])),
    ("retry-interval", Flag::Text(&["server", "retry_interval"])),
    ("rejoin", Flag::Bool(&["server", "rejoin_after_leave"])),
    ("client", Flag::Bool(&["client", "enabled"])),
    ("state-dir", Flag::Text(&["client", "state_dir"])),
    ("alloc-dir", Flag::Text(&["client", "alloc_dir"])),
    ("servers", Flag::List(&["client", "servers"])),
    ("node-class", Flag::Text(&["client", "node_class"])),
    ("node-pool", Flag::Text(&["client", "node_pool"])),
    ("meta", Flag::KeyValue(&["client", "meta"])),
    ("network-interface", Flag::Text(&["client", "network_interface"])),
    ("preferred-address-family", Flag::Text(&["client", "preferred_address_family"])),
    ("network-speed", Flag::Number(&["client", "network_speed"])),
    ("host-volumes-dir", Flag::Text(&["client", "host_volumes_dir"])),
    ("host-volume-plugin-dir", Flag::Text(&["client", "host_volume_plugin_dir"])),
    ("client-intro-token", Flag::Ignored(&["server", "client_introduction"])),
    ("acl-enabled", Flag::Bool(&["acl", "enabled"])),
    ("acl-replication-token", Flag::Text(&["acl", "replication_token"])),
];

/// Blocks whose keys all have flags: `-consul-ca-file` sets `consul.ca_file`.
const FLAG_BLOCKS: &[&str] = &["consul", "vault"];
/// The boolean flags of those blocks.
const BLOCK_BOOL_FLAGS: &[&str] = &[
    "consul-auto-advertise",
    "consul-checks-use-advertise",
    "consul-client-auto-join",
    "consul-server-auto-join",
    "consul-ssl",
    "consul-verify-ssl",
    "vault-allow-unauthenticated",
    "vault-enabled",
    "vault-tls-skip-verify",
];

/// The block and key of a `-consul-*` or `-vault-*` flag.
fn block_flag(name: &str) -> Option<(&'static str, String)> {
    let match_block =
        |block: &&'static str| Some((*block, name.strip_prefix(block)?.strip_prefix('-')?.replace('-', "_")));
    FLAG_BLOCKS.iter().find_map(match_block)
}

/// Parses the command line.
pub fn parse(arguments: &[String]) -> Result<Action, UsageError> {
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let has_help_flag = |args: &[&str]| args.iter().any(|arg| matches!(*arg, "-h" | "-help" | "--help"));
    match args.as_slice() {
        ["agent", rest @ ..] if has_help_flag(rest) => Ok(Action::Help(AGENT_HELP)),
        ["agent", rest @ ..] => agent_options(rest).map(Action::Agent),
        ["config", "validate", rest @ ..] if rest.is_empty() || has_help_flag(rest) => {
            if rest.is_empty() {
                return Err(UsageError::new(
                    "Must specify at least one config file or directory\nFor additional help try 'nomadd config validate -help'",
                ));
            }
            Ok(Action::Help(VALIDATE_HELP))
        }
        ["config", "validate", rest @ ..] => Ok(Action::Validate(rest.iter().map(PathBuf::from).collect())),
        ["doctor", rest @ ..] if has_help_flag(rest) => Ok(Action::Help(DOCTOR_HELP)),
        ["doctor", rest @ ..] => doctor_options(rest).map(Action::Doctor),
        ["snapshot", "inspect", file] if !has_help_flag(&[file]) => Ok(Action::InspectSnapshot(PathBuf::from(file))),
        ["snapshot", ..] => Err(UsageError::new(
            "Usage: nomadd snapshot inspect <file>\n\n  Verifies a file written by 'nomadctl operator snapshot \
             save' and prints its metadata.",
        )),
        ["version" | "-v" | "-version" | "--version", ..] => Ok(Action::Version),
        [] => Err(UsageError { message: HELP.trim_end().to_owned(), exit_code: 127 }),
        ["-h" | "-help" | "--help" | "help", ..] => Ok(Action::Help(HELP)),
        [other, ..] => Err(UsageError {
            message: format!(
                "nomadd has no command {other:?}; use nomadctl for jobs, nodes and allocations.\n\n{}",
                HELP.trim_end()
            ),
            exit_code: 127,
        }),
    }
}

fn agent_options(args: &[&str]) -> Result<AgentOptions, UsageError> {
    let mut options = AgentOptions::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let Some(flag) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).filter(|flag| !flag.is_empty())
        else {
            return Err(UsageError::new(format!(
                "Unexpected extra argument: {arg:?}\nFor additional help try 'nomadd agent -help'"
            )));
        };
        let (name, inline_value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (flag, None),
        };
        let mut value = || {
            inline_value
                .or_else(|| args.next().copied())
                .ok_or_else(|| UsageError::new(format!("flag needs an argument: -{name}")))
        };
        match name {
            "config" => options.files.push(PathBuf::from(value()?)),
            "dev" => options.mode = if parse_bool(name, inline_value)? { Mode::Development } else { Mode::Normal },
            _ => {
                let Some((_, flag)) = FLAGS.iter().find(|(known, _)| *known == name) else {
                    if let Some((block, key)) = block_flag(name) {
                        let is_bool = BLOCK_BOOL_FLAGS.contains(&name);
                        let text = if is_bool { parse_bool(name, inline_value)?.to_string() } else { quoted(value()?) };
                        push_snippet(&mut options.flags, &[block, &key], &text);
                        continue;
                    }
                    return Err(UsageError::new(format!(
                        "flag provided but not defined: -{name}{}\nFor additional help try 'nomadd agent -help'",
                        suggestion(name)
                    )));
                };
                match flag {
                    Flag::Text(path) => push_snippet(&mut options.flags, path, &quoted(value()?)),
                    Flag::Number(path) => {
                        let text = value()?;
                        if text.parse::<i64>().is_err() {
                            return Err(UsageError::new(format!(
                                "invalid value {text:?} for flag -{name}: a number is expected"
                            )));
                        }
                        push_snippet(&mut options.flags, path, text);
                    }
                    Flag::Bool(path) => push_snippet(
                        &mut options.flags,
                        path,
                        if parse_bool(name, inline_value)? { "true" } else { "false" },
                    ),
                    Flag::List(path) => {
                        let items: Vec<String> = value()?.split(',').map(|item| quoted(item.trim())).collect();
                        push_snippet(&mut options.flags, path, &format!("[{}]", items.join(", ")));
                    }
                    Flag::KeyValue(path) => {
                        let text = value()?;
                        let (key, value) = text.split_once('=').ok_or_else(|| {
                            UsageError::new(format!("invalid value {text:?} for flag -{name}: KEY=VALUE is expected"))
                        })?;
                        push_snippet(&mut options.flags, path, &format!("{{ {} = {} }}", quoted(key), quoted(value)));
                    }
                    Flag::Ignored(path) => {
                        value()?;
                        push_snippet(&mut options.flags, path, "{}");
                    }
                }
            }
        }
    }
    Ok(options)
}

fn doctor_options(args: &[&str]) -> Result<doctor::Options, UsageError> {
    let mut options = doctor::Options::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let flag = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).unwrap_or_default();
        let (name, inline_value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        match name {
            "json" => {
                options.format =
                    if parse_bool(name, inline_value)? { doctor::Format::Json } else { doctor::Format::Text }
            }
            "config" => {
                let value = inline_value.or_else(|| args.next().copied());
                let value = value.ok_or_else(|| UsageError::new("flag needs an argument: -config"))?;
                options.files.push(PathBuf::from(value));
            }
            _ => {
                return Err(UsageError {
                    message: format!("unknown flag {arg:?} for doctor\n\n{}", DOCTOR_HELP.trim_end()),
                    exit_code: 2,
                });
            }
        }
    }
    Ok(options)
}

fn parse_bool(name: &str, inline_value: Option<&str>) -> Result<bool, UsageError> {
    match inline_value {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => {
            Err(UsageError::new(format!("invalid boolean value {other:?} for -{name}: true or false is expected")))
        }
    }
}

/// Appends a snippet that sets the key at `path`. Each flag is its own snippet and overrides earlier ones.
fn push_snippet(snippets: &mut Vec<String>, path: &[&str], value: &str) {
    match path {
        [key] => snippets.push(format!("{key} = {value}\n")),
        [block, key] => snippets.push(format!("{block} {{\n  {key} = {value}\n}}\n")),
        _ => {}
    }
}

/// Quotes a string for HCL. `${` is escaped, because the parser would take everything up to the closing brace
/// literally.
fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        text.replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
            .replace('\r', "\\r")
            .replace("${", "\\x24{")
    )
}

fn suggestion(name: &str) -> String {
    let known = FLAGS.iter().map(|(known, _)| *known).chain(["config", "dev"]);
    nomadd_text::closest_match(name, known).map(|known| format!("; did you mean -{known}?")).unwrap_or_default()
}

const HELP: &str = "\
Usage: nomadd <command> [args]

Commands:
    agent              Run an agent: server, client or both
    config validate    Validate configuration files and directories
    doctor             Check whether this host can run an agent and tasks
    snapshot inspect   Show the metadata of a snapshot file
    version            Print the version

Use nomadctl to manage jobs, nodes and allocations.
";

const VALIDATE_HELP: &str = "\
Usage: nomadd config validate <path> [<path>...]

  Validates agent configuration files and directories (*.hcl, *.json), merged
  in the given order. Exits with 1 if the configuration has an error. Keys
  without effect and files that are missing on this host are warnings.
";

const DOCTOR_HELP: &str = "\
Usage: nomadd doctor [options]

  Checks kernel, cgroups, systemd, CNI plugins, iptables, clock, disks, ports
  and the agent's configuration, and suggests a repair for each problem. Works
  with or without a running agent. Exits with 0 if there is at most advice, 1 if
  there are problems, and 2 if something could not be checked.

  -config=<path>    Configuration file or directory; repeatable
                    (default /etc/nomad.d)
  -json             Print the findings as JSON
";

const AGENT_HELP: &str = "\
Usage: nomadd agent [options]

  Runs an agent until it is interrupted. Flags override configuration files.

General:
  -config=<path>           Configuration file or directory; repeatable
  -dev                     Server and client on 127.0.0.1, with temporary state
  -bind=<addr>             Address to listen on (default 0.0.0.0)
  -data-dir=<path>         Directory for the agent's state
  -dc=<name>               Datacenter (default dc1)
  -region=<name>           Region (default global)
  -node=<name>             Name of this agent (default: the host's name)
  -log-level=<level>       TRACE, DEBUG, INFO, WARN or ERROR
  -log-json                Log lines as JSON
  -log-file=<path>         Also log to a file

Server:
  -server                  Enable the server
  -bootstrap-expect=<n>    Number of servers that bootstrap a new cluster

Client:
  -client                  Enable the client
  -state-dir=<path>        Directory for the client's state
  -alloc-dir=<path>        Directory for allocations
  -node-class=<class>      Node class
  -node-pool=<pool>        Node pool
  -meta=<key>=<value>      Node metadata; repeatable
  -network-interface=<if>  Interface on which to allocate ports
  -preferred-address-family=<family>
                           Family to prefer for ports: ipv4 or ipv6

The flags -consul-* and -vault-* set the keys of the consul and vault blocks:
-consul-ca-file sets consul.ca_file.
";

#[cfg(test)]
mod tests {
    use super::*;

    fn agent_flags(args: &[&str]) -> Result<AgentOptions, UsageError> {
        agent_options(args)
    }

    #[test]
    fn flags_become_configuration_in_their_order() {
        let options = agent_flags(&[
            "-dev",
            "--config=a.hcl",
            "-config",
            "b",
            "-meta=rack=r1",
            "-log-level",
            "WARN",
            "-client=false",
        ])
        .unwrap();
        assert_eq!(options.mode, Mode::Development);
        assert_eq!(options.files, [PathBuf::from("a.hcl"), PathBuf::from("b")]);
        assert_eq!(
            options.flags.concat(),
            "client {\n  meta = { \"rack\" = \"r1\" }\n}\nlog_level = \"WARN\"\nclient {\n  enabled = false\n}\n"
        );
    }

    #[test]
    fn flag_values_are_taken_literally() {
        let value = r#"${attr.x} "\n" $${ "#;
        let pair = format!("odd={value}");
        let flags = agent_flags(&["-data-dir=/data", "-client", "-meta", &pair]).unwrap().flags;
        let interfaces = nomadd_config::Interfaces::default();
        let config = nomadd_config::load(Mode::Normal, &[], &flags, &interfaces).unwrap().config;
        assert_eq!(config.client.meta["odd"], value);
    }

    #[test]
    fn consul_vault_and_ignored_flags_become_configuration() {
        let args =
            ["-consul-ca-file", "/ca.pem", "-consul-ssl", "-vault-enabled=false", "-client-intro-token=x.y", "-client"];
        let expected = "consul {\n  ca_file = \"/ca.pem\"\n}\nconsul {\n  ssl = true\n}\nvault {\n  enabled = false\n}\n\
                        server {\n  client_introduction = {}\n}\nclient {\n  enabled = true\n}\n";
        assert_eq!(agent_flags(&args).unwrap().flags.concat(), expected);
        assert!(agent_flags(&["-consul-address"]).unwrap_err().to_string().contains("flag needs an argument"));
    }

    #[test]
    fn doctor_accepts_config_files_and_a_format() {
        let options = doctor_options(&["-config", "a", "--config=b", "-json"]).unwrap();
        assert_eq!(options.files, [PathBuf::from("a"), PathBuf::from("b")]);
        assert_eq!(options.format, doctor::Format::Json);
        assert_eq!(doctor_options(&["-jsn"]).unwrap_err().exit_code(), 2);
        assert_eq!(doctor_options(&["now"]).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn an_invalid_flag_is_reported_with_a_suggestion() {
        assert!(agent_flags(&["-log-levl=x"]).unwrap_err().to_string().contains("did you mean -log-level?"));
        assert!(agent_flags(&["-data-dir"]).unwrap_err().to_string().contains("flag needs an argument: -data-dir"));
        assert!(agent_flags(&["-bootstrap-expect=many"]).unwrap_err().to_string().contains("a number is expected"));
        assert!(agent_flags(&["extra"]).unwrap_err().to_string().contains("extra"));
    }
}
