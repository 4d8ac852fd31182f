//! Tests of the agent's DNS server over UDP and TCP. It serves the `consul.` and `nomad.` zones and forwards other
//! names.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, Record, RecordType};
use nomadd_discovery::{Config, ListenerKind, Listeners};
use nomadd_model::{CheckState, ServiceRegistrationStub, SubscriptionKey, SubscriptionValue};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::support::{config, instance, new_cache, service_instances_value, service_key, start_agent, web_service};

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

async fn query_udp(server: SocketAddr, query: &Message) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.send_to(&query.to_vec().unwrap(), server).await.unwrap();
    let mut buffer = vec![0; 65_535];
    let length = tokio::time::timeout(Duration::from_secs(60), socket.recv(&mut buffer)).await.unwrap().unwrap();
    assert!(length <= usize::from(query.max_payload()));
    let response = Message::from_vec(&buffer[..length]).unwrap();
    assert_eq!(response.metadata.id, query.metadata.id);
    response
}

async fn query_tcp(server: SocketAddr, query: &Message) -> Message {
    let (mut stream, bytes) = (TcpStream::connect(server).await.unwrap(), query.to_vec().unwrap());
    stream.write_u16(bytes.len().try_into().unwrap()).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    let mut buffer = vec![0; stream.read_u16().await.unwrap().into()];
    stream.read_exact(&mut buffer).await.unwrap();
    Message::from_vec(&buffer).unwrap()
}

fn format_records(records: &[Record]) -> String {
    let mut texts: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    texts.join(", ")
}

#[tokio::test]
async fn consul_and_nomad_zones_resolve_to_healthy_instances() {
    use RecordType::{A, AAAA, NS, PTR, SRV, TXT};
    use ResponseCode::{NXDomain, NoError};
    let agent = start_agent(vec![]);
    let nomad_service_key = SubscriptionKey::NomadService { namespace: "prod".into(), name: "Api".into() };
    let services = vec![ServiceRegistrationStub { service_name: "Api".into(), tags: vec![] }];
    let list = SubscriptionValue { services, ..SubscriptionValue::default() };
    agent.servers.set(&SubscriptionKey::NomadServices { namespace: "prod".into() }, Some(list));
    for key in [service_key("web"), nomad_service_key, SubscriptionKey::Nodes, SubscriptionKey::ConsulCatalog] {
        agent.servers.set(&key, web_service());
    }
    agent
        .servers
        .set(&service_key("six"), service_instances_value(1, vec![instance(1, "fd00::1", 1, "", CheckState::Passing)]));
    agent.servers.set(
        &service_key("alias"),
        service_instances_value(1, vec![instance(1, "db.example", 1, "", CheckState::Passing)]),
    );
    for (name, kind, code, expected) in [
        ("Web.service.consul.", A, NoError, "10.1.0.1, 10.1.0.2"),
        ("web.service.dc1.consul.", A, NoError, "10.1.0.1, 10.1.0.2"),
        ("web.service.dc2.consul.", A, NoError, "10.1.0.2"),
        ("blue.web.service.consul.", A, NoError, "10.1.0.1"),
        ("red.web.service.consul.", A, NXDomain, ""),
        ("none.service.consul.", A, NXDomain, ""),
        ("web.service.consul.", AAAA, NoError, ""),
        ("six.service.consul.", AAAA, NoError, "fd00::1"),
        ("alias.service.consul.", A, NoError, "db.example."),
        ("_web._blue.service.consul.", SRV, NoError, "1 1 81 0a010001.addr.dc1.consul."),
        ("0a010001.addr.dc1.consul.", A, NoError, "10.1.0.1"),
        ("api.service.prod.nomad.", A, NoError, "10.1.0.1, 10.1.0.2"),
        ("api.service.default.nomad.", A, NXDomain, ""),
        ("n2.node.consul.", A, NoError, "10.0.0.2"),
        ("n2.node.consul.", TXT, NoError, "rack=r2"),
        ("2.0.0.10.in-addr.arpa.", PTR, NoError, "n2.node.dc2.consul."),
        ("1.0.1.10.in-addr.arpa.", PTR, NoError, "web.service.consul."),
        ("consul.", NS, NoError, "ns.consul."),
    ] {
        let query = query(name, kind);
        for response in [query_udp(agent.dns, &query).await, query_tcp(agent.dns, &query).await] {
            assert_eq!(
                (response.metadata.response_code, format_records(&response.answers)),
                (code, expected.into()),
                "{name}"
            );
            assert_eq!(format_records(&response.authorities).starts_with("ns."), expected.is_empty(), "{name}");
            assert!(response.metadata.authoritative);
        }
    }
    let srv_response = query_udp(agent.dns, &query("web.service.consul.", SRV)).await;
    assert_eq!(format_records(&srv_response.additionals), "10.1.0.1, 10.1.0.2");
}

#[tokio::test]
async fn a_large_service_fits_each_transport() {
    let agent = start_agent(vec![]);
    let instances = (1..=200).map(|n| instance(1, &format!("10.2.0.{n}"), n, "", CheckState::Passing));
    agent.servers.set(&service_key("web"), service_instances_value(1, instances.collect()));
    let mut query = query("web.service.consul.", RecordType::SRV);
    let without_edns = query_udp(agent.dns, &query).await;
    assert_eq!((without_edns.answers.len(), without_edns.metadata.truncation), (3, false));
    assert_ne!(
        format_records(&without_edns.answers),
        format_records(&query_udp(agent.dns, &query).await.answers),
        "instances are shuffled"
    );
    assert_eq!(query_tcp(agent.dns, &query).await.answers.len(), 200);
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    let with_edns = query_udp(agent.dns, query.set_edns(edns)).await;
    assert!(with_edns.metadata.truncation && with_edns.answers.len() > 3);
}

#[tokio::test]
async fn outage_returns_servfail_instead_of_nxdomain() {
    let agent = start_agent(vec![]);
    agent.servers.set(&service_key("web"), None);
    let response = query_udp(agent.dns, &query("web.service.consul.", RecordType::A)).await;
    assert_eq!(response.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn survives_malformed_packets() {
    let agent = start_agent(vec![]);
    agent.servers.set(&service_key("web"), web_service());
    let valid = query("blue.web.service.consul.", RecordType::A);
    let (bytes, socket) = (valid.to_vec().unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    for position in 0..bytes.len() {
        socket.send_to(&bytes[..position], agent.dns).await.unwrap();
        for byte in [0, 0x3f, 0xc0, 0xff] {
            let mut corrupted = bytes.clone();
            corrupted[position] = byte;
            socket.send_to(&corrupted, agent.dns).await.unwrap();
        }
        assert_eq!(format_records(&query_udp(agent.dns, &valid).await.answers), "10.1.0.1");
    }
    assert_eq!(query_udp(agent.dns, &Message::query()).await.metadata.response_code, ResponseCode::FormErr);
}

#[tokio::test]
async fn forwards_other_names_and_skips_a_looping_recursor() {
    let (looping_recursor, working_recursor) =
        (UdpSocket::bind("127.0.0.1:0").await.unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let agent = start_agent(vec![looping_recursor.local_addr().unwrap(), working_recursor.local_addr().unwrap()]);
    let (looped_queries, dns) = (Arc::new(AtomicUsize::new(0)), agent.dns);
    let counter = Arc::clone(&looped_queries);
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok(length) = looping_recursor.recv(&mut buffer).await {
            if buffer[2] & 0x80 == 0 {
                counter.fetch_add(1, Ordering::Relaxed);
                looping_recursor.send_to(&buffer[..length], dns).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, peer)) = working_recursor.recv_from(&mut buffer).await {
            let mut response = Message::from_vec(&buffer[..length]).unwrap().into_response();
            let address = std::net::IpAddr::from([192, 0, 2, 1]);
            response.add_answer(Record::from_rdata(response.queries[0].name.clone(), 5, address.into()));
            working_recursor.send_to(&response.to_vec().unwrap(), peer).await.unwrap();
        }
    });
    assert_eq!(format_records(&query_udp(dns, &query("www.example.", RecordType::A)).await.answers), "192.0.2.1");
    assert_eq!(looped_queries.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn listener_skips_a_busy_port_and_releases_its_port_to_a_job() {
    let agent = start_agent(vec![]);
    let (_, cache, runtime) = new_cache();
    let second = Listeners::start(Config { dns: Some(agent.dns), ..config(vec![]) }, Arc::new(cache), &runtime);
    assert_eq!(second.address(ListenerKind::Dns), None);
    assert!(second.address(ListenerKind::ConsulApi).is_some());

    let _connected = TcpStream::connect(agent.dns).await.unwrap();
    agent.listeners.close_on_ports(&[agent.dns.port()]).await;
    TcpListener::bind(agent.dns).await.unwrap();
    UdpSocket::bind(agent.dns).await.unwrap();
    assert_eq!(agent.listeners.address(ListenerKind::ConsulApi), Some(agent.api));
}
