//! Support for the socket tests: configurations, gossip pools and polling.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use nomadd_gossip::{Config, Gossip, Status, Timing};
use nomadd_runtime::Runtime;

/// Port 0 on a loopback address unique to this test, so that a released port stays free.
pub fn unique_address() -> SocketAddr {
    static NEXT_HOST_NUMBER: AtomicU16 = AtomicU16::new(0);
    let [high, low] = NEXT_HOST_NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    ([127, 20, high, low], 0).into()
}

/// A member on a free port, with fast timing and no persistence. It tolerates delays on a loaded machine.
pub fn config(name: &str) -> Config {
    let address = unique_address();
    let [base_suspicion_timeout, tcp_request_timeout] = [5, 60].map(Duration::from_secs);
    Config {
        name: name.into(),
        bind: address,
        advertise: address,
        tags: BTreeMap::from([("name".into(), name.into())]),
        keyring: None,
        directory: None,
        timing: Timing {
            base_suspicion_timeout,
            tcp_request_timeout,
            leave_timeout: tcp_request_timeout,
            ..Timing::for_tests()
        },
        runtime: Runtime::with_blocking_threads(2),
    }
}

pub async fn start(config: Config) -> Gossip {
    Gossip::start(config).await.unwrap()
}

/// Waits until `condition` holds.
pub async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(300);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Members a, b, c … that have joined through the first.
pub struct Pool {
    pub members: Vec<Gossip>,
}

impl Pool {
    pub async fn start(count: u8) -> Self {
        Self::start_with(count, |_| {}).await
    }

    pub async fn start_with(count: u8, configure: impl Fn(&mut Config)) -> Self {
        let mut members: Vec<Gossip> = Vec::new();
        for index in 0..count {
            let mut config = config(&char::from(b'a' + index).to_string());
            configure(&mut config);
            let member = start(config).await;
            if let Some(first) = members.first() {
                let report = member.join(&[first.local_member().address.to_string()]).await;
                assert_eq!((report.joined, report.errors.len()), (1, 0), "{report:?}");
            }
            members.push(member);
        }
        Self { members }
    }

    pub fn address(&self, index: usize) -> String {
        self.members[index].local_member().address.to_string()
    }

    pub async fn wait_until_all_alive(&self, count: usize) {
        wait_until("all members see each other as alive", || {
            self.members.iter().all(|gossip| {
                gossip.stats().members.get(&Status::Alive) == Some(&count)
                    && gossip.members().iter().all(|member| !member.tags.is_empty())
            })
        })
        .await;
    }
}
