//! The global flags, and the context that every command receives: API client, terminal and environment.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::Args;
use nomadd_api::{Address, BasicAuth, Client, Tls, TlsSettings, Verification};

use crate::failure::Failure;

/// The global flags.
#[derive(Args, Clone, Debug, Default)]
pub struct GlobalFlags {
    /// Address of the agent [default: http://127.0.0.1:4646]
    #[arg(long, env = "NOMAD_ADDR", hide_env = true, global = true, value_name = "ADDR", help_heading = "General")]
    pub address: Option<String>,
    /// Region to query
    #[arg(long, env = "NOMAD_REGION", hide_env = true, global = true, value_name = "REGION", help_heading = "General")]
    pub region: Option<String>,
    /// Namespace to query
    #[arg(long, global = true, value_name = "NAMESPACE", help_heading = "General")]
    pub namespace: Option<String>,
    /// Secret ID of an ACL token
    #[arg(
        long,
        env = "NOMAD_TOKEN",
        hide_env = true,
        hide_env_values = true,
        global = true,
        value_name = "TOKEN",
        help_heading = "General"
    )]
    pub token: Option<String>,
    /// PEM file of the CA that signed the agent's certificate [default: the system's CAs]
    #[arg(long, env = "NOMAD_CACERT", hide_env = true, global = true, value_name = "FILE", help_heading = "General")]
    pub ca_cert: Option<String>,
    /// Directory of PEM CA files; -ca-cert takes precedence
    #[arg(long, env = "NOMAD_CAPATH", hide_env = true, global = true, value_name = "DIR", help_heading = "General")]
    pub ca_path: Option<String>,
    /// PEM file of the certificate to present to the agent; needs -client-key
    #[arg(
        long,
        env = "NOMAD_CLIENT_CERT",
        hide_env = true,
        global = true,
        value_name = "FILE",
        help_heading = "General"
    )]
    pub client_cert: Option<String>,
    /// PEM file of the client certificate's private key
    #[arg(
        long,
        env = "NOMAD_CLIENT_KEY",
        hide_env = true,
        global = true,
        value_name = "FILE",
        help_heading = "General"
    )]
    pub client_key: Option<String>,
    /// Name that the agent's certificate must have [default: the host of the address]
    #[arg(
        long,
        env = "NOMAD_TLS_SERVER_NAME",
        hide_env = true,
        global = true,
        value_name = "NAME",
        help_heading = "General"
    )]
    pub tls_server_name: Option<String>,
    /// Do not verify the agent's certificate (insecure)
    #[arg(long, env = "NOMAD_SKIP_VERIFY", hide_env = true, global = true, help_heading = "General", value_parser = clap::builder::FalseyValueParser::new())]
    pub tls_skip_verify: bool,
    /// Disable coloured output
    #[arg(long, env = "NOMAD_CLI_NO_COLOR", hide_env = true, global = true, help_heading = "General", value_parser = clap::builder::FalseyValueParser::new())]
    pub no_color: bool,
    /// Colour the output even if it is not a terminal
    #[arg(long, env = "NOMAD_CLI_FORCE_COLOR", hide_env = true, global = true, help_heading = "General", value_parser = clap::builder::FalseyValueParser::new())]
    pub force_color: bool,
    /// Also open the command's page of the web UI in the browser
    #[arg(long, global = true, help_heading = "General")]
    pub ui: bool,
}

/// The environment in which a command runs.
#[derive(Clone, Debug)]
pub struct Context {
    /// The API client.
    pub client: Client,
    /// The TLS settings.
    pub tls: TlsSettings,
    /// Whether output is coloured.
    pub color: bool,
    /// Whether standard output is a terminal.
    pub stdout_is_terminal: bool,
    /// Whether the command's page of the web UI is opened.
    pub open_ui: bool,
    /// The value of `-namespace`, as opposed to that of the environment.
    pub namespace_flag: Option<String>,
}

/// Whether a command contacts an agent. Invalid connection settings are an error only if it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentAccess {
    /// The command contacts an agent.
    Required,
    /// The command works locally.
    Unused,
}

/// The agent address if neither `-address` nor `NOMAD_ADDR` is set.
const DEFAULT_ADDRESS: &str = "http://127.0.0.1:4646";

impl GlobalFlags {
    /// Collects the TLS flags. Empty values count as unset.
    fn tls(&self) -> TlsSettings {
        let to_path = |flag: &Option<String>| flag.as_ref().filter(|text| !text.is_empty()).map(PathBuf::from);
        TlsSettings {
            ca_cert: to_path(&self.ca_cert),
            ca_path: to_path(&self.ca_path),
            client_cert: to_path(&self.client_cert),
            client_key: to_path(&self.client_key),
            server_name: self.tls_server_name.clone().filter(|name| !name.is_empty()),
            verification: if self.tls_skip_verify { Verification::Skipped } else { Verification::Full },
        }
    }
    /// Creates the API client.
    fn client(&self) -> Result<Client, Failure> {
        client(self.address.as_deref().filter(|text| !text.is_empty()).unwrap_or(DEFAULT_ADDRESS), &self.tls())
    }
}

/// Creates a client for an address. Basic auth credentials come from the address or from `NOMAD_HTTP_AUTH`.
fn client(address: &str, settings: &TlsSettings) -> Result<Client, Failure> {
    let to_failure = |error: &dyn std::fmt::Display| Failure::new(format!("Error initializing client: {error}"));
    let (address, url_credentials) = Address::with_user(address).map_err(|error| to_failure(&error))?;
    let from_environment = || std::env::var("NOMAD_HTTP_AUTH").ok().filter(|text| !text.is_empty());
    let mut client = Client::new(address);
    client.basic = url_credentials.or_else(|| from_environment().map(|text| BasicAuth::from_credentials(&text)));
    if matches!(client.address, Address::Tls { .. }) {
        client.tls = Some(Tls::load(settings).map_err(|error| to_failure(&error))?);
    }
    Ok(client)
}

impl Context {
    /// Reads flags and environment.
    pub fn new(global: &GlobalFlags, agent_access: AgentAccess) -> Result<Self, Failure> {
        let mut client = match (global.client(), agent_access) {
            (Ok(client), _) => client,
            (Err(failure), AgentAccess::Required) => return Err(failure),
            (Err(_), AgentAccess::Unused) => GlobalFlags::default().client()?,
        };
        let stdout_is_terminal = std::io::stdout().is_terminal();
        let wants_color = global.force_color || (stdout_is_terminal && std::env::var_os("NO_COLOR").is_none());
        client.region = global.region.clone().unwrap_or_default();
        client.namespace =
            global.namespace.clone().or_else(|| std::env::var("NOMAD_NAMESPACE").ok()).unwrap_or_default();
        client.token = global.token.as_deref().unwrap_or_default().trim().to_owned();
        if agent_access == AgentAccess::Required && !client.token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Failure::new("The token in -token or NOMAD_TOKEN contains spaces or other invalid characters"));
        }
        Ok(Self {
            client,
            tls: global.tls(),
            color: wants_color && !global.no_color,
            stdout_is_terminal,
            open_ui: global.ui,
            namespace_flag: global.namespace.clone(),
        })
    }
    /// Returns the context with another agent address.
    pub fn with_address(mut self, address: &str) -> Result<Self, Failure> {
        let Client { address, tls, basic, .. } = client(address, &self.tls)?;
        self.client = Client { address, tls, basic, ..self.client };
        Ok(self)
    }
    /// The namespace that requests go to.
    pub fn namespace(&self) -> &str {
        if self.client.namespace.is_empty() { "default" } else { &self.client.namespace }
    }
    /// Makes text bold if colour is enabled.
    pub fn bold(&self, text: &str) -> String {
        self.with_ansi_style("1", text)
    }
    /// Applies an ANSI style such as `1;91` if colour is enabled.
    pub fn with_ansi_style(&self, style: &str, text: &str) -> String {
        if self.color && !text.is_empty() { format!("\u{1b}[{style}m{text}\u{1b}[0m") } else { text.to_owned() }
    }
}
