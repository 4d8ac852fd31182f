//! The keys for a container's name resolution: `extra_hosts` and `dns_*`.

use std::net::IpAddr;

use crate::schema::{ConfigError, Reader};

/// A task's name resolution settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// Lines for `/etc/hosts`.
    pub hosts: Vec<(IpAddr, String)>,
    /// Name servers.
    pub servers: Vec<String>,
    /// Search domains.
    pub searches: Vec<String>,
    /// Options of the resolver.
    pub options: Vec<String>,
}

impl Names {
    /// Reads `extra_hosts` (`NAME:ADDRESS`) and `dns_*`; `gateway` is what `host-gateway` means.
    pub fn read(config: &Reader<'_>, gateway: Option<IpAddr>) -> Result<Self, ConfigError> {
        let mut names = Self {
            hosts: Vec::new(),
            servers: config.texts("dns_servers"),
            searches: config.texts("dns_search_domains"),
            options: config.texts("dns_options"),
        };
        for text in config.texts("extra_hosts") {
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
            if !is_word(name) {
                return reject("whose first part is not a hostname");
            }
            names.hosts.push((address, name.to_owned()));
        }
        for (key, words) in
            [("dns_servers", &names.servers), ("dns_search_domains", &names.searches), ("dns_options", &names.options)]
        {
            if let Some(bad) = words.iter().find(|word| !is_word(word)) {
                return Err(config
                    .error(key, &format!("contains {bad:?}, which is empty or has whitespace or control characters")));
            }
        }
        Ok(names)
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.chars().any(|letter| letter.is_whitespace() || letter.is_control())
}
