//! Builds the records of an answer from catalog data.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use nomadd_model::{CatalogNode, CheckState, SubscriptionValue};

use super::name::{ParsedName, Zone, to_hex};
use crate::catalog::{AgentIdentity, InstanceWithNode, is_in_datacenter};

/// The maximum length in bytes of one string of a TXT record.
const MAX_TXT_STRING: usize = 255;

/// A query, and everything besides catalog data that its answer depends on.
pub struct Question<'a> {
    pub name: &'a Name,
    pub record_type: RecordType,
    /// The maximum number of records in the answer section.
    pub limit: usize,
    /// Decides the order of instances.
    pub seed: u64,
    /// The serial number of the zones.
    pub serial: u32,
    pub identity: &'a AgentIdentity,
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

    fn from_records(answers: impl IntoIterator<Item = Record>) -> Self {
        Self { answers: answers.into_iter().collect(), ..Self::default() }
    }
}

impl Question<'_> {
    /// The answer for a name in one of the agent's zones.
    pub fn answer(&self, zone: Zone, lookup: &ParsedName, value: &SubscriptionValue) -> Answer {
        let found = match lookup {
            ParsedName::Apex => Some(self.apex_answer(zone)),
            ParsedName::NameServer => Some(Answer::from_records(self.host_record(&self.identity.address))),
            ParsedName::Address(address) => Some(Answer::from_records(self.address_record(*address))),
            ParsedName::Service { tag, datacenter, .. } => {
                let mut instances =
                    InstanceWithNode::list(value, self.identity.datacenter_filter(datacenter.as_deref()));
                instances.retain(|entry| {
                    entry.state() != CheckState::Critical && tag.as_ref().is_none_or(|tag| entry.has_tag(tag))
                });
                shuffle(&mut instances, self.seed);
                (!instances.is_empty()).then(|| match self.record_type {
                    RecordType::SRV => self.srv_answer(zone, &instances),
                    _ => self.address_answer(&instances),
                })
            }
            ParsedName::Node { name, datacenter } => {
                let datacenter = self.identity.datacenter_filter(datacenter.as_deref());
                let matching_nodes = value.nodes.iter().filter(|node| node.name.eq_ignore_ascii_case(name));
                // A reinstalled host has two nodes with the same name until the old one is garbage-collected.
                matching_nodes
                    .filter(|node| is_in_datacenter(node, datacenter))
                    .max_by_key(|node| node.alive)
                    .map(|node| self.node_answer(node))
            }
            ParsedName::EmptyNonTerminal => Some(Answer::default()),
            ParsedName::Unknown => None,
        };
        let mut answer = found.unwrap_or_else(|| Answer::error(ResponseCode::NXDomain));
        if answer.answers.is_empty() {
            answer.authorities.extend(self.start_of_authority(zone));
        }
        answer
    }

    /// The name of the node, or else the service, at an address.
    pub fn reverse_answer(&self, address: IpAddr, value: &SubscriptionValue) -> Option<Answer> {
        let matches_address = |text: &str| text.parse() == Ok(address);
        let name = match value.nodes.iter().filter(|node| matches_address(&node.address)).max_by_key(|node| node.alive)
        {
            Some(node) => join_name(&[&node.name, "node", &node.datacenter, "consul"]),
            None => join_name(&[
                &value.instances.iter().find(|instance| matches_address(&instance.address))?.name,
                "service",
                "consul",
            ]),
        };
        Some(Answer::from_records([uncached_record(self.name.clone(), RData::PTR(PTR(name?)))]))
    }

    fn accepts_type(&self, record_type: RecordType) -> bool {
        self.record_type == record_type || self.record_type == RecordType::ANY
    }

    fn address_record(&self, address: IpAddr) -> Option<Record> {
        let data = RData::from(address);
        self.accepts_type(data.record_type()).then(|| uncached_record(self.name.clone(), data))
    }

    /// An address record for an IP address, or an alias for a host name.
    fn host_record(&self, text: &str) -> Option<Record> {
        match text.parse() {
            Ok(address) => self.address_record(address),
            Err(_) => Some(uncached_record(self.name.clone(), RData::CNAME(CNAME(join_name(&[text])?)))),
        }
    }

    fn address_answer(&self, instances: &[InstanceWithNode<'_>]) -> Answer {
        let mut seen = HashSet::with_capacity(instances.len());
        let addresses = instances.iter().filter_map(|entry| entry.address().parse::<IpAddr>().ok());
        let records =
            addresses.filter(|address| seen.insert(*address)).filter_map(|address| self.address_record(address));
        let answer = Answer::from_records(records.take(self.limit));
        // An alias must be the only record of its name (RFC 1034, section 3.6.2).
        match seen.is_empty() {
            true => Answer::from_records(instances.iter().find_map(|entry| self.host_record(entry.address()))),
            false => answer,
        }
    }

    fn srv_answer(&self, zone: Zone, instances: &[InstanceWithNode<'_>]) -> Answer {
        let (mut answer, mut seen, mut glue_added) = (Answer::default(), HashSet::new(), HashSet::new());
        let distinct = instances.iter().filter(|entry| seen.insert((entry.address(), entry.instance.port)));
        for entry in distinct.take(self.limit) {
            let address = entry.address().parse::<IpAddr>().ok();
            let target = match address {
                Some(address) => join_name(&[&to_hex(address), "addr", &entry.node.datacenter, zone.label()]),
                None => join_name(&[entry.address()]),
            };
            let Some(target) = target else { continue };
            if let Some(address) = address.filter(|address| glue_added.insert((*address, &entry.node.datacenter))) {
                answer.additionals.push(uncached_record(target.clone(), address.into()));
            }
            let (passing, warning) = entry.weights();
            let weight = if entry.state() == CheckState::Passing { passing } else { warning };
            let srv = SRV::new(1, u16::try_from(weight).unwrap_or(u16::MAX), entry.instance.port, target);
            answer.answers.push(uncached_record(self.name.clone(), RData::SRV(srv)));
        }
        answer
    }

    fn node_answer(&self, node: &CatalogNode) -> Answer {
        let meta = node.meta.iter().filter(|_| self.accepts_type(RecordType::TXT)).filter_map(|(key, value)| {
            let text = format!("{key}={value}");
            Some(uncached_record(
                self.name.clone(),
                RData::TXT(TXT::try_new(text.as_bytes().chunks(MAX_TXT_STRING)).ok()?),
            ))
        });
        Answer::from_records(self.host_record(&node.address).into_iter().chain(meta))
    }

    fn apex_answer(&self, zone: Zone) -> Answer {
        let mut answer =
            Answer::from_records(self.start_of_authority(zone).filter(|_| self.accepts_type(RecordType::SOA)));
        if let Some(server) = join_name(&["ns", zone.label()]).filter(|_| self.accepts_type(RecordType::NS)) {
            let address = self.identity.address.parse::<IpAddr>().ok();
            answer.additionals.extend(address.map(|address| uncached_record(server.clone(), address.into())));
            answer.answers.push(uncached_record(self.name.clone(), RData::NS(NS(server))));
        }
        answer
    }

    fn start_of_authority(&self, zone: Zone) -> Option<Record> {
        let (server, contact) = (join_name(&["ns", zone.label()])?, join_name(&["hostmaster", zone.label()])?);
        let soa = SOA::new(server, contact, self.serial, 3600, 600, 86_400, 0);
        Some(uncached_record(join_name(&[zone.label()])?, RData::SOA(soa)))
    }
}

/// A record with a TTL of 0, because health can change at any moment.
fn uncached_record(name: Name, data: RData) -> Record {
    Record::from_rdata(name, 0, data)
}

/// Joins parts, each of which may have several labels, into a name; `None` if the result is invalid.
fn join_name(parts: &[&str]) -> Option<Name> {
    Name::from_labels(parts.iter().flat_map(|part| part.trim_end_matches('.').split('.')).map(str::as_bytes)).ok()
}

/// A Fisher-Yates shuffle, driven by a linear congruential generator.
fn shuffle<T>(items: &mut [T], mut seed: u64) {
    for last in (1..items.len()).rev() {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        items.swap(last, (seed >> 33) as usize % (last + 1));
    }
}
