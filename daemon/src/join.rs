//! Joins servers at the configured addresses, or at those printed by `exec:` commands.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use nomadd_client::servers::ServerList;
use nomadd_config::Join;
use nomadd_fs::Durability;
use nomadd_gossip::{Gossip, JoinReport, Status};
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_server::Server;

use crate::data_dir::MAX_STATE_FILE_BYTES;

/// The timeout of an `exec:` command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// A few fast retries precede the configured ones, because all servers of a cluster start at about the same time.
const FAST_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FAST_RETRIES: u64 = 15;
/// How long a client waits for one of its servers to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Expands the configured addresses: runs `exec:` commands, and adds the default port where there is none.
pub async fn resolve_addresses(configured_addresses: &[String], port: u16) -> anyhow::Result<Vec<String>> {
    let (mut found, mut last_error) = (Vec::new(), None);
    for text in configured_addresses {
        match text.strip_prefix("exec:").or_else(|| text.strip_prefix("exec=")) {
            None => found.push(with_port(text, port)),
            Some(command) => match command_output(command).await {
                Ok(output) => found.extend(output.split_whitespace().map(|address| with_port(address, port))),
                Err(error) => last_error = Some(error.context(format!("cannot get addresses from {text:?}"))),
            },
        }
    }
    match last_error {
        Some(error) if found.is_empty() => Err(error),
        Some(error) => {
            tracing::warn!("{error:#}");
            Ok(found)
        }
        None => Ok(found),
    }
}

async fn command_output(command: &str) -> anyhow::Result<String> {
    let run = tokio::process::Command::new("/bin/sh").args(["-c", command]).kill_on_drop(true).output();
    let output = tokio::time::timeout(COMMAND_TIMEOUT, run)
        .await
        .with_context(|| format!("the command timed out after {} s", COMMAND_TIMEOUT.as_secs()))??;
    if !output.status.success() {
        anyhow::bail!("the command failed with {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Appends `port` unless the address already has one. An IPv6 address may be bare or in brackets.
pub fn with_port(address: &str, port: u16) -> String {
    if let Ok(ip) = address.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
        return std::net::SocketAddr::new(ip, port).to_string();
    }
    match address.rsplit_once(':') {
        Some((_, suffix)) if suffix.parse::<u16>().is_ok() => address.to_owned(),
        _ => format!("{address}:{port}"),
    }
}

/// Tries the addresses of the `start_join` setting once. Reaching no server is an error, unless the list names this
/// server, which may be the first to start.
pub async fn start_join(gossip: &Gossip, join: &Join, port: u16) -> anyhow::Result<()> {
    if join.start.is_empty() {
        return Ok(());
    }
    let report = gossip.join(&resolve_addresses(&join.start, port).await?).await;
    anyhow::ensure!(
        report.joined > 0 || report.includes_local,
        "cannot join any server in start_join: {}",
        failure_reasons(&report)
    );
    log_joined(&report);
    Ok(())
}

fn log_joined(report: &JoinReport) {
    if report.joined > 0 {
        tracing::info!(servers = report.joined, "joined");
    }
}

/// Makes one join attempt. Reaching no server is an error.
pub async fn join_once(gossip: &Gossip, configured_addresses: &[String], port: u16) -> anyhow::Result<()> {
    let report = gossip.join(&resolve_addresses(configured_addresses, port).await?).await;
    // If every server lists the same first server, that server has no peer to join: the others join it.
    let has_peers = gossip.members().iter().filter(|member| member.status == Status::Alive).count() > 1;
    anyhow::ensure!(report.joined > 0 || has_peers, failure_reasons(&report));
    log_joined(&report);
    Ok(())
}

/// Describes why no server was joined.
fn failure_reasons(report: &JoinReport) -> String {
    if report.errors.is_empty() {
        let reason = match report.includes_local {
            true => "the list names only this server; add the addresses of the others",
            false => "the list has no addresses",
        };
        return reason.to_owned();
    }
    let reasons: Vec<String> = report.errors.iter().map(|(_, error)| error.to_string()).collect();
    reasons.join("; ")
}

/// Retries `retry_join` in a background task until a server responds or `retry_max` is reached.
pub fn spawn_retry_join(server: Server, gossip: Gossip, join: Join, port: u16, runtime: &Runtime) {
    if join.retry.is_empty() {
        return;
    }
    let (tasks, runtime) = (runtime.tasks.clone(), runtime.clone());
    tasks.spawn(TaskKind::Background, async move {
        let attempt = || async {
            let result = join_once(&gossip, &join.retry, port).await;
            if let Some(cluster) = server.cluster() {
                cluster.record_join_failure(result.as_ref().err().map(|error| nomadd_text::error_chain(&**error)));
            }
            result
        };
        retry_until_joined(&join, FAST_RETRIES, &runtime, attempt).await;
    });
}

/// Fills a client's server list in a background task. While no server responds, `exec:` commands are run again, since
/// their output may change. Servers that responded are saved to a file for the next start.
pub fn spawn_server_discovery(
    servers: ServerList,
    configured_addresses: Vec<String>,
    mut join: Join,
    port: u16,
    saved_path: PathBuf,
    runtime: &Runtime,
) {
    if configured_addresses.is_empty() {
        tracing::warn!("no servers are configured; set client.servers, or run nomadctl node config -update-servers");
        return;
    }
    let (tasks, runtime) = (runtime.tasks.clone(), runtime.clone());
    let previous = saved_servers(&saved_path, &configured_addresses);
    tasks.spawn(TaskKind::Background, async move {
        let (mut reachable, mut last_saved) = (servers.watch_responding(), Vec::new());
        loop {
            retry_until_joined(&join, 0, &runtime, || try_servers(&servers, &configured_addresses, port, &previous))
                .await;
            // Once a node has joined, it retries forever.
            join.retry_max = 0;
            while *reachable.borrow_and_update() {
                let mut current = servers.addresses();
                current.sort();
                if current != last_saved {
                    let (path, text) =
                        (saved_path.clone(), format!("{configured_addresses:?}\n{}\n", current.join("\n")));
                    // If the write fails, the next start uses only the configured addresses.
                    let write = move || nomadd_fs::write_atomic(path, text.as_bytes(), 0o600, Durability::Unsynced);
                    drop(runtime.blocking_pool.run(write).await);
                    last_saved = current;
                }
                if reachable.changed().await.is_err() {
                    return;
                }
            }
            tokio::time::sleep(join.retry_interval.to_std()).await;
        }
    });
}

/// The servers that an earlier run saved for the same configured addresses.
fn saved_servers(path: &Path, configured_addresses: &[String]) -> Vec<String> {
    let text = nomadd_fs::read_text(path, MAX_STATE_FILE_BYTES).unwrap_or_default();
    let found = text.strip_prefix(&format!("{configured_addresses:?}\n")).unwrap_or_default();
    found.lines().map(str::to_owned).collect()
}

/// Tries the configured addresses, unless a server already responds, and then the saved ones. The configured names may
/// not resolve if the DNS server is a job that has yet to start, as after a power cut.
async fn try_servers(
    servers: &ServerList,
    configured_addresses: &[String],
    port: u16,
    saved_addresses: &[String],
) -> anyhow::Result<()> {
    let mut reachable = servers.watch_responding();
    if *reachable.borrow() {
        return Ok(());
    }
    let resolved = resolve_addresses(configured_addresses, port).await;
    let mut candidates: Vec<String> = Vec::new();
    for batch in [resolved.as_deref().unwrap_or_default(), saved_addresses] {
        let new: Vec<String> = batch.iter().filter(|address| !candidates.contains(address)).cloned().collect();
        if new.is_empty() {
            continue;
        }
        candidates.extend(new);
        servers.set_configured(candidates.clone());
        let responded =
            tokio::time::timeout(RESPONSE_TIMEOUT, reachable.wait_for(|is_reachable| *is_reachable)).await.is_ok();
        if responded {
            return Ok(());
        }
    }
    resolved?;
    anyhow::bail!("none of {:?} responded", servers.addresses())
}

/// Retries until an attempt succeeds. When `retry_max` is reached, the agent exits.
async fn retry_until_joined<F>(join: &Join, fast_retries: u64, runtime: &Runtime, attempt: impl Fn() -> F)
where
    F: Future<Output = anyhow::Result<()>>,
{
    let mut failed = 0;
    while let Err(error) = attempt().await {
        let reason = format!("{error:#}");
        failed += 1;
        let Some(delay) = retry_delay(failed, fast_retries, join) else {
            tracing::error!(failed, %reason, "cannot join a server and retry_max is reached; the agent is stopping");
            return runtime.tasks.report_fatal_failure();
        };
        tracing::warn!(%reason, retry_in_secs = delay.as_secs_f64(), "cannot join a server; retrying");
        tokio::time::sleep(delay + runtime.random.jitter(delay / 8)).await;
    }
}

/// The delay after `failed` failed attempts; `None` once the fast retries, the first regular attempt and `retry_max`
/// more have failed.
fn retry_delay(failed: u64, fast_retries: u64, join: &Join) -> Option<Duration> {
    let configured = join.retry_interval.to_std();
    match failed.checked_sub(fast_retries + 1) {
        None => Some(FAST_RETRY_INTERVAL.min(configured)),
        Some(regular_retries) if join.retry_max > 0 && regular_retries >= join.retry_max => None,
        Some(_) => Some(configured),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use nomadd_rpc::{
        Connection, Dial, Method, RpcError, ServerAddress, ServerHelloResponse, Tunnel, TunnelHello, UpdateStream,
    };

    use super::*;

    #[test]
    fn adds_the_default_port_if_missing() {
        for (address, expected) in [
            ("10.0.0.1", "10.0.0.1:4648"),
            ("10.0.0.1:7", "10.0.0.1:7"),
            ("host", "host:4648"),
            ("host:9", "host:9"),
            ("::1", "[::1]:4648"),
            ("[::1]", "[::1]:4648"),
            ("[::1]:9", "[::1]:9"),
        ] {
            assert_eq!(with_port(address, 4648), expected);
        }
    }

    #[test]
    fn fast_retries_do_not_count_toward_retry_max() {
        let join = Join { retry_max: 3, retry_interval: nomadd_model::Duration::from_secs(15), ..Join::default() };
        let delays = |fast_retries| -> Vec<u64> {
            (1..).map_while(|failed| retry_delay(failed, fast_retries, &join)).map(|delay| delay.as_secs()).collect()
        };
        assert_eq!((delays(0), delays(2)), (vec![15, 15, 15], vec![1, 1, 15, 15, 15]));
        assert_eq!(retry_delay(1_000_000, 2, &Join { retry_max: 0, ..join }), Some(Duration::from_secs(15)));
    }

    /// A dialer whose servers respond at only one address.
    #[derive(Debug)]
    struct SingleServerDialer(&'static str);
    #[derive(Debug)]
    struct StubConnection(bool);

    impl Dial for SingleServerDialer {
        fn dial(&self, address: &str) -> Arc<dyn Connection> {
            Arc::new(StubConnection(address == self.0))
        }
    }
    #[async_trait]
    impl Connection for StubConnection {
        async fn call(&self, _: Method, _: Vec<u8>) -> Result<Vec<u8>, RpcError> {
            let members = vec![ServerAddress { rpc: "b:7".into(), ..ServerAddress::default() }];
            let hello = ServerHelloResponse { members, ..ServerHelloResponse::default() };
            if self.0 { Ok(nomadd_rpc::encode(&hello)?) } else { Err(RpcError::Unreachable) }
        }
        async fn subscribe(&self, _: Method, _: Vec<u8>) -> Result<UpdateStream, RpcError> {
            Err(RpcError::Unreachable)
        }
        async fn tunnel(&self, _: TunnelHello) -> Result<Tunnel, RpcError> {
            Err(RpcError::Unreachable)
        }
    }

    #[tokio::test]
    async fn a_client_reruns_its_command_until_a_server_responds() {
        let directory = tempfile::tempdir().unwrap();
        let servers_file = directory.path().join("servers");
        let runtime = Runtime::with_blocking_threads(1);
        let servers = ServerList::start(Vec::new(), "global", Arc::new(SingleServerDialer("b:7")), runtime.clone());
        let join = Join { retry_interval: nomadd_model::Duration(1_000_000), ..Join::default() };
        let saved_path = directory.path().join("kept");
        spawn_server_discovery(
            servers.clone(),
            vec![format!("exec:cat {}", servers_file.display())],
            join,
            7,
            saved_path,
            &runtime,
        );
        // The command fails a few times before it prints the servers.
        tokio::time::sleep(Duration::from_millis(50)).await;
        std::fs::write(&servers_file, "b").unwrap();
        servers.watch_responding().wait_for(|is_reachable| *is_reachable).await.unwrap();
    }

    #[tokio::test]
    async fn a_client_falls_back_to_its_saved_servers() {
        let directory = tempfile::tempdir().unwrap();
        let [servers_file, saved_path] = ["printed", "kept"].map(|name| directory.path().join(name));
        std::fs::write(&servers_file, "b").unwrap();
        let configured_addresses = vec![format!("exec:cat {}", servers_file.display())];
        let start = || {
            let runtime = Runtime::with_blocking_threads(1);
            let servers = ServerList::start(Vec::new(), "global", Arc::new(SingleServerDialer("b:7")), runtime.clone());
            let join = Join { retry_interval: nomadd_model::Duration(1_000_000), ..Join::default() };
            spawn_server_discovery(
                servers.clone(),
                configured_addresses.clone(),
                join,
                7,
                saved_path.clone(),
                &runtime,
            );
            servers.watch_responding()
        };
        let _first = start();
        while saved_servers(&saved_path, &configured_addresses).is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        std::fs::remove_file(&servers_file).unwrap();
        let mut reachable = start();
        let responded =
            tokio::time::timeout(Duration::from_secs(60), reachable.wait_for(|is_reachable| *is_reachable)).await;
        assert!(responded.is_ok());
        assert!(
            saved_servers(&saved_path, &["other".into()]).is_empty(),
            "servers saved for other addresses are ignored"
        );
    }

    #[tokio::test]
    async fn exec_command_yields_addresses_or_reports_its_stderr() {
        let found = resolve_addresses(&["a".into(), "exec:printf '10.0.0.1\\n10.0.0.2:9\\n'".into()], 7).await.unwrap();
        assert_eq!(found, ["a:7", "10.0.0.1:7", "10.0.0.2:9"]);
        let error = resolve_addresses(&["exec:echo no network >&2; exit 3".into()], 7).await.unwrap_err();
        assert!(format!("{error:#}").contains("no network"), "{error:#}");
    }
}
