//! The keys for a container's name resolution: `extra_hosts` and `dns_*`.

use std::net::IpAddr;

use crate::schema::{ConfigError, ConfigReader};

/// A task's name resolution settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameResolution {
    /// Lines for `/etc/hosts`.
    pub hosts: Vec<(IpAddr, String)>,
    /// Name servers.
    pub servers: Vec<String>,
    /// Search domains.
    pub search_domains: Vec<String>,
    /// Options of the resolver.
    pub options: Vec<String>,
}

impl NameResolution {
    /// Reads `extra_hosts` (`NAME:ADDRESS`) and `dns_*`; `gateway` is what `host-gateway` means.
    pub fn read(config: &ConfigReader<'_>, gateway: Option<IpAddr>) -> Result<Self, ConfigError> {
        let mut resolution = Self {
            hosts: Vec::new(),
            servers: config.strings("dns_servers"),
            search_domains: config.strings("dns_search_domains"),
            options: config.strings("dns_options"),
        };
        for text in config.strings("extra_hosts") {
            let reject = |reason: &str| Err(config.error("extra_hosts", &format!("contains {text:?}, {reason}")));
            let Some((name, address)) = text.split_once([':', '=']) else { return reject("which is not NAME:ADDRESS") };
            let address = match (address, gateway) {
                ("host-gateway", Some(gateway)) => gateway,
                ("host-gateway", None) => {
                    return reject("but the container's network has no gateway to the host; use an IP address");
                }
                (address, _) => match address.trim_matches(['[', ']']).parse() {
                    Ok(address) => address,
                    Err(_) => return reject("whose second part is not an IP address"),
                },
            };
            if !is_single_word(name) {
                return reject("whose first part is not a hostname");
            }
            resolution.hosts.push((address, name.to_owned()));
        }
        for (key, values) in [
            ("dns_servers", &resolution.servers),
            ("dns_search_domains", &resolution.search_domains),
            ("dns_options", &resolution.options),
        ] {
            if let Some(invalid) = values.iter().find(|value| !is_single_word(value)) {
                return Err(config.error(
                    key,
                    &format!("contains {invalid:?}, which is empty or has whitespace or control characters"),
                ));
            }
        }
        Ok(resolution)
    }
}

fn is_single_word(text: &str) -> bool {
    !text.is_empty() && !text.chars().any(|character| character.is_whitespace() || character.is_control())
}
