//! Decodes the `client.template` block and the `discovery` block, which configures the agent's own DNS server and
//! Consul-compatible service catalog API.

use nomadd_model::TemplateSettings;

use super::*;

/// The limit exists because a query may wait two seconds for each recursor (upstream DNS server).
const MAX_RECURSORS: usize = 8;

impl Decoder {
    pub(super) fn discovery(&mut self, root: Block<'_>) -> Discovery {
        let block = root.block("discovery");
        // An external Consul agent needs the default ports for itself.
        let external_consul =
            root.block("consul").block("default").text("address").is_some_and(|address| !address.is_empty());
        let default = |port| (!external_consul).then(|| SocketAddr::from(([127, 0, 0, 1], port)));
        let dns = self.listen_address(block, "dns_address", default(8600));
        let mut consul_api = self.listen_address(block, "consul_api_address", default(8500));
        let tls = root.block("tls");
        if tls.bool_or("http", false) && tls.bool_or("verify_https_client", false) {
            if consul_api.is_some() && block.entry("consul_api_address").is_some() {
                let message = "\"consul_api_address\" would serve the catalog without the client certificate that \
                     tls.verify_https_client requires; remove the key or set it to \"off\"";
                self.error(block.position("consul_api_address"), message.to_owned());
            }
            consul_api = None;
        }
        Discovery {
            dns,
            consul_api,
            consul_kv_writes: block.bool_or("consul_kv_writes", false),
            recursors: block.entry("recursors").map(|_| self.recursors(block)),
            task_dns: (dns.is_some() || external_consul && block.entry("dns_address").is_none())
                && block.bool_or("task_dns", true),
            systemd_resolved: dns.is_some() && block.bool_or("systemd_resolved", true),
            external_consul,
        }
    }

    fn listen_address(&mut self, block: Block<'_>, key: &str, default: Option<SocketAddr>) -> Option<SocketAddr> {
        let Some(text) = block.text(key) else { return default };
        let address = text.parse().ok();
        if address.is_none() && text != "off" {
            let message = format!("{key:?} must be IP:PORT, such as \"127.0.0.1:8653\", or \"off\", not {text:?}");
            self.error(block.position(key), message);
        }
        address
    }

    fn recursors(&mut self, block: Block<'_>) -> Vec<SocketAddr> {
        let (texts, position) = (block.strings("recursors"), block.position("recursors"));
        if texts.len() > MAX_RECURSORS {
            self.error(
                position,
                format!("\"recursors\" has {} entries; at most {MAX_RECURSORS} are allowed", texts.len()),
            );
            return Vec::new();
        }
        let mut recursors = Vec::new();
        for text in texts {
            match text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 53))) {
                Ok(recursor) => recursors.push(recursor),
                Err(_) => self.error(position.clone(), format!("\"recursors\": {text:?} is neither IP nor IP:PORT")),
            }
        }
        recursors
    }

    pub(super) fn template(&mut self, block: Block<'_>) -> TemplateSettings {
        let defaults = TemplateSettings::default();
        let denylist = ["function_denylist", "function_blacklist"].into_iter().find(|key| block.entry(key).is_some());
        let unbounded = (Duration(0), Duration(i64::MAX));
        TemplateSettings {
            function_denylist: denylist.map_or(defaults.function_denylist, |key| block.strings(key)),
            disable_file_sandbox: block.bool_or("disable_file_sandbox", false),
            wait: self.wait_range(block, "wait", defaults.wait),
            wait_bounds: block.entry("wait_bounds").map(|_| self.wait_range(block, "wait_bounds", unbounded)),
        }
    }

    /// Reads a block with `min` and `max`. If only one is set, the other's default is clamped to it.
    fn wait_range(&mut self, parent: Block<'_>, key: &str, default: (Duration, Duration)) -> (Duration, Duration) {
        let block = parent.block(key);
        let min = block.duration("min", default.0.min(block.duration("max", default.1)));
        let max = block.duration("max", default.1.max(min));
        if min < Duration(0) || min > max {
            self.error(parent.position(key), format!("{key:?}: min ({min}) must be between 0s and max ({max})"));
        }
        (min, max)
    }
}
