//! Decodes the `tls` and `limits` blocks.

use nomadd_model::Duration;

use super::{Block, Decoder, seconds};
use crate::agent::{CIPHER_SUITES, Limits, Tls, TlsVersion};

/// The upper bound of both handshake timeouts.
const MAX_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(600);

impl Decoder {
    pub(super) fn tls(&mut self, block: Block<'_>) -> Tls {
        let tls = Tls {
            http: block.bool_or("http", false),
            rpc: block.bool_or("rpc", false),
            verify_server_hostname: block.bool_or("verify_server_hostname", false),
            verify_https_client: block.bool_or("verify_https_client", false),
            rpc_upgrade_mode: block.bool_or("rpc_upgrade_mode", false),
            ca_file: block.path("ca_file"),
            cert_file: block.path("cert_file"),
            key_file: block.path("key_file"),
            min_version: self.min_version(block),
            cipher_suites: self.cipher_suites(block),
        };
        if tls.http || tls.rpc {
            for (key, file) in [("ca_file", &tls.ca_file), ("cert_file", &tls.cert_file), ("key_file", &tls.key_file)] {
                if file.is_none() {
                    let enabled_key = if tls.rpc { "rpc" } else { "http" };
                    self.error(
                        block.position(enabled_key),
                        format!("\"tls.{enabled_key}\" is enabled, but \"tls.{key}\" is not set"),
                    );
                }
            }
        }
        for (key, is_set, required_key, required_is_set) in [
            ("verify_server_hostname", tls.verify_server_hostname, "rpc", tls.rpc),
            ("verify_https_client", tls.verify_https_client, "http", tls.http),
        ] {
            if is_set && !required_is_set {
                self.error(block.position(key), format!("\"tls.{key}\" requires \"tls.{required_key}\"; enable both"));
            }
        }
        tls
    }

    fn min_version(&mut self, block: Block<'_>) -> TlsVersion {
        let Some(text) = block.text("tls_min_version").filter(|text| !text.is_empty()) else {
            return TlsVersion::default();
        };
        if let Some((_, version)) = TlsVersion::ALL.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)) {
            return *version;
        }
        let supported = TlsVersion::ALL.map(|(name, _)| name).join(", ");
        self.error(
            block.position("tls_min_version"),
            format!("\"tls.tls_min_version\": {text:?} is not supported; use one of {supported}"),
        );
        TlsVersion::default()
    }

    /// Reads a comma-separated list of names, as in Nomad.
    fn cipher_suites(&mut self, block: Block<'_>) -> Vec<&'static str> {
        let text = block.text("tls_cipher_suites").unwrap_or_default();
        let mut suites = Vec::new();
        let mut unknown = Vec::new();
        for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            // Nomad omits the hash from the names of the two ChaCha20 suites.
            let full_name =
                if name.ends_with("_CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.to_owned() };
            match CIPHER_SUITES.iter().find(|supported| **supported == full_name) {
                Some(supported) => suites.push(*supported),
                None => unknown.push(name),
            }
        }
        if !unknown.is_empty() {
            let (unknown, supported) = (unknown.join(", "), CIPHER_SUITES.join(", "));
            self.error(
                block.position("tls_cipher_suites"),
                format!("\"tls.tls_cipher_suites\": {unknown} is not supported; use {supported}"),
            );
        }
        suites
    }

    pub(super) fn limits(&mut self, block: Block<'_>) -> Limits {
        let mut handshake_timeout = |key: &str| {
            let timeout = block.duration(key, seconds(5));
            if timeout.0 > 0 && timeout <= MAX_HANDSHAKE_TIMEOUT {
                return timeout;
            }
            self.error(
                block.position(key),
                format!("\"limits.{key}\" must be longer than 0s and at most {MAX_HANDSHAKE_TIMEOUT}, not {timeout}"),
            );
            seconds(5)
        };
        let (https_handshake_timeout, rpc_handshake_timeout) =
            (handshake_timeout("https_handshake_timeout"), handshake_timeout("rpc_handshake_timeout"));
        let range = 0..=1_000_000;
        Limits {
            http_max_conns_per_client: self.integer(block, "http_max_conns_per_client", 100, range.clone()) as usize,
            https_handshake_timeout,
            rpc_max_conns_per_client: self.integer(block, "rpc_max_conns_per_client", 0, range) as usize,
            rpc_handshake_timeout,
        }
    }
}
