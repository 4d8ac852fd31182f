//! Decodes merged files and flags into the typed configuration. Submodules decode the larger blocks and check the
//! result.

mod client;
mod discovery;
mod ineffective;
mod integrations;
mod server;
mod tls;
mod values;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use nomadd_model::{Duration, MAX_PORT};
use serde_json::Value;

use crate::address::{self, Interfaces};
use crate::agent::*;
use crate::files::SourceFile;
use crate::merge::{Diagnostics, check_against_schema, merge_entries};
use crate::problem::{DataFileError, Position, Problems, Warning};
use crate::raw::RawConfig;
use crate::schema::AGENT_SCHEMA;
use crate::tree::{self, Entry, Node};

/// A valid configuration and its warnings.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    /// The configuration.
    pub config: Config,
    /// Unknown keys, keys without effect and suspicious values.
    pub warnings: Vec<Warning>,
    /// The merged keys before decoding, for comparison on reload.
    pub raw: RawConfig,
}

/// Merges the defaults, `sources` and `flags`, in that order, and decodes the result. Each flag is an HCL fragment such
/// as `log_level = "DEBUG"`.
pub fn load(
    mode: Mode,
    sources: &[SourceFile],
    flags: &[String],
    interfaces: &Interfaces,
) -> Result<LoadedConfig, Problems> {
    let mut diagnostics = Diagnostics::default();
    let mut merged = BTreeMap::new();
    let flags: Vec<SourceFile> =
        flags.iter().map(|text| SourceFile { name: "command line".to_owned(), text: text.clone() }).collect();
    for source in sources.iter().chain(&flags) {
        match tree::parse(&source.name, &source.text) {
            Ok(mut entries) => {
                check_against_schema("", &mut entries, AGENT_SCHEMA, &mut diagnostics);
                merge_entries(&mut merged, entries, &mut diagnostics.warnings);
            }
            Err(problem) => diagnostics.problems.push(problem),
        }
    }
    let mut decoder = Decoder { problems: diagnostics.problems, warnings: diagnostics.warnings };
    let config = decoder.config(mode, &merged, sources, interfaces);
    decoder.check_values(Block(Some(&merged)), &config);
    decoder.warn_about_ineffective_keys(Block(Some(&merged)), &config);
    if decoder.problems.is_empty() {
        return Ok(LoadedConfig { config, warnings: decoder.warnings, raw: RawConfig(merged) });
    }
    // A misspelt key may be the cause of the errors, so the warnings are reported with them.
    let warnings = decoder.warnings.into_iter();
    let warnings = warnings
        .map(|Warning { position, message }| DataFileError { position, message: format!("warning: {message}") });
    Err(Problems(decoder.problems.into_iter().chain(warnings).collect()))
}

struct Decoder {
    problems: Vec<DataFileError>,
    warnings: Vec<Warning>,
}

/// A block that may be absent. It maps each key to an entry: a parsed value (`Node`) with its source position.
#[derive(Clone, Copy)]
struct Block<'a>(Option<&'a BTreeMap<String, Entry>>);

impl<'a> Block<'a> {
    fn entry(self, key: &str) -> Option<&'a Entry> {
        self.0.and_then(|block| block.get(key))
    }
    fn block(self, key: &str) -> Self {
        Self(self.entry(key).and_then(|entry| if let Node::Block(block) = &entry.node { Some(block) } else { None }))
    }
    /// Splits a dotted path into the block that contains its last key, and that key.
    fn parent_block_and_key(self, path: &str) -> (Self, &str) {
        path.rsplit_once('.').map_or((self, path), |(blocks, key)| (blocks.split('.').fold(self, Self::block), key))
    }
    fn keys(self) -> impl Iterator<Item = &'a str> {
        self.0.into_iter().flat_map(BTreeMap::keys).map(String::as_str)
    }
    fn text(self, key: &str) -> Option<&'a str> {
        self.entry(key).and_then(|entry| if let Node::Text(text) = &entry.node { Some(text.as_str()) } else { None })
    }
    fn text_or(self, key: &str, default: &str) -> String {
        self.text(key).unwrap_or(default).to_owned()
    }
    fn path(self, key: &str) -> Option<PathBuf> {
        self.text(key).filter(|text| !text.is_empty()).map(PathBuf::from)
    }
    fn number(self, key: &str) -> Option<f64> {
        self.entry(key).and_then(|entry| if let Node::Number(number) = entry.node { Some(number) } else { None })
    }
    fn bool_or(self, key: &str, default: bool) -> bool {
        self.entry(key).map_or(default, |entry| if let Node::Bool(flag) = entry.node { flag } else { default })
    }
    fn duration(self, key: &str, default: Duration) -> Duration {
        self.text(key).and_then(|text| Duration::parse(text).ok()).unwrap_or(default)
    }
    fn string_map(self, key: &str) -> BTreeMap<String, String> {
        let fields = self.block(key).0.into_iter().flatten();
        fields
            .filter_map(
                |(name, entry)| {
                    if let Node::Text(text) = &entry.node { Some((name.clone(), text.clone())) } else { None }
                },
            )
            .collect()
    }
    fn strings(self, key: &str) -> Vec<String> {
        let Some(Node::List(list)) = self.entry(key).map(|entry| &entry.node) else { return Vec::new() };
        let text = |item: &Entry| if let Node::Text(text) = &item.node { Some(text.clone()) } else { None };
        list.iter().filter_map(text).collect()
    }
    fn labeled_blocks(self, key: &str) -> impl Iterator<Item = (&'a String, Block<'a>)> {
        self.block(key)
            .0
            .into_iter()
            .flatten()
            .map(|(name, entry)| (name, Block(if let Node::Block(block) = &entry.node { Some(block) } else { None })))
    }
    fn position(self, key: &str) -> Position {
        self.entry(key).map(|entry| entry.position.clone()).unwrap_or_else(|| Position {
            file: "defaults".into(),
            line: 0,
            column: 0,
        })
    }
}

const fn seconds(count: i64) -> Duration {
    Duration::from_secs(count)
}

impl Decoder {
    fn error(&mut self, position: Position, message: String) {
        self.problems.push(DataFileError { position, message });
    }

    fn warn(&mut self, position: Position, message: String) {
        self.warnings.push(Warning { position, message });
    }

    /// Reads an integer and checks that it is in `range`.
    fn integer(&mut self, block: Block<'_>, key: &str, default: i64, range: std::ops::RangeInclusive<i64>) -> i64 {
        let Some(number) = block.number(key) else { return default };
        if number.fract() == 0.0 && range.contains(&(number as i64)) {
            return number as i64;
        }
        let (min, max) = (range.start(), range.end());
        self.error(block.position(key), format!("{key:?} must be a whole number from {min} to {max}, not {number}"));
        default
    }
    fn port(&mut self, block: Block<'_>, key: &str, default: u16) -> u16 {
        u16::try_from(self.integer(block, key, i64::from(default), 0..=MAX_PORT)).unwrap_or(default)
    }
    fn check_one_of(&mut self, block: Block<'_>, key: &str, allowed: &[&str]) {
        if let Some(text) = block.text(key).filter(|text| !allowed.iter().any(|value| value.eq_ignore_ascii_case(text)))
        {
            self.error(block.position(key), format!("{key:?} must be one of {}, not {text:?}", allowed.join(", ")));
        }
    }

    fn config(
        &mut self,
        mode: Mode,
        merged: &BTreeMap<String, Entry>,
        sources: &[SourceFile],
        interfaces: &Interfaces,
    ) -> Config {
        let root = Block(Some(merged));
        let development = mode == Mode::Development;
        self.check_one_of(root, "log_level", &["TRACE", "DEBUG", "INFO", "WARN", "WARNING", "ERROR", "ERR"]);
        let ports = root.block("ports");
        let ports = Ports {
            http: self.port(ports, "http", 4646),
            rpc: self.port(ports, "rpc", 4647),
            serf: self.port(ports, "serf", 4648),
            gossip: ports.entry("gossip").map(|_| self.port(ports, "gossip", 0)),
        };
        let bind_text = root.text_or("bind_addr", if development { "127.0.0.1" } else { "0.0.0.0" });
        let bind = self.addresses(root, "bind_addr", &bind_text, interfaces);
        let bind_addr = bind.first().map_or(bind_text.clone(), ToString::to_string);
        let addresses = root.block("addresses");
        let http = match addresses.text("http") {
            Some(text) => self.addresses(addresses, "http", text, interfaces),
            None => bind.clone(),
        };
        let http: Vec<SocketAddr> = http.into_iter().map(|address| SocketAddr::new(address, ports.http)).collect();
        let rpc = match addresses.text("rpc") {
            Some(text) => self.addresses(addresses, "rpc", text, interfaces),
            None => bind.clone(),
        };
        let serf_addresses = match addresses.text("serf") {
            Some(text) => self.addresses(addresses, "serf", text, interfaces),
            None => bind,
        };
        let advertise = root.block("advertise");
        // A server must not advertise 127.0.0.1, because its peers would dial themselves. A client is never dialled and
        // must start without a network.
        let is_server = root.block("server").bool_or("enabled", false) && !development;
        let client_fallback =
            (!is_server).then(|| interfaces.advertise_address(None).unwrap_or(IpAddr::from([127, 0, 0, 1])));
        let or_host_address = |bound: Option<IpAddr>| {
            bound
                .filter(|address| !address.is_unspecified())
                .or_else(|| interfaces.advertise_address(bound).or(client_fallback))
        };
        let bound = or_host_address(http.first().map(SocketAddr::ip));
        let advertise_http = self.advertise_address(advertise, "http", bound, ports.http, interfaces);
        let advertise_rpc =
            self.advertise_address(advertise, "rpc", or_host_address(rpc.first().copied()), ports.rpc, interfaces);
        let advertise_serf = self.advertise_address(
            advertise,
            "serf",
            or_host_address(serf_addresses.first().copied()),
            ports.serf,
            interfaces,
        );
        let with_port =
            |addresses: Vec<IpAddr>, port| addresses.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
        let (rpc, serf_addresses): (Vec<SocketAddr>, Vec<SocketAddr>) =
            (with_port(rpc, ports.rpc), with_port(serf_addresses, ports.serf));
        let tls = self.tls(root.block("tls"));
        let autopilot = self.autopilot(root.block("autopilot"));
        let server = self.server(root.block("server"), development);
        let client = self.client(root.block("client"), development, interfaces);
        let data_dir = root.path("data_dir");
        if let Some(path) = data_dir.as_deref().filter(|path| !path.is_absolute()) {
            self.error(
                root.position("data_dir"),
                format!("\"data_dir\" must be an absolute path, not {:?}", path.display().to_string()),
            );
        }
        if data_dir.is_none() && !development && (server.enabled || client.enabled) {
            self.error(
                Position {
                    file: sources.first().map_or("command line".into(), |source| source.name.clone()),
                    line: 0,
                    column: 0,
                },
                "\"data_dir\" is missing: set the directory in which the agent stores its state, such as data_dir = \
                 \"/opt/nomad/data\""
                    .into(),
            );
        }
        for (key, text) in
            [("region", root.text("region")), ("datacenter", root.text("datacenter")), ("name", root.text("name"))]
        {
            if let Some(text) = text.filter(|text| text.contains(|c: char| c.is_whitespace() || c == '\0' || c == '/'))
            {
                self.error(root.position(key), format!("{key:?} must not contain spaces or slashes: {text:?}"));
            }
        }
        let telemetry = root.block("telemetry");
        Config {
            mode,
            region: root.text_or("region", "global"),
            datacenter: root.text_or("datacenter", "dc1"),
            name: root.text_or("name", ""),
            plugin_dir: root.path("plugin_dir").or_else(|| data_dir.as_ref().map(|dir| dir.join("plugins"))),
            data_dir,
            log: Log {
                level: root.text_or("log_level", if development { "DEBUG" } else { "INFO" }).to_ascii_uppercase(),
                json: root.bool_or("log_json", false),
                file: root.path("log_file"),
                rotate_duration: root.duration(
                    "log_rotate_duration",
                    if root.text("log_file").is_some() { seconds(86_400) } else { Duration(0) },
                ),
                rotate_bytes: self.integer(root, "log_rotate_bytes", 0, 0..=i64::MAX).unsigned_abs(),
                rotate_max_files: self.integer(root, "log_rotate_max_files", 0, 0..=100_000) as usize,
            },
            bind_addr,
            ports,
            http_addresses: http,
            rpc_addresses: rpc,
            serf_addresses,
            advertise_http,
            advertise_rpc,
            advertise_serf,
            tls,
            autopilot,
            enable_debug: root.bool_or("enable_debug", false) || development,
            leave_on_interrupt: root.bool_or("leave_on_interrupt", false),
            leave_on_terminate: root.bool_or("leave_on_terminate", false),
            response_headers: root.string_map("http_api_response_headers"),
            limits: self.limits(root.block("limits")),
            telemetry: Telemetry {
                prometheus_metrics: telemetry.bool_or("prometheus_metrics", false) || development,
                collection_interval: telemetry.duration("collection_interval", seconds(1)),
                allocation_metrics: telemetry.bool_or("publish_allocation_metrics", false) || development,
                node_metrics: telemetry.bool_or("publish_node_metrics", false) || development,
            },
            server,
            client,
            discovery: self.discovery(root),
            acl: self.acl(root.block("acl")),
            ui: self.ui(root.block("ui")),
            vaults: root.labeled_blocks("vault").map(|(name, block)| (name.clone(), self.vault(block))).collect(),
            consul: self.consul(root.block("consul").block("default"), interfaces),
            plugins: root
                .labeled_blocks("plugin")
                .map(|(name, block)| {
                    (name.clone(), block.entry("config").map_or(Value::Null, |entry| to_json(&entry.node)))
                })
                .collect(),
            files: sources.iter().map(|source| source.name.clone()).collect(),
        }
    }

    fn addresses(&mut self, block: Block<'_>, key: &str, text: &str, interfaces: &Interfaces) -> Vec<IpAddr> {
        match address::resolve(text, interfaces) {
            Ok(addresses) => addresses,
            Err(message) => {
                self.error(block.position(key), format!("{key:?}: {message}"));
                Vec::new()
            }
        }
    }

    /// Returns the configured advertise address, or else `fallback` with `port`.
    fn advertise_address(
        &mut self,
        block: Block<'_>,
        key: &str,
        fallback: Option<IpAddr>,
        port: u16,
        interfaces: &Interfaces,
    ) -> String {
        let text = block.text(key).unwrap_or_default();
        if text.is_empty() {
            if fallback.is_none() {
                self.error(
                    block.position(key),
                    format!(
                        "\"advertise.{key}\": this host has no routable address. Defaulting advertise to localhost \
                         is unsafe, please set advertise manually"
                    ),
                );
            }
            return fallback.map(|address| SocketAddr::new(address, port).to_string()).unwrap_or_default();
        }
        if let Ok(address) = text.parse::<SocketAddr>() {
            return address.to_string();
        }
        let (host, port) =
            match text.rsplit_once(':').filter(|(host, port)| !host.contains(':') && port.parse::<u16>().is_ok()) {
                Some((host, port)) => (host, port.parse().unwrap_or_default()),
                None => (text, port),
            };
        match address::resolve(host, interfaces) {
            Ok(addresses) => {
                addresses.first().map(|address| SocketAddr::new(*address, port).to_string()).unwrap_or_default()
            }
            // A host name is kept, because this crate does no DNS lookups.
            Err(_) if !host.contains("{{") && !host.contains(char::is_whitespace) => format!("{host}:{port}"),
            Err(message) => {
                self.error(block.position(key), format!("advertise {key:?}: {message}"));
                String::new()
            }
        }
    }
}

/// Converts a value without a schema to JSON, which the driver validates.
fn to_json(node: &Node) -> Value {
    match node {
        Node::Null => Value::Null,
        Node::Bool(flag) => Value::Bool(*flag),
        Node::Number(number) if number.fract() == 0.0 && number.abs() < 9e15 => Value::from(*number as i64),
        Node::Number(number) => Value::from(*number),
        Node::Text(text) => Value::from(text.as_str()),
        Node::List(list) => list.iter().map(|item| to_json(&item.node)).collect(),
        Node::Block(block) => {
            Value::Object(block.iter().map(|(key, item)| (key.clone(), to_json(&item.node))).collect())
        }
    }
}
