//! The DNS server: answers for `.consul` and `.nomad` from the service catalog, and forwards other names for local
//! callers.

mod forward;
mod name;
mod records;
pub(crate) mod transport;

use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};
use nomadd_model::{SubscriptionKey, SubscriptionValue};
use nomadd_runtime::Runtime;

pub use self::forward::FORWARDED_TTL;
pub(crate) use self::forward::Forwarder;
use self::name::ParsedName;
use self::records::{Answer, Question};
use crate::catalog::{AgentIdentity, Catalog, CatalogError};

const HEADER_SIZE: usize = 12;
/// The maximum size of a UDP response, whatever size a caller offers.
const MAX_UDP_SIZE: u16 = 4096;
/// Consul's limit for callers without EDNS.
const MAX_NON_EDNS_ANSWERS: usize = 3;
const MAX_EDNS_ANSWERS: usize = 256;
const MAX_TCP_ANSWERS: usize = 2048;

/// How a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// Where a query came from, which decides what it may resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Another host. It gets the catalog's names only, so that the agent is not an open resolver.
    Remote,
    /// This host or one of its allocations.
    Local,
    /// A Nomad task whose query was addressed to the host's name servers and redirected here. Those name servers'
    /// answers to reverse lookups take precedence over the catalog's.
    Redirected,
}

/// Turns queries into responses.
pub(crate) struct Responder {
    pub catalog: Arc<dyn Catalog>,
    pub identity: AgentIdentity,
    pub forwarder: Forwarder,
    pub runtime: Runtime,
}

impl Responder {
    /// Returns the response to a packet, or `None` if it is not a query.
    pub async fn respond(&self, packet: &[u8], transport: Transport, caller: Caller) -> Option<Vec<u8>> {
        // Answering a response could start an endless exchange with another server.
        if packet.len() < HEADER_SIZE || packet[2] & 0x80 != 0 {
            return None;
        }
        let Ok(request) = Message::from_vec(packet) else {
            let id = u16::from_be_bytes([packet[0], packet[1]]);
            return Message::error_msg(id, OpCode::Query, ResponseCode::FormErr).to_vec().ok();
        };
        let reply = |answer| encode(&request, answer, transport, caller);
        let query = match (request.metadata.op_code, request.queries.as_slice()) {
            (OpCode::Query, _) if request.version() > 0 => return reply(Answer::error(ResponseCode::BADVERS)),
            (OpCode::Query, [query]) => query,
            (OpCode::Query, _) => return reply(Answer::error(ResponseCode::FormErr)),
            _ => return reply(Answer::error(ResponseCode::NotImp)),
        };
        let limit = match (transport, &request.edns) {
            (Transport::Udp, None) => MAX_NON_EDNS_ANSWERS,
            (Transport::Udp, Some(_)) => MAX_EDNS_ANSWERS,
            (Transport::Tcp, _) => MAX_TCP_ANSWERS,
        };
        let question = Question {
            name: &query.name,
            record_type: query.query_type,
            limit,
            seed: self.runtime.random.next_u64(),
            serial: u32::try_from(self.runtime.clock.now().0 / 1_000_000_000).unwrap_or(u32::MAX),
            identity: &self.identity,
        };
        if let Some((zone, lookup)) = name::parse(&query.name) {
            if !matches!(query.query_class, DNSClass::IN | DNSClass::ANY) {
                return reply(Answer::error(ResponseCode::Refused));
            }
            return reply(match self.read(&lookup).await {
                Ok(value) => question.answer(zone, &lookup, &value),
                Err(_) => Answer::error(ResponseCode::ServFail),
            });
        }
        if caller != Caller::Redirected
            && let Some(answer) =
                self.reverse_lookup(&question, &[SubscriptionKey::Nodes, SubscriptionKey::ConsulCatalog]).await
        {
            return reply(answer);
        }
        if caller == Caller::Remote {
            return reply(Answer::error(ResponseCode::Refused));
        }
        let forwarded = self.forwarder.forward(packet, transport).await;
        // Reverse lookups are frequent, and must not subscribe every node to the whole catalog.
        if caller == Caller::Redirected
            && forwarded.as_deref().is_none_or(|response| forward::response_code(response) == ResponseCode::NXDomain)
            && let Some(answer) = self.reverse_lookup(&question, &[SubscriptionKey::Nodes]).await
        {
            return reply(answer);
        }
        forwarded.or_else(|| reply(Answer::error(ResponseCode::ServFail)))
    }

    /// Reads the catalog data that a lookup needs.
    async fn read(&self, lookup: &ParsedName) -> Result<Arc<SubscriptionValue>, CatalogError> {
        let key = match lookup {
            ParsedName::Service { name, namespace: None, .. } => {
                SubscriptionKey::ConsulService { name: name.as_str().into() }
            }
            ParsedName::Service { name, namespace: Some(namespace), .. } => {
                return self.read_nomad_service(namespace, name).await;
            }
            ParsedName::Node { .. } => SubscriptionKey::Nodes,
            ParsedName::Apex
            | ParsedName::NameServer
            | ParsedName::Address(_)
            | ParsedName::EmptyNonTerminal
            | ParsedName::Unknown => {
                return Ok(Arc::default());
            }
        };
        self.catalog.read(key, None).await
    }

    /// Names of provider nomad are case-sensitive and those of DNS are not, so a miss is looked up in the list of
    /// names.
    async fn read_nomad_service(&self, namespace: &str, name: &str) -> Result<Arc<SubscriptionValue>, CatalogError> {
        let key = |name: &str| SubscriptionKey::NomadService { namespace: namespace.into(), name: name.into() };
        let value = self.catalog.read(key(name), None).await?;
        if !value.instances.is_empty() {
            return Ok(value);
        }
        let list = self.catalog.read(SubscriptionKey::NomadServices { namespace: namespace.into() }, None).await?;
        match list.services.iter().find(|service| service.service_name.eq_ignore_ascii_case(name)) {
            Some(service) => self.catalog.read(key(&service.service_name), None).await,
            None => Ok(value),
        }
    }

    /// For a PTR query, returns the name of the node or service at the address, if one of `keys` has it.
    async fn reverse_lookup(&self, question: &Question<'_>, keys: &[SubscriptionKey]) -> Option<Answer> {
        let address = (question.record_type == RecordType::PTR).then(|| name::reverse_address(question.name))??;
        for key in keys {
            let value = self.catalog.read(key.clone(), None).await.ok()?;
            if let Some(answer) = question.reverse_answer(address, &value) {
                return Some(answer);
            }
        }
        None
    }
}

/// Builds the response. What does not fit is left out, and the truncation flag sends the caller to TCP.
fn encode(request: &Message, answer: Answer, transport: Transport, caller: Caller) -> Option<Vec<u8>> {
    let mut response = Message::new(request.metadata.id, MessageType::Response, request.metadata.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    response.metadata.response_code = answer.code;
    response.metadata.authoritative = matches!(answer.code, ResponseCode::NoError | ResponseCode::NXDomain);
    response.metadata.recursion_available = caller != Caller::Remote;
    response.queries.extend(request.queries.first().cloned());
    (response.answers, response.authorities, response.additionals) =
        (answer.answers, answer.authorities, answer.additionals);
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_UDP_SIZE);
        response.set_edns(edns);
    }
    let size = match transport {
        Transport::Udp => request.max_payload().min(MAX_UDP_SIZE),
        Transport::Tcp => u16::MAX,
    };
    loop {
        let mut bytes = Vec::with_capacity(512);
        response.emit(&mut BinEncoder::new(&mut bytes)).ok()?;
        let was_truncated = bytes[2] & 0x02 != 0 && !response.metadata.truncation;
        if (bytes.len() <= usize::from(size) && !was_truncated) || response.answers.is_empty() {
            return Some(bytes);
        }
        if response.additionals.is_empty() {
            response.answers.truncate(response.answers.len() / 2);
            response.metadata.truncation = true;
        }
        response.additionals.clear();
    }
}
