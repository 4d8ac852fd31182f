//! A hostile peer sends garbage, partial messages, false sizes and many connections. The listener must keep serving
//! without using more memory. This is a separate binary because it measures memory.

#![expect(clippy::unwrap_used, reason = "tests panic on setup failure")]

#[path = "../network/certificates.rs"]
#[expect(dead_code, reason = "shared with the network tests")]
mod certificates;
#[path = "../network/harness.rs"]
#[expect(dead_code, reason = "shared with the network tests")]
mod harness;

use std::net::SocketAddr;

use nomadd_rpc::{Limits, NetworkConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use certificates::Ca;
use harness::{EchoServer, dial, echo_call, with_short_timeouts};

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut bytes = vec![length[1], length[2], length[3], kind, flags];
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// A header without compression or indexing.
fn header(name: &str, value: &str) -> Vec<u8> {
    let mut bytes = vec![0, u8::try_from(name.len()).unwrap()];
    bytes.extend(name.as_bytes());
    bytes.push(u8::try_from(value.len()).unwrap());
    bytes.extend(value.as_bytes());
    bytes
}

/// The headers of a call.
fn call_headers(stream: u32, path: &str) -> Vec<u8> {
    let mut headers = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "nomadd"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("nomadd-format", "1"),
        ("nomadd-region", "global"),
        ("nomadd-method", "raft-append"),
    ] {
        headers.extend(header(name, value));
    }
    frame(1, 4, stream, &headers)
}

/// A call that claims a message of 64 MiB and sends a few bytes of it.
fn call_with_false_length(stream: u32) -> Vec<u8> {
    [call_headers(stream, "/nomadd.Rpc/Call"), frame(0, 0, stream, &[0, 4, 0, 0, 0, 1, 2, 3])].concat()
}

/// A multiplexed stream (many calls batched in one message): unknown methods, then a call whose length exceeds its
/// message.
fn malformed_multiplexed_calls(stream: u32) -> Vec<u8> {
    let unknown = [0, 0, 0, 1, 1, b'x', 0, 0, 0, 0].repeat(50);
    let message = [&unknown, [0, 0, 0, 2, 9, b'y'].as_slice()].concat();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let data = [&[0], length.as_slice(), &message].concat();
    [call_headers(stream, "/nomadd.Rpc/Calls"), frame(0, 0, stream, &data)].concat()
}

/// The bytes of a hostile connection, different for each number.
fn hostile_bytes(number: u32) -> Vec<u8> {
    let mut rng_state = number.wrapping_mul(2_654_435_761).wrapping_add(1);
    let mut random = |count: usize| -> Vec<u8> {
        (0..count)
            .map(|_| {
                rng_state ^= rng_state << 13;
                rng_state ^= rng_state >> 17;
                rng_state ^= rng_state << 5;
                rng_state.to_le_bytes()[0]
            })
            .collect()
    };
    let join = |parts: &[&[u8]]| parts.concat();
    match number % 11 {
        0 => random(4096),
        1 => join(&[&[0x16], &random(4096)]),
        2 => join(&[&[0x16, 3, 1, 0xff, 0xff], &random(4096)]),
        3 => join(&[PREFACE, &random(4096)]),
        4 => join(&[PREFACE, SETTINGS, &frame(1, 4, 1, &random(512))]),
        5 => join(&[PREFACE, SETTINGS, &frame(1, 0, 1, &vec![0; 16_000]), &frame(9, 0, 1, &vec![0; 16_000])]),
        6 => (0..200)
            .fold(join(&[PREFACE, SETTINGS]), |bytes, number| [bytes, call_with_false_length(number * 2 + 1)].concat()),
        7 => {
            (0..500).fold(join(&[PREFACE, SETTINGS]), |bytes, _| [bytes, frame(4, 0, 0, &[0, 3, 0, 0, 0, 1])].concat())
        }
        8 => (0..500).fold(join(&[PREFACE, SETTINGS]), |bytes, _| [bytes, frame(6, 0, 0, &[7; 8])].concat()),
        9 => (0..50).fold(join(&[PREFACE, SETTINGS]), |bytes, number| {
            [bytes, malformed_multiplexed_calls(number * 2 + 1)].concat()
        }),
        _ => b"GET / HTTP/1.1\r\nhost: x\r\n\r\n".to_vec(),
    }
}

async fn attack(address: SocketAddr, number: u32) {
    let Ok(mut stream) = TcpStream::connect(address).await else { return };
    let sent = tokio::time::timeout(std::time::Duration::from_secs(5), stream.write_all(&hostile_bytes(number))).await;
    if number.is_multiple_of(3) && matches!(sent, Ok(Ok(()))) {
        let mut response = [0; 4096];
        drop(tokio::time::timeout(std::time::Duration::from_millis(20), stream.read(&mut response)).await);
    }
}

/// How long each listener is attacked; `make hostile` runs for minutes.
fn attack_duration() -> std::time::Duration {
    let seconds = std::env::var("HOSTILE_SECONDS").ok().and_then(|text| text.parse().ok());
    std::time::Duration::from_secs(seconds.unwrap_or(0) / 2)
}

async fn assert_withstands_attack(listener: NetworkConfig, dialer: NetworkConfig) {
    let listener = EchoServer::start(listener).await;
    let mut baseline = 0;
    let end = std::time::Instant::now() + attack_duration();
    let mut round = 0;
    while round < 5 || std::time::Instant::now() < end {
        for batch in 0..10 {
            let attacks = (0..20).map(|number| attack(listener.address, round * 200 + batch * 20 + number));
            futures_util::future::join_all(attacks).await;
        }
        let connection = dial(dialer.clone(), listener.address);
        assert!(echo_call(&*connection).await.is_ok(), "after round {round}");
        // Drain the list of served peers, so that the test's own memory does not count as growth of the listener.
        let served = listener.echo.peers.lock().unwrap().drain(..).count();
        assert_eq!(served, 1, "a call of the hostile peer was served in round {round}");
        if round == 0 {
            baseline = resident_bytes();
        }
        round += 1;
    }
    let growth = resident_bytes().saturating_sub(baseline);
    println!("rpc: {} hostile connections, grown by {} KiB", round * 200, growth / 1024);
    assert!(growth <= 5 << 20, "the listener grew by {growth} bytes");
}

#[tokio::test]
async fn listener_survives_malformed_input_without_growing() {
    assert_withstands_attack(
        with_short_timeouts(NetworkConfig::plaintext("global")),
        NetworkConfig::plaintext("global"),
    )
    .await;
    let ca = Ca::new();
    let config = |files| NetworkConfig::with_tls("global", files);
    assert_withstands_attack(with_short_timeouts(config(ca.server())), config(ca.client())).await;
    assert_connections_per_address_are_bounded().await;
}

async fn assert_connections_per_address_are_bounded() {
    let limits = Limits { max_connections_per_address: 3, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plaintext("global") }).await;
    let mut idle = Vec::new();
    for _ in 0..3 {
        let mut stream = TcpStream::connect(listener.address).await.unwrap();
        stream.write_all(&[PREFACE, SETTINGS].concat()).await.unwrap();
        stream.read_u8().await.unwrap();
        idle.push(stream);
    }
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    let error = echo_call(&*connection).await.unwrap_err();
    assert!(matches!(error, nomadd_rpc::RpcError::Busy), "{error:?}");
    drop(idle);
    while echo_call(&*connection).await.is_err() {
        tokio::task::yield_now().await;
    }
}
