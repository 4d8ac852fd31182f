//! Resolves IP addresses and go-sockaddr templates such as `{{ GetInterfaceIP "eth0" }}`.
//!
//! The caller supplies the host's interfaces, so this module does no I/O.

use std::net::IpAddr;

use regex::Regex;

/// An interface of the host with its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// Its name, such as `eth0`.
    pub name: String,
    /// Its addresses and the lengths of their prefixes.
    pub addresses: Vec<(IpAddr, u8)>,
    /// Whether the default route goes through it.
    pub default_route: bool,
    /// Whether it is up.
    pub up: bool,
    /// Whether it is a loopback.
    pub loopback: bool,
    /// Whether it is a bridge without a physical port, such as a container bridge.
    pub is_virtual_bridge: bool,
}

/// The interfaces of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interfaces(pub Vec<Interface>);

/// One address and the interface that has it.
#[derive(Clone, Debug)]
struct InterfaceAddress<'a> {
    interface: &'a Interface,
    address: IpAddr,
    prefix_len: u8,
}

/// The maximum length of an address or template.
const MAX_ADDRESS_BYTES: usize = 1024;

impl InterfaceAddress<'_> {
    /// The sort key for choosing an address. The default route comes first, then routable addresses, then IPv4. On one
    /// interface the larger network wins, as in Nomad, and then the older address, because a floating IP from
    /// keepalived or a similar tool may move to another host. The kernel lists IPv6 addresses newest first, so the
    /// lowest one is chosen, which is stable across restarts.
    fn rank(&self) -> (bool, bool, bool, Option<IpAddr>, u8, Option<IpAddr>) {
        let is_routable = is_private(self.address) || is_public(self.address);
        let first_interface_address = self.interface.addresses.first().map(|(address, _)| *address);
        let ipv6_address = Some(self.address).filter(IpAddr::is_ipv6);
        (
            !self.interface.default_route,
            !is_routable,
            ipv6_address.is_some(),
            first_interface_address,
            self.prefix_len,
            ipv6_address,
        )
    }
}

impl Interfaces {
    fn all_addresses(&self) -> Vec<InterfaceAddress<'_>> {
        self.0
            .iter()
            .flat_map(|interface| {
                interface.addresses.iter().map(move |&(address, prefix_len)| InterfaceAddress {
                    interface,
                    address,
                    prefix_len,
                })
            })
            .collect()
    }
    /// Returns the address to advertise, preferring private addresses and then the default route. If the listener is
    /// `bound` to 0.0.0.0, only IPv4 is considered: after a boot, IPv6 addresses usually appear before DHCP has
    /// completed.
    pub fn advertise_address(&self, bound: Option<IpAddr>) -> Option<IpAddr> {
        let mut usable = self.all_addresses();
        usable.retain(|InterfaceAddress { interface, address, .. }| {
            let is_external = interface.default_route || !interface.is_virtual_bridge;
            let is_bound_family = address.is_ipv4() || bound.is_none_or(|bound| bound.is_ipv6());
            let is_usable = is_bound_family && (is_private(*address) || is_public(*address));
            interface.up && !interface.loopback && is_external && is_usable
        });
        usable.sort_by_key(|item| (!is_private(item.address), item.rank()));
        usable.first().map(|item| item.address)
    }
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || (v4.octets()[0] == 100 && (64..128).contains(&v4.octets()[1])),
        IpAddr::V6(v6) => v6.segments()[0] & 0xfe00 == 0xfc00,
    }
}
fn is_public(address: IpAddr) -> bool {
    !is_private(address)
        && !address.is_loopback()
        && !address.is_unspecified()
        && match address {
            IpAddr::V4(v4) => !v4.is_link_local(),
            IpAddr::V6(v6) => v6.segments()[0] & 0xffc0 != 0xfe80,
        }
}

/// Expands the templates in `text`.
pub fn expand_templates(text: &str, interfaces: &Interfaces) -> Result<String, String> {
    if text.len() > MAX_ADDRESS_BYTES {
        return Err(format!("the address has {} bytes; the limit is {MAX_ADDRESS_BYTES}", text.len()));
    }
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        let (template, after) =
            after.split_once("}}").ok_or_else(|| format!("the template {text:?} has no closing \"}}}}\""))?;
        expanded.push_str(before);
        expanded.push_str(&evaluate_template(template, interfaces)?);
        rest = after;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Expands the templates in `text` and parses the result as one or more space-separated addresses.
pub fn resolve(text: &str, interfaces: &Interfaces) -> Result<Vec<IpAddr>, String> {
    let expanded = expand_templates(text, interfaces)?;
    let parts: Vec<&str> = expanded.split_whitespace().collect();
    if parts.is_empty() {
        return Err(format!("{text:?} matches no address of this host"));
    }
    parts
        .into_iter()
        .map(|part| {
            let unbracketed = part.strip_prefix('[').and_then(|part| part.strip_suffix(']')).unwrap_or(part);
            if unbracketed == "localhost" {
                return Ok(IpAddr::from([127, 0, 0, 1]));
            }
            unbracketed.parse().map_err(|_| format!("{part:?} is not an IP address"))
        })
        .collect()
}

/// Evaluates the inside of one template: functions joined by `|`.
fn evaluate_template(template: &str, interfaces: &Interfaces) -> Result<String, String> {
    let mut selected: Option<Vec<InterfaceAddress<'_>>> = None;
    let mut output: Option<Vec<String>> = None;
    for stage in parse_pipeline(template)? {
        let Some((name, arguments)) = stage.split_first() else {
            return Err(format!("an empty stage in the template {template:?}"));
        };
        let argument = |index: usize| {
            arguments.get(index).map(String::as_str).ok_or_else(|| format!("{name} needs another argument"))
        };
        let all_addresses = || interfaces.all_addresses();
        let ranked_addresses = |keep: &dyn Fn(&InterfaceAddress<'_>) -> bool| {
            let mut addresses: Vec<_> = all_addresses().into_iter().filter(|item| keep(item)).collect();
            addresses.sort_by_key(InterfaceAddress::rank);
            addresses.into_iter().map(|item| item.address.to_string()).collect::<Vec<_>>()
        };
        match name.as_str() {
            "GetAllInterfaces" => selected = Some(all_addresses()),
            "GetDefaultInterfaces" => {
                selected = Some(all_addresses().into_iter().filter(|item| item.interface.default_route).collect())
            }
            "GetPrivateInterfaces" => {
                selected = Some(all_addresses().into_iter().filter(|item| is_private(item.address)).collect())
            }
            "GetPublicInterfaces" => {
                selected = Some(all_addresses().into_iter().filter(|item| is_public(item.address)).collect())
            }
            "GetPrivateIP" => {
                output = Some(
                    ranked_addresses(&|item| is_private(item.address) && !item.interface.loopback)
                        .into_iter()
                        .take(1)
                        .collect(),
                )
            }
            "GetPrivateIPs" => output = Some(ranked_addresses(&|item| is_private(item.address))),
            "GetPublicIP" => {
                output = Some(ranked_addresses(&|item| is_public(item.address)).into_iter().take(1).collect())
            }
            "GetPublicIPs" => output = Some(ranked_addresses(&|item| is_public(item.address))),
            "GetInterfaceIP" | "GetInterfaceIPs" => {
                let interface_name = argument(0)?;
                if !interfaces.0.iter().any(|interface| interface.name == interface_name) {
                    let available: Vec<&str> = interfaces.0.iter().map(|interface| interface.name.as_str()).collect();
                    return Err(format!(
                        "this host has no interface {interface_name:?}; it has {}",
                        available.join(", ")
                    ));
                }
                let mut candidates: Vec<_> =
                    all_addresses().into_iter().filter(|item| item.interface.name == interface_name).collect();
                candidates.sort_by_key(InterfaceAddress::rank);
                let count = if name == "GetInterfaceIP" { 1 } else { candidates.len() };
                output = Some(candidates.into_iter().take(count).map(|item| item.address.to_string()).collect());
            }
            "include" | "exclude" => {
                let (attribute, value) = (argument(0)?.to_ascii_lowercase(), argument(1)?.to_owned());
                let list = selected.take().ok_or_else(|| format!("{name} needs a list of interfaces before it"))?;
                let mut retained = Vec::new();
                for item in list {
                    if matches_selector(&item, &attribute, &value)? == (name == "include") {
                        retained.push(item);
                    }
                }
                selected = Some(retained);
            }
            "sort" => {
                let sort_key = argument(0)?;
                let mut list = selected.take().ok_or("sort needs a list of interfaces before it")?;
                let (key, descending) =
                    sort_key.strip_prefix('-').map_or((sort_key.trim_start_matches('+'), false), |key| (key, true));
                match key {
                    "default" => list.sort_by_key(|item| (!item.interface.default_route, item.address)),
                    "name" => list.sort_by(|a, b| a.interface.name.cmp(&b.interface.name)),
                    "address" => list.sort_by_key(|item| item.address),
                    "size" => list.sort_by_key(|item| item.prefix_len),
                    "private" => list.sort_by_key(|item| !is_private(item.address)),
                    "type" => list.sort_by_key(|item| item.address.is_ipv6()),
                    other => {
                        return Err(format!(
                            "cannot sort by {other:?}; use default, name, address, size, private or type"
                        ));
                    }
                }
                if descending {
                    list.reverse();
                }
                selected = Some(list);
            }
            "limit" => {
                let count: usize = argument(0)?.parse().map_err(|_| "limit needs a number".to_owned())?;
                selected = Some(
                    selected
                        .take()
                        .ok_or("limit needs a list of interfaces before it")?
                        .into_iter()
                        .take(count)
                        .collect(),
                );
            }
            "unique" => {
                argument(0)?;
                let mut list = selected.take().ok_or("unique needs a list of interfaces before it")?;
                list.dedup_by_key(|item| item.address);
                selected = Some(list);
            }
            "attr" => {
                let attribute = argument(0)?;
                let list = selected.take().ok_or("attr needs a list of interfaces before it")?;
                output =
                    Some(list.first().map(|item| attribute_value(item, attribute)).transpose()?.into_iter().collect());
            }
            "join" => {
                let (attribute, separator) = (argument(0)?, argument(1)?);
                let list = selected.take().ok_or("join needs a list of interfaces before it")?;
                let values: Vec<String> =
                    list.iter().map(|item| attribute_value(item, attribute)).collect::<Result<_, _>>()?;
                output = Some(vec![values.join(separator)]);
            }
            "math" => {
                let (attribute, amount) = (argument(0)?, argument(1)?);
                if attribute != "address" {
                    return Err(format!("math supports only \"address\", not {attribute:?}"));
                }
                let step: i64 =
                    amount.parse().map_err(|_| format!("math needs a number such as \"+1\", not {amount:?}"))?;
                let mut list = selected.take().ok_or("math needs a list of interfaces before it")?;
                for item in &mut list {
                    if let IpAddr::V4(v4) = item.address {
                        let shifted = i64::from(u32::from(v4)).saturating_add(step).clamp(0, i64::from(u32::MAX));
                        item.address =
                            IpAddr::from(std::net::Ipv4Addr::from(u32::try_from(shifted).unwrap_or(u32::MAX)));
                    }
                }
                selected = Some(list);
            }
            other => {
                return Err(format!(
                    "unknown template function {other:?}; GetInterfaceIP, GetPrivateIP, GetPublicIP, GetAllInterfaces, GetDefaultInterfaces and GetPrivateInterfaces are known, with include, exclude, sort, limit, unique, math, attr and join"
                ));
            }
        }
    }
    match (output, selected) {
        (Some(output), _) => Ok(output.join(" ")),
        (None, Some(list)) => Ok(list.iter().map(|item| item.address.to_string()).collect::<Vec<_>>().join(" ")),
        (None, None) => Err(format!("the template {template:?} produces no value")),
    }
}

fn attribute_value(item: &InterfaceAddress<'_>, attribute: &str) -> Result<String, String> {
    match attribute {
        "address" => Ok(item.address.to_string()),
        "name" => Ok(item.interface.name.clone()),
        "size" => Ok(item.prefix_len.to_string()),
        "type" => Ok(if item.address.is_ipv6() { "IPv6" } else { "IPv4" }.to_owned()),
        other => Err(format!("unknown attribute {other:?}; use address, name, size or type")),
    }
}

fn matches_selector(item: &InterfaceAddress<'_>, attribute: &str, selector_value: &str) -> Result<bool, String> {
    let matches_pattern = |text: &str| {
        let pattern =
            Regex::new(selector_value).map_err(|_| format!("{selector_value:?} is not a valid regular expression"))?;
        Ok::<_, String>(pattern.is_match(text))
    };
    Ok(match attribute {
        "name" => matches_pattern(&item.interface.name)?,
        "type" => match selector_value.to_ascii_lowercase().as_str() {
            "ipv4" | "v4" => item.address.is_ipv4(),
            "ipv6" | "v6" => item.address.is_ipv6(),
            "ip" => true,
            other => return Err(format!("the type must be ipv4, ipv6 or ip, not {other:?}")),
        },
        "address" => matches_pattern(&item.address.to_string())?,
        "network" => {
            let (base, length) = selector_value
                .split_once('/')
                .ok_or_else(|| format!("a network such as 10.0.0.0/8 is expected, not {selector_value:?}"))?;
            let base: IpAddr = base.parse().map_err(|_| format!("{selector_value:?} is not a valid CIDR range"))?;
            let length: u8 = length.parse().map_err(|_| format!("{selector_value:?} is not a valid CIDR range"))?;
            network_contains(item.address, base, length)
        }
        "flags" | "flag" => selector_value.split('|').all(|flag| match flag {
            "up" => item.interface.up,
            "loopback" => item.interface.loopback,
            "forwardable" => !item.interface.loopback && !matches!(item.address, IpAddr::V4(v4) if v4.is_link_local()),
            _ => false,
        }),
        "rfc" => match selector_value {
            "1918" => matches!(item.address, IpAddr::V4(v4) if v4.is_private()),
            "6890" => !is_public(item.address),
            other => return Err(format!("rfc must be 1918 or 6890, not {other:?}")),
        },
        "size" => item.prefix_len.to_string() == selector_value,
        other => {
            return Err(format!("unknown selector {other:?}; use name, type, address, network, flags, rfc or size"));
        }
    })
}

fn network_contains(address: IpAddr, base: IpAddr, length: u8) -> bool {
    match (address, base) {
        (IpAddr::V4(a), IpAddr::V4(b)) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(length.min(32))).unwrap_or(0);
            u32::from(a) & mask == u32::from(b) & mask
        }
        (IpAddr::V6(a), IpAddr::V6(b)) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(length.min(128))).unwrap_or(0);
            u128::from(a) & mask == u128::from(b) & mask
        }
        _ => false,
    }
}

/// Splits a template into pipeline stages, and each stage into tokens. Strings in double quotes or backquotes keep
/// their spaces and `|`.
fn parse_pipeline(template: &str) -> Result<Vec<Vec<String>>, String> {
    let mut stages = vec![Vec::new()];
    let mut rest = template.trim();
    while let Some(first) = rest.chars().next() {
        if first == '|' {
            stages.push(Vec::new());
            rest = rest[1..].trim_start();
            continue;
        }
        let (token, after) = match first {
            '"' | '`' => rest[1..].split_once(first).ok_or_else(|| format!("a quote is not closed in {template:?}"))?,
            _ => rest.split_at(rest.find(|c: char| c.is_whitespace() || c == '|').unwrap_or(rest.len())),
        };
        if let Some(stage) = stages.last_mut() {
            stage.push(token.to_owned());
        }
        rest = after.trim_start();
    }
    Ok(stages)
}
