//! Parses a name below `.consul` or `.nomad` into a lookup.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::Name;

/// A domain that the agent is authoritative for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    Consul,
    Nomad,
}

impl Zone {
    pub const fn label(self) -> &'static str {
        match self {
            Self::Consul => "consul",
            Self::Nomad => "nomad",
        }
    }
}

/// The meaning of a name. All text is in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedName {
    /// The zone itself.
    Apex,
    /// `ns.ZONE`, which is this agent.
    NameServer,
    /// The healthy instances of a service. Only those of provider nomad have a namespace.
    Service {
        name: String,
        tag: Option<String>,
        datacenter: Option<String>,
        namespace: Option<String>,
    },
    Node {
        name: String,
        datacenter: Option<String>,
    },
    /// An address that is spelled out in the name.
    Address(IpAddr),
    /// A name that has only other names below it. NXDOMAIN would deny those too (RFC 8020).
    EmptyNonTerminal,
    Unknown,
}

/// Parses a name; `None` if it is in neither zone.
pub fn parse(name: &Name) -> Option<(Zone, ParsedName)> {
    let last = name.iter().next_back()?;
    let zone =
        [Zone::Consul, Zone::Nomad].into_iter().find(|zone| last.eq_ignore_ascii_case(zone.label().as_bytes()))?;
    let lowercase: Vec<String> = name.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
    let labels: Vec<&str> = lowercase[..lowercase.len() - 1].iter().map(String::as_str).collect();
    let lookup = match (zone, labels.as_slice()) {
        (_, []) => ParsedName::Apex,
        (_, ["ns"]) => ParsedName::NameServer,
        (_, [hex, "addr"] | [hex, "addr", _]) if from_hex(hex).is_some() => {
            from_hex(hex).map_or(ParsedName::Unknown, ParsedName::Address)
        }
        (Zone::Consul, [prefix @ .., "service"]) => service_lookup(prefix, None, None),
        (Zone::Consul, [prefix @ .., "node"]) => node_lookup(prefix, None),
        (Zone::Consul, [prefix @ .., "service", datacenter]) => service_lookup(prefix, Some(datacenter), None),
        (Zone::Consul, [prefix @ .., "node", datacenter]) => node_lookup(prefix, Some(datacenter)),
        (Zone::Consul, [name, tag, rest @ ..]) if name.starts_with('_') && tag.starts_with('_') && rest.len() < 2 => {
            service_lookup(&[name, tag], rest.first().copied(), None)
        }
        (Zone::Nomad, [prefix @ .., "service", namespace]) => service_lookup(prefix, None, Some(namespace)),
        (_, [_] | ["addr", _]) => ParsedName::EmptyNonTerminal,
        _ => ParsedName::Unknown,
    };
    Some((zone, lookup))
}

fn service_lookup(labels: &[&str], datacenter: Option<&str>, namespace: Option<&str>) -> ParsedName {
    let (name, tag) = match labels {
        [] => return ParsedName::EmptyNonTerminal,
        [name, tag] if name.starts_with('_') && tag.starts_with('_') => {
            (&name[1..], Some(&tag[1..]).filter(|tag| *tag != "tcp").map(str::to_owned))
        }
        [tags @ .., name] => (*name, (!tags.is_empty()).then(|| tags.join("."))),
    };
    let (datacenter, namespace) = (datacenter.map(str::to_owned), namespace.map(str::to_owned));
    ParsedName::Service { name: name.to_owned(), tag, datacenter, namespace }
}

fn node_lookup(labels: &[&str], datacenter: Option<&str>) -> ParsedName {
    match labels {
        [] => ParsedName::EmptyNonTerminal,
        _ => ParsedName::Node { name: labels.join("."), datacenter: datacenter.map(str::to_owned) },
    }
}

/// An address as the first label of `HEX.addr.consul`.
pub fn to_hex(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn from_hex(label: &str) -> Option<IpAddr> {
    match label.len() {
        _ if label.starts_with('+') => None,
        8 => u32::from_str_radix(label, 16).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 => u128::from_str_radix(label, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

/// The address of a complete name below `in-addr.arpa` or `ip6.arpa`.
pub fn reverse_address(name: &Name) -> Option<IpAddr> {
    let network = name.parse_arpa_name().ok()?;
    (network.prefix_len() == network.max_prefix_len()).then(|| network.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_name_form() {
        let lookup = |text: &str| parse(&Name::from_ascii(text).unwrap()).map(|(_, lookup)| lookup);
        let web = |tag: Option<&str>, datacenter: Option<&str>, namespace: Option<&str>| ParsedName::Service {
            name: "web".into(),
            tag: tag.map(Into::into),
            datacenter: datacenter.map(Into::into),
            namespace: namespace.map(Into::into),
        };
        for (name, expected) in [
            ("WEB.Service.Consul.", web(None, None, None)),
            ("v1.2.web.service.dc2.consul.", web(Some("v1.2"), Some("dc2"), None)),
            ("_web._tcp.service.consul.", web(None, None, None)),
            ("_web._blue.dc2.consul.", web(Some("blue"), Some("dc2"), None)),
            ("web.service.prod.nomad.", web(None, None, Some("prod"))),
            ("a.lan.node.consul.", ParsedName::Node { name: "a.lan".into(), datacenter: None }),
            ("0a000001.addr.dc1.consul.", ParsedName::Address([10, 0, 0, 1].into())),
            ("service.consul.", ParsedName::EmptyNonTerminal),
            ("web.query.consul.", ParsedName::Unknown),
            ("consul.", ParsedName::Apex),
        ] {
            assert_eq!(lookup(name), Some(expected), "{name}");
        }
        assert_eq!(lookup("web.service.consul.example."), None);
        assert_eq!(lookup("."), None);
    }
}
