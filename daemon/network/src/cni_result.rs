//! Parses a CNI result into the interface, addresses and DNS settings of a network namespace. It does no I/O.

use std::net::IpAddr;

use nomadd_model::spec::DNSConfig;
use serde_json::Value;

/// The maximum number of addresses or interfaces in a result.
const MAX_ENTRIES: usize = 256;

/// The interface, addresses and DNS settings assigned to a namespace.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CniResult {
    /// The interface inside the namespace.
    pub interface: String,
    /// Its IPv4 address, or "".
    pub address: String,
    /// Its IPv6 address, or "".
    pub address6: String,
    /// The DNS settings that the plugins returned.
    pub dns_config: Option<DNSConfig>,
}

/// Parses a result of CNI 0.3.0 or later. The error is a clause for a longer message.
pub fn parse(result: &Value) -> Result<CniResult, String> {
    let list = |key: &str| result[key].as_array().map(Vec::as_slice).unwrap_or_default();
    let (interfaces, addresses) = (list("interfaces"), list("ips"));
    if interfaces.len() > MAX_ENTRIES || addresses.len() > MAX_ENTRIES {
        return Err(format!("it lists more than {MAX_ENTRIES} interfaces or addresses"));
    }
    // An interface with a `sandbox` is inside the namespace; the others are on the host.
    let is_sandboxed = |interface: &Value| interface["sandbox"].as_str().is_some_and(|sandbox| !sandbox.is_empty());
    let is_in_namespace = |address: &Value| {
        let index = address["interface"].as_u64().and_then(|index| usize::try_from(index).ok());
        // If no interfaces are listed, every address belongs to the namespace.
        index.map_or(interfaces.is_empty(), |index| interfaces.get(index).is_some_and(is_sandboxed))
    };
    let mut parsed = CniResult::default();
    for address in addresses.iter().filter(|address| is_in_namespace(address)) {
        let text = address["address"].as_str().unwrap_or_default();
        let without_prefix = text.split('/').next().unwrap_or_default();
        let ip = without_prefix.parse::<IpAddr>().map_err(|_| format!("{text:?} is not an IP address"))?;
        let field = if ip.is_ipv4() { &mut parsed.address } else { &mut parsed.address6 };
        if field.is_empty() {
            *field = ip.to_string();
        }
        if parsed.interface.is_empty()
            && let Some(index) = address["interface"].as_u64()
        {
            let entry = interfaces.get(usize::try_from(index).unwrap_or(usize::MAX));
            parsed.interface = entry.and_then(|entry| entry["name"].as_str()).unwrap_or_default().to_owned();
        }
    }
    if parsed.address.is_empty() && parsed.address6.is_empty() {
        return Err("it assigns the allocation no address".to_owned());
    }
    parsed.dns_config = parse_dns(&result["dns"]);
    Ok(parsed)
}

/// The first gateway in a CNI result. On a bridge it is the host's address.
pub fn gateway(result: &Value) -> Option<IpAddr> {
    let addresses = result["ips"].as_array()?.iter().take(MAX_ENTRIES);
    addresses.filter_map(|address| address["gateway"].as_str()).find_map(|text| text.parse().ok())
}

fn parse_dns(value: &Value) -> Option<DNSConfig> {
    let strings = |key: &str| {
        let list = value[key].as_array().map(Vec::as_slice).unwrap_or_default();
        let strings: Vec<String> = list
            .iter()
            .take(MAX_ENTRIES)
            .filter_map(Value::as_str)
            .filter(|text| crate::files::is_single_word(text))
            .map(str::to_owned)
            .collect();
        (!strings.is_empty()).then_some(strings)
    };
    let dns_config =
        DNSConfig { servers: strings("nameservers"), searches: strings("search"), options: strings("options") };
    (dns_config != DNSConfig::default()).then_some(dns_config)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn uses_the_address_of_the_sandboxed_interface() {
        let result = json!({
            "cniVersion": "1.0.0",
            "interfaces": [
                { "name": "nomad", "mac": "aa" },
                { "name": "veth1", "mac": "bb" },
                { "name": "eth0", "mac": "cc", "sandbox": "/run/netns/x" },
            ],
            "ips": [
                { "address": "10.9.9.9/8", "interface": 0 },
                { "address": "172.26.64.5/20", "gateway": "172.26.64.1", "interface": 2 },
                { "address": "fd00:a::2/64", "interface": 2 },
            ],
            "dns": { "nameservers": ["10.0.0.53"] },
        });
        let parsed = parse(&result).unwrap();
        assert_eq!((parsed.interface.as_str(), parsed.address.as_str()), ("eth0", "172.26.64.5"));
        assert_eq!(parsed.address6, "fd00:a::2");
        assert_eq!(gateway(&result), Some(IpAddr::from([172, 26, 64, 1])));
        assert_eq!(parsed.dns_config.unwrap().servers, Some(vec!["10.0.0.53".to_owned()]));
    }

    #[test]
    fn result_without_a_valid_address_is_rejected() {
        for (result, expected) in [
            (json!({}), "no address"),
            (json!(null), "no address"),
            (json!({ "ips": [{ "address": "10.1.2/8" }] }), "\"10.1.2/8\""),
            (json!({ "ips": vec![json!({ "address": "10.0.0.1/8" }); 1000] }), "more than"),
            (
                json!({ "interfaces": [{ "name": "nomad" }], "ips": [{ "address": "10.1.2.3/8", "interface": 7 }] }),
                "no address",
            ),
        ] {
            let error = parse(&result).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(parse(&json!({ "ips": [{ "address": "10.1.2.3/8" }] })).unwrap().address, "10.1.2.3");
    }

    #[test]
    fn dns_values_cannot_add_lines_to_resolv_conf() {
        let dns_config = parse_dns(&serde_json::json!({"search": ["a.example", "b\nnameserver 192.0.2.1"]})).unwrap();
        assert_eq!(dns_config.searches, Some(vec!["a.example".to_owned()]));
    }
}
