//! Decodes the `acl`, `ui`, `vault`, `consul` and `client.artifact` blocks.

use super::*;
use crate::integrations::{Acl, Artifact, Consul, DefaultIdentity, Ui, UpstreamTls, Vault};

/// The directives of the content security policy: the key, the name in the header, and the default.
const DIRECTIVES: [(&str, &str, &[&str]); 7] = [
    ("connect_src", "connect-src", &["'self'"]),
    ("default_src", "default-src", &["'none'"]),
    ("form_action", "form-action", &["'none'"]),
    ("frame_ancestors", "frame-ancestors", &["'none'"]),
    ("img_src", "img-src", &["'self'"]),
    ("script_src", "script-src", &["'self'"]),
    ("style_src", "style-src", &["'self'", "'unsafe-inline'"]),
];

impl Decoder {
    pub(super) fn acl(&mut self, block: Block<'_>) -> Acl {
        let min = self.non_negative_duration(block, "token_min_expiration_ttl", seconds(60));
        let max = self.non_negative_duration(block, "token_max_expiration_ttl", seconds(86_400).max(min));
        if min > max {
            let message = format!("\"token_min_expiration_ttl\" ({min}) exceeds \"token_max_expiration_ttl\" ({max})");
            self.error(block.position("token_max_expiration_ttl"), message);
        }
        Acl {
            enabled: block.bool_or("enabled", false),
            replication_token: Secret(block.text_or("replication_token", "")),
            token_min_expiration_ttl: min,
            token_max_expiration_ttl: max,
        }
    }

    pub(super) fn ui(&mut self, block: Block<'_>) -> Ui {
        let (label, policy) = (block.block("label"), block.block("content_security_policy"));
        let mut content_security_policy = BTreeMap::new();
        for (key, name, default) in DIRECTIVES {
            let mut sources = policy.strings(key);
            let is_valid =
                |source: &&String| source.bytes().all(|byte| byte.is_ascii_graphic() && !b";,".contains(&byte));
            if let Some(source) = sources.iter().find(|source| !is_valid(source)) {
                let message =
                    format!("{key:?}: {source:?} is not a single source; list each source as a separate string");
                self.error(policy.position(key), message);
            }
            if sources.is_empty() {
                sources = default.iter().map(|source| (*source).to_owned()).collect();
            }
            content_security_policy.insert(name, sources);
        }
        Ui {
            enabled: block.bool_or("enabled", true),
            show_cli_hints: block.bool_or("show_cli_hints", true),
            label_text: label.text_or("text", ""),
            label_background_color: label.text_or("background_color", ""),
            label_text_color: label.text_or("text_color", ""),
            consul_url: self.url(block.block("consul"), "ui_url", ""),
            vault_url: self.url(block.block("vault"), "ui_url", ""),
            content_security_policy,
        }
    }

    pub(super) fn vault(&mut self, block: Block<'_>) -> Vault {
        let enabled = block.bool_or("enabled", false);
        let identity = block.block("default_identity");
        let default_identity = identity.0.map(|_| DefaultIdentity {
            audience: identity.strings("aud"),
            ttl: self.non_negative_duration(identity, "ttl", Duration(0)),
            env: identity.bool_or("env", false),
            file: identity.bool_or("file", false),
            extra_claims: identity.string_map("extra_claims"),
        });
        let default_address = "https://vault.service.consul:8200";
        let address = match enabled {
            true => self.url(block, "address", default_address),
            false => block.text_or("address", default_address),
        };
        Vault {
            enabled,
            address: address.trim_end_matches('/').to_owned(),
            namespace: block.text_or("namespace", ""),
            jwt_auth_backend_path: block.text_or("jwt_auth_backend_path", "jwt-nomad").trim_matches('/').to_owned(),
            create_from_role: block.text_or("create_from_role", ""),
            tls: self.upstream_tls(block, block.bool_or("tls_skip_verify", false)),
            default_identity,
        }
    }

    /// `None` without an address: nomadd then serves Consul's service catalog API itself.
    pub(super) fn consul(&mut self, block: Block<'_>, interfaces: &Interfaces) -> Option<Consul> {
        let configured = block.text("address").filter(|address| !address.is_empty())?;
        let address = address::expand_templates(configured, interfaces).unwrap_or_else(|message| {
            self.error(block.position("address"), format!("consul \"address\": {message}"));
            String::new()
        });
        let address = match address.split_once("://") {
            Some(("http" | "https" | "unix", _)) => address,
            Some((scheme, _)) => {
                let message =
                    format!("consul \"address\" must be HOST:PORT or an http, https or unix URL, not {scheme:?}");
                self.error(block.position("address"), message);
                address
            }
            None if block.bool_or("ssl", false) => format!("https://{address}"),
            None => format!("http://{address}"),
        };
        Some(Consul {
            address: address.trim_end_matches('/').to_owned(),
            token: Secret(block.text_or("token", "")),
            auth: Secret(block.text_or("auth", "")),
            timeout: self.non_negative_duration(block, "timeout", seconds(5)),
            tls: self.upstream_tls(block, !block.bool_or("verify_ssl", true)),
        })
    }

    pub(super) fn artifact(&mut self, block: Block<'_>) -> Artifact {
        let variables = block.text("set_environment_variables").unwrap_or_default().split(',');
        let extra_paths = block.strings("filesystem_isolation_extra_paths");
        if let Some(rule) = extra_paths.iter().find(|rule| !is_path_rule(rule)) {
            let message = format!(
                "\"filesystem_isolation_extra_paths\": {rule:?} must be d or f, one or more of the letters rwxc, and an absolute path, such as \"d:r:/etc/pki\""
            );
            self.error(block.position("filesystem_isolation_extra_paths"), message);
        }
        Artifact {
            s3_timeout: self.non_negative_duration(block, "s3_timeout", seconds(1800)),
            disable_filesystem_isolation: block.bool_or("disable_filesystem_isolation", false),
            disable_artifact_inspection: block.bool_or("disable_artifact_inspection", false),
            filesystem_isolation_extra_paths: extra_paths,
            http_read_timeout: self.non_negative_duration(block, "http_read_timeout", seconds(1800)),
            http_max_size: self.size(block, "http_max_size", 100_000_000_000),
            git_timeout: self.non_negative_duration(block, "git_timeout", seconds(1800)),
            decompression_file_count_limit: self
                .integer(block, "decompression_file_count_limit", 4096, 0..=i64::MAX)
                .unsigned_abs(),
            decompression_size_limit: self.size(block, "decompression_size_limit", 100_000_000_000),
            set_environment_variables: variables
                .map(str::trim)
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
        }
    }

    /// An http or https URL, or the default. The value is not quoted in the error, since a URL may hold a password.
    pub(super) fn url(&mut self, block: Block<'_>, key: &str, default: &str) -> String {
        let Some(text) = block.text(key).filter(|text| !text.is_empty()) else { return default.to_owned() };
        let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        if host.is_none_or(|host| host.is_empty() || host.contains(char::is_whitespace)) {
            self.error(block.position(key), format!("{key:?} must be a URL that begins with https:// or http://"));
        }
        text.to_owned()
    }

    fn upstream_tls(&mut self, block: Block<'_>, skip_verify: bool) -> UpstreamTls {
        let (cert_file, key_file) = (block.path("cert_file"), block.path("key_file"));
        if cert_file.is_some() != key_file.is_some() {
            let (set, missing) =
                if cert_file.is_some() { ("cert_file", "key_file") } else { ("key_file", "cert_file") };
            self.error(block.position(set), format!("{set:?} requires {missing:?}"));
        }
        UpstreamTls {
            ca_file: block.path("ca_file"),
            ca_path: block.path("ca_path"),
            cert_file,
            key_file,
            server_name: block.text_or("tls_server_name", ""),
            skip_verify,
        }
    }

    /// A duration that is not negative.
    pub(super) fn non_negative_duration(&mut self, block: Block<'_>, key: &str, default: Duration) -> Duration {
        let duration = block.duration(key, default);
        if duration < Duration(0) {
            self.error(block.position(key), format!("{key:?} must not be negative, but is {duration}"));
        }
        duration
    }

    fn size(&mut self, block: Block<'_>, key: &str, default: u64) -> u64 {
        let Some(text) = block.text(key) else { return default };
        parse_size(text).unwrap_or_else(|| {
            self.error(
                block.position(key),
                format!("{key:?} must be a size such as \"500MB\" or \"2GiB\", not {text:?}"),
            );
            default
        })
    }
}

fn is_path_rule(rule: &str) -> bool {
    let Some((modes, path)) = rule.strip_prefix(['d', 'f']).and_then(|rest| rest.strip_prefix(':')?.split_once(':'))
    else {
        return false;
    };
    !modes.is_empty() && modes.chars().all(|mode| "rwxc".contains(mode)) && path.starts_with('/')
}

/// A size in bytes: `500MB`, `1.5 GiB`, `0`.
pub(super) fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim_start();
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base) =
        unit.strip_suffix('i').filter(|prefix| !prefix.is_empty()).map_or((unit, 1000_f64), |prefix| (prefix, 1024.0));
    let exponent = ["", "k", "m", "g", "t", "p"].iter().position(|candidate| *candidate == prefix)?;
    let bytes = number.parse::<f64>().ok()? * base.powi(exponent as i32);
    (bytes < i64::MAX as f64).then_some(bytes as u64)
}
