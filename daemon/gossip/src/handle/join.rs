//! Joins gossip members by host name or IP address, and rejoins the previous gossip pool after a restart. `with_core`
//! runs a closure on this member's state machine.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

use super::{PoolState, dial};
use crate::core::{ExchangeOutcome, ExchangeReason};
use crate::error::JoinError;
use crate::member::JoinReport;

/// The DNS timeout. Each name server that is down adds five seconds.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(12);
/// The maximum number of addresses that are tried for one name.
const MAX_ADDRESSES: usize = 16;
/// The maximum backoff between attempts to rejoin.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Resolves and joins each target, a host name or an IP address with an optional port.
pub async fn join(pool_state: &Arc<PoolState>, targets: &[String]) -> JoinReport {
    let mut report = JoinReport::default();
    for target in targets {
        let addresses = match resolve(target, pool_state.advertise.port()).await {
            Ok(addresses) => addresses,
            Err(error) => {
                report.errors.push((target.clone(), error));
                continue;
            }
        };
        let (mut joined, mut last_error) = (0, None);
        for address in addresses {
            match join_address(pool_state, address).await {
                Ok(count) => {
                    joined += count;
                    report.includes_local |= count == 0;
                }
                Err(error) => last_error = Some(error),
            }
        }
        report.joined += joined;
        // A name with several addresses succeeds if any of them does.
        if let Some(error) = last_error.filter(|_| joined == 0) {
            report.errors.push((target.clone(), error));
        }
    }
    report
}

/// Joins one address. Returns 1 if a member responded, and 0 if the address is this agent.
async fn join_address(pool_state: &Arc<PoolState>, address: SocketAddr) -> Result<usize, JoinError> {
    if address == pool_state.advertise {
        return Ok(0);
    }
    let (has_left, request) =
        pool_state.with_core(|core, _| (core.has_left(), core.join_request())).await.ok_or(JoinError::Stopped)?;
    if has_left {
        return Err(JoinError::Stopped);
    }
    match dial::exchange(pool_state, address, ExchangeReason::Join, request).await? {
        ExchangeOutcome::Done | ExchangeOutcome::FollowUp(_) => Ok(1),
        ExchangeOutcome::PeerIsSelf => Ok(0),
        ExchangeOutcome::Conflict { holder } => {
            Err(JoinError::Conflict { name: pool_state.name.clone(), holder, local_address: pool_state.advertise })
        }
        ExchangeOutcome::Rejected(reason) => Err(JoinError::Rejected { address, reason }),
    }
}

/// Retries the peers of the previous run until this member is in a pool.
pub async fn rejoin(pool_state: Arc<PoolState>, peers: Vec<SocketAddr>) {
    let mut backoff =
        nomadd_runtime::Backoff::new(Duration::from_secs(1), MAX_BACKOFF).with_jitter(&pool_state.runtime.random, 0.25);
    loop {
        for peer in &peers {
            match join_address(&pool_state, *peer).await {
                Ok(count) if count > 0 => {
                    tracing::info!(%peer, "rejoined the previous gossip pool");
                    return;
                }
                Err(JoinError::Stopped) => return,
                Err(error @ JoinError::Conflict { .. }) => {
                    tracing::warn!(%error, "cannot rejoin the previous gossip pool")
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%peer, %error, "cannot reach a previous gossip peer"),
            }
        }
        backoff.sleep().await;
        if pool_state.with_core(|core, _| !core.live_peers().is_empty()).await != Some(false) {
            return;
        }
    }
}

/// The addresses of `HOST`, `HOST:PORT`, `IP`, `IP:PORT` or `[IPv6]:PORT`.
async fn resolve(text: &str, port: u16) -> Result<Vec<SocketAddr>, JoinError> {
    // The rest of the text may contain cloud credentials, which must reach neither a name server nor an error.
    if let Some(provider) = text.split_whitespace().find(|token| token.starts_with("provider=")) {
        let reason = "cloud auto-join is not supported; list the servers' addresses".to_owned();
        return Err(JoinError::Resolve { text: provider.to_owned(), reason });
    }
    let resolve_error = |reason: &str| JoinError::Resolve { text: text.to_owned(), reason: reason.to_owned() };
    let (host, port) =
        parse_host_port(text, port).ok_or_else(|| resolve_error("it is neither HOST, HOST:PORT nor an IP address"))?;
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let found = timeout(RESOLVE_TIMEOUT, lookup_host((host, port)))
        .await
        .map_err(|_| resolve_error("the DNS lookup timed out"))?;
    let mut addresses: Vec<_> =
        found.map_err(|error| resolve_error(&nomadd_text::error_chain(&error)))?.take(MAX_ADDRESSES).collect();
    addresses.sort_unstable();
    addresses.dedup();
    if addresses.is_empty() { Err(resolve_error("the name has no address")) } else { Ok(addresses) }
}

fn parse_host_port(text: &str, port: u16) -> Option<(&str, u16)> {
    let text = text.trim();
    if let Some(rest) = text.strip_prefix('[') {
        let (host, after) = rest.split_once(']')?;
        return match after.strip_prefix(':') {
            Some(port) => Some((host, port.parse().ok()?)),
            None => after.is_empty().then_some((host, port)),
        };
    }
    match text.split_once(':') {
        None => (!text.is_empty()).then_some((text, port)),
        Some((_, rest)) if rest.contains(':') => Some((text, port)),
        Some((host, explicit_port)) => (!host.is_empty()).then_some((host, explicit_port.parse().ok()?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_address_form() {
        for (text, expected) in [
            ("10.0.0.1", Some(("10.0.0.1", 4648))),
            ("10.0.0.1:7", Some(("10.0.0.1", 7))),
            (" a.example ", Some(("a.example", 4648))),
            ("a.example:7", Some(("a.example", 7))),
            ("::1", Some(("::1", 4648))),
            ("[::1]", Some(("::1", 4648))),
            ("[::1]:7", Some(("::1", 7))),
            ("", None),
            (":7", None),
            ("a:b", None),
            ("a:70000", None),
            ("[::1", None),
            ("[::1]7", None),
        ] {
            assert_eq!(parse_host_port(text, 4648), expected, "{text:?}");
        }
    }

    #[tokio::test]
    async fn resolves_names_and_reports_unresolvable_ones() {
        let found = resolve("localhost:7", 4648).await.unwrap();
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 7));
        let error = resolve("no such host", 4648).await.unwrap_err();
        assert!(error.to_string().contains("no such host"), "{error}");
        let error = resolve("provider=aws secret_access_key=hidden", 4648).await.unwrap_err().to_string();
        assert!(error.contains("cloud auto-join is not supported") && !error.contains("hidden"), "{error}");
    }
}
