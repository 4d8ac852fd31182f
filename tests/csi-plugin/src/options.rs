//! The command line of the test CSI plugin.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use nomadd_volume::csi::wire::{StringMap, Topology};
use tonic::Status;

const USAGE: &str = "usage: nomadd-csi-plugin --root DIR [--endpoint unix://PATH] [--node-id ID] [--mode OCTAL] \
    [--topology KEY=VALUE]... [--secret KEY=VALUE]... [--create-unknown] [--no-attach]";

/// How one instance of the plugin behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory that simulates the storage provider.
    pub root: PathBuf,
    /// Where the plugin listens.
    pub socket: PathBuf,
    /// The provider's name for this node.
    pub node_id: String,
    /// The permissions of new volumes.
    pub mode: u32,
    /// The topology segments of this node, and of volumes that are created without a topology requirement.
    pub topology: StringMap,
    /// The secrets that every call with a `secrets` field must include.
    pub secrets: StringMap,
    /// Whether an unknown volume ID is treated as an existing, empty volume.
    pub create_unknown_volumes: bool,
    /// Whether the controller attaches volumes to nodes.
    pub supports_attach: bool,
}

impl Options {
    /// Reads the arguments; `endpoint` is the value of `CSI_ENDPOINT`.
    pub fn parse(arguments: impl IntoIterator<Item = String>, mut endpoint: Option<String>) -> anyhow::Result<Self> {
        let (mut root, mut node_id, mut mode) = (None, "node".to_owned(), 0o755);
        let (mut topology, mut secrets, mut create_unknown_volumes, mut supports_attach) =
            (StringMap::new(), StringMap::new(), false, true);
        let mut arguments = arguments.into_iter();
        while let Some(flag) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{flag} needs a value; {USAGE}"));
            match flag.as_str() {
                "--root" => root = Some(PathBuf::from(value()?)),
                "--endpoint" => endpoint = Some(value()?),
                "--node-id" => node_id = value()?,
                "--mode" => mode = u32::from_str_radix(&value()?, 8).context("--mode is an octal number")?,
                "--topology" => topology.extend([parse_key_value(&value()?)?]),
                "--secret" => secrets.extend([parse_key_value(&value()?)?]),
                "--create-unknown" => create_unknown_volumes = true,
                "--no-attach" => supports_attach = false,
                _ => bail!("unknown argument {flag:?}; {USAGE}"),
            }
        }
        let root = root.context(USAGE)?;
        let endpoint = endpoint.context("neither --endpoint nor CSI_ENDPOINT is set")?;
        let socket = endpoint.strip_prefix("unix://").unwrap_or(&endpoint).into();
        Ok(Self { root, socket, node_id, mode, topology, secrets, create_unknown_volumes, supports_attach })
    }

    pub(crate) fn topology(&self) -> Option<Topology> {
        (!self.topology.is_empty()).then(|| Topology { segments: self.topology.clone() })
    }

    pub(crate) fn authenticate(&self, provided: &StringMap) -> Result<(), Status> {
        match self.secrets.iter().find(|(key, value)| provided.get(*key) != Some(value)) {
            Some((key, _)) => Err(Status::unauthenticated(format!("the secret {key} is missing or wrong"))),
            None => Ok(()),
        }
    }
}

fn parse_key_value(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').context("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
