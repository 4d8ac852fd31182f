//! Functions on IP networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use num_bigint::BigInt;
use num_traits::ToPrimitive as _;

use super::{Arguments, Function, FunctionError, FunctionResult, list_of_texts};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    Function { name: "cidrhost", parameters: &["prefix", "hostnum"], run: cidrhost },
    Function { name: "cidrnetmask", parameters: &["prefix"], run: cidrnetmask },
    Function { name: "cidrsubnet", parameters: &["prefix", "newbits", "netnum"], run: cidrsubnet },
    Function { name: "cidrsubnets", parameters: &["prefix", "newbits..."], run: cidrsubnets },
];

/// A network as numbers: its first address, its prefix length and the width of an address in bits.
struct Cidr {
    base: u128,
    prefix_len: u32,
    address_bits: u32,
}

impl Cidr {
    fn from_arguments(a: &Arguments<'_>) -> Result<Self, FunctionError> {
        let text = a.text(0)?;
        let net: IpNet = text.parse().map_err(|_| {
            FunctionError::Argument(0, format!("invalid CIDR expression: {text:?}; use a form such as 10.0.0.0/16"))
        })?;
        Ok(match net.trunc() {
            IpNet::V4(net) => Self {
                base: u128::from(u32::from(net.network())),
                prefix_len: u32::from(net.prefix_len()),
                address_bits: 32,
            },
            IpNet::V6(net) => {
                Self { base: u128::from(net.network()), prefix_len: u32::from(net.prefix_len()), address_bits: 128 }
            }
        })
    }

    fn address(&self, number: u128) -> IpAddr {
        if self.address_bits == 32 {
            IpAddr::V4(Ipv4Addr::from(number as u32))
        } else {
            IpAddr::V6(Ipv6Addr::from(number))
        }
    }

    /// Returns the prefix length of a subnet with `newbits` more bits.
    fn subnet_prefix(&self, newbits: i64, argument_index: usize) -> Result<u32, FunctionError> {
        let prefix = u32::try_from(newbits).ok().and_then(|newbits| self.prefix_len.checked_add(newbits));
        prefix.filter(|prefix| *prefix <= self.address_bits).ok_or_else(|| {
            let message = format!(
                "cannot extend a prefix of {} by {newbits}: an address has {} bits",
                self.prefix_len, self.address_bits
            );
            FunctionError::Argument(argument_index, message)
        })
    }

    /// Returns the number of values that `bits` bits can hold, or `None` if that overflows, as for all of IPv6.
    fn value_count(&self, bits: u32) -> Option<u128> {
        1_u128.checked_shl(bits)
    }
}

fn cidrhost(a: &Arguments<'_>) -> FunctionResult {
    let net = Cidr::from_arguments(a)?;
    let number = a.number(1)?;
    let Some(number) = number.to_integer() else { return Err(a.type_error(1, "a whole number")) };
    let host_bits = net.address_bits - net.prefix_len;
    let size = BigInt::from(1) << host_bits;
    let host_index = if number < &BigInt::from(0) { &size + number } else { number.clone() };
    if host_index < BigInt::from(0) || host_index >= size {
        return Err(FunctionError::Argument(
            1,
            format!("a network with a prefix of {} has no host number {number}", net.prefix_len),
        ));
    }
    Ok(Value::text(net.address(net.base | host_index.to_u128().unwrap_or(0)).to_string()))
}

fn cidrnetmask(a: &Arguments<'_>) -> FunctionResult {
    let net = Cidr::from_arguments(a)?;
    if net.address_bits == 128 {
        return Err(FunctionError::Argument(0, "only IPv4 networks have a netmask, and this is IPv6".to_owned()));
    }
    let mask = u32::MAX.checked_shl(32 - net.prefix_len).unwrap_or(0);
    Ok(Value::text(Ipv4Addr::from(mask).to_string()))
}

fn cidrsubnet(a: &Arguments<'_>) -> FunctionResult {
    let net = Cidr::from_arguments(a)?;
    let newbits = a.integer(1)?;
    let prefix = net.subnet_prefix(newbits, 1)?;
    let number = a.number(2)?;
    let number = number.to_integer().and_then(num_traits::ToPrimitive::to_u128);
    let number = number.filter(|number| net.value_count(prefix - net.prefix_len).is_none_or(|count| *number < count));
    let number = number.ok_or_else(|| {
        FunctionError::Argument(2, format!("a prefix extension of {newbits} bits has no subnet with that number"))
    })?;
    let base = net.base | number.checked_shl(net.address_bits - prefix).unwrap_or(0);
    Ok(Value::text(format!("{}/{prefix}", net.address(base))))
}

fn cidrsubnets(a: &Arguments<'_>) -> FunctionResult {
    let net = Cidr::from_arguments(a)?;
    let mut next = Some(net.base);
    let last = net.base | net.value_count(net.address_bits - net.prefix_len).map_or(u128::MAX, |count| count - 1);
    let mut subnets = Vec::new();
    for index in 1..a.len() {
        let newbits = a.integer(index)?;
        if newbits < 1 {
            return Err(FunctionError::Argument(index, "must be at least one bit".to_owned()));
        }
        let prefix = net.subnet_prefix(newbits, index)?;
        let size = net.value_count(net.address_bits - prefix).ok_or("the network is too large")?;
        // Find the next address that is aligned for a subnet of this size.
        let exhausted = || {
            FunctionError::Argument(
                index,
                format!("not enough address space remains for a subnet with a prefix of {prefix} bits"),
            )
        };
        let base = next.ok_or_else(exhausted)?.checked_next_multiple_of(size).ok_or_else(exhausted)?;
        let end = base.checked_add(size - 1).filter(|end| *end <= last).ok_or_else(exhausted)?;
        subnets.push(format!("{}/{prefix}", net.address(base)));
        next = end.checked_add(1);
    }
    Ok(list_of_texts(subnets))
}
