//! Builds the records of an answer from catalog data.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use nomadd_model::{CatalogNode, CheckState, DataValue};

use super::name::{Lookup, Zone, to_hex};
use crate::catalog::{Identity, InstanceWithNode, is_in};

/// The maximum length in bytes of one string of a TXT record.
const MAX_TXT_STRING: usize = 255;

/// A query, and everything besides catalog data that its answer depends on.
pub struct Question<'a> {
    pub name: &'a Name,
    pub kind: RecordType,
    /// The maximum number of records in the answer section.
    pub limit: usize,
    /// Decides the order of instances.
    pub seed: u64,
    /// The serial number of the zones.
    pub serial: u32,
    pub identity: &'a Identity,
}

/// The code and sections of a response.
#[derive(Debug, Default)]
pub struct Answer {
    pub code: ResponseCode,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
}

impl Answer {
    pub fn error(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }

    fn of(answers: impl IntoIterator<Item = Record>) -> Self {
        Self { answers: answers.into_iter().collect(), ..Self::default() }
    }
}

impl Question<'_> {
    /// The answer for a name in one of the agent's zones.
    pub fn answer(&self, zone: Zone, lookup: &Lookup, value: &DataValue) -> Answer {
        let found = match lookup {
            Lookup::Apex => Some(self.apex(zone)),
            Lookup::NameServer => Some(Answer::of(self.host(&self.identity.address))),
            Lookup::Address(address) => Some(Answer::of(self.address(*address))),
            Lookup::Service { tag, datacenter, .. } => {
                let mut instances =
                    InstanceWithNode::all(value, self.identity.foreign_datacenter(datacenter.as_deref()));
                instances.retain(|entry| {
                    entry.state() != CheckState::Critical && tag.as_ref().is_none_or(|tag| entry.has_tag(tag))
                });
                shuffle(&mut instances, self.seed);
                (!instances.is_empty()).then(|| match self.kind {
                    RecordType::SRV => self.srv_records(zone, &instances),
                    _ => self.addresses(&instances),
                })
            }
            Lookup::Node { name, datacenter } => {
                let datacenter = self.identity.foreign_datacenter(datacenter.as_deref());
                let named = value.nodes.iter().filter(|node| node.name.eq_ignore_ascii_case(name));
                // A reinstalled host has two nodes with the same name until the old one is garbage-collected.
                named.filter(|node| is_in(node, datacenter)).max_by_key(|node| node.alive).map(|node| self.node(node))
            }
            Lookup::Empty => Some(Answer::default()),
            Lookup::Unknown => None,
        };
        let mut answer = found.unwrap_or_else(|| Answer::error(ResponseCode::NXDomain));
        if answer.answers.is_empty() {
            answer.authorities.extend(self.start_of_authority(zone));
        }
        answer
    }

    /// The name of the node, or else the service, at an address.
    pub fn reverse(&self, address: IpAddr, value: &DataValue) -> Option<Answer> {
        let is_at = |text: &str| text.parse() == Ok(address);
        let name = match value.nodes.iter().filter(|node| is_at(&node.address)).max_by_key(|node| node.alive) {
            Some(node) => join(&[&node.name, "node", &node.datacenter, "consul"]),
            None => join(&[&value.instances.iter().find(|one| is_at(&one.address))?.name, "service", "consul"]),
        };
        Some(Answer::of([record(self.name.clone(), RData::PTR(PTR(name?)))]))
    }

    fn wants(&self, kind: RecordType) -> bool {
        self.kind == kind || self.kind == RecordType::ANY
    }

    fn address(&self, address: IpAddr) -> Option<Record> {
        let data = RData::from(address);
        self.wants(data.record_type()).then(|| record(self.name.clone(), data))
    }

    /// An address record for an IP address, or an alias for a host name.
    fn host(&self, text: &str) -> Option<Record> {
        match text.parse() {
            Ok(address) => self.address(address),
            Err(_) => Some(record(self.name.clone(), RData::CNAME(CNAME(join(&[text])?)))),
        }
    }

    fn addresses(&self, instances: &[InstanceWithNode<'_>]) -> Answer {
        let mut seen = HashSet::with_capacity(instances.len());
        let addresses = instances.iter().filter_map(|entry| entry.address().parse::<IpAddr>().ok());
        let records = addresses.filter(|address| seen.insert(*address)).filter_map(|address| self.address(address));
        let answer = Answer::of(records.take(self.limit));
        // An alias must be the only record of its name (RFC 1034, section 3.6.2).
        match seen.is_empty() {
            true => Answer::of(instances.iter().find_map(|entry| self.host(entry.address()))),
            false => answer,
        }
    }

    fn srv_records(&self, zone: Zone, instances: &[InstanceWithNode<'_>]) -> Answer {
        let (mut answer, mut seen, mut glued) = (Answer::default(), HashSet::new(), HashSet::new());
        let distinct = instances.iter().filter(|entry| seen.insert((entry.address(), entry.instance.port)));
        for entry in distinct.take(self.limit) {
            let address = entry.address().parse::<IpAddr>().ok();
            let target = match address {
                Some(address) => join(&[&to_hex(address), "addr", &entry.node.datacenter, zone.label()]),
                None => join(&[entry.address()]),
            };
            let Some(target) = target else { continue };
            if let Some(address) = address.filter(|address| glued.insert((*address, &entry.node.datacenter))) {
                answer.additionals.push(record(target.clone(), address.into()));
            }
            let (passing, warning) = entry.weights();
            let weight = if entry.state() == CheckState::Passing { passing } else { warning };
            let location = SRV::new(1, u16::try_from(weight).unwrap_or(u16::MAX), entry.instance.port, target);
            answer.answers.push(record(self.name.clone(), RData::SRV(location)));
        }
        answer
    }

    fn node(&self, node: &CatalogNode) -> Answer {
        let meta = node.meta.iter().filter(|_| self.wants(RecordType::TXT)).filter_map(|(key, value)| {
            let text = format!("{key}={value}");
            Some(record(self.name.clone(), RData::TXT(TXT::try_new(text.as_bytes().chunks(MAX_TXT_STRING)).ok()?)))
        });
        Answer::of(self.host(&node.address).into_iter().chain(meta))
    }

    fn apex(&self, zone: Zone) -> Answer {
        let mut answer = Answer::of(self.start_of_authority(zone).filter(|_| self.wants(RecordType::SOA)));
        if let Some(server) = join(&["ns", zone.label()]).filter(|_| self.wants(RecordType::NS)) {
            let address = self.identity.address.parse::<IpAddr>().ok();
            answer.additionals.extend(address.map(|address| record(server.clone(), address.into())));
            answer.answers.push(record(self.name.clone(), RData::NS(NS(server))));
        }
        answer
    }

    fn start_of_authority(&self, zone: Zone) -> Option<Record> {
        let (server, contact) = (join(&["ns", zone.label()])?, join(&["hostmaster", zone.label()])?);
        let soa = SOA::new(server, contact, self.serial, 3600, 600, 86_400, 0);
        Some(record(join(&[zone.label()])?, RData::SOA(soa)))
    }
}

/// A record with a TTL of 0, because health can change at any moment.
fn record(name: Name, data: RData) -> Record {
    Record::from_rdata(name, 0, data)
}

/// Joins parts, each of which may have several labels, into a name; `None` if the result is invalid.
fn join(parts: &[&str]) -> Option<Name> {
    Name::from_labels(parts.iter().flat_map(|part| part.trim_end_matches('.').split('.')).map(str::as_bytes)).ok()
}

/// A Fisher-Yates shuffle, driven by a linear congruential generator.
fn shuffle<T>(items: &mut [T], mut seed: u64) {
    for last in (1..items.len()).rev() {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        items.swap(last, (seed >> 33) as usize % (last + 1));
    }
}
