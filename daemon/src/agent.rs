//! The agent's lifecycle: configure, bind, open the log, start the server and client, serve, and shut down.

use std::fmt;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nomadd_client::{Client, ServeTunnel};
use nomadd_config::{Config, Interfaces, Loaded, Mode};
use nomadd_gossip::hosts::ADDRESS_ATTRIBUTE;
use nomadd_http::{AgentInfo, App, Limits, Listener, Ways};
use nomadd_rpc::Network;
use nomadd_runtime::Runtime;
use nomadd_runtime::log::{Format, Level, Log, Options as LogOptions, RotatedFile};

use crate::cli::Options;
use crate::control::AgentControl;
use crate::discovery::Discovery;
use crate::folders::Folders;
use crate::halves::{ClientHalf, ServerHalf};
use crate::hosts::{HostPort, Hosts};
use crate::measure::Measures;
use crate::network::Security;
use crate::own_address::reached_at;
use crate::reload::Reload;
use crate::signals::{Signals, Wish};
use crate::ways::{ClientWays, ServerWays};
use crate::{config_check, describe, farewell, heap, interfaces, power, sd_notify};

/// The timeout of a graceful shutdown: longer than a leaving server waits to be removed, and shorter than the service's
/// `TimeoutStopSec`.
const STOP_TIME: Duration = Duration::from_secs(15);
/// How long a task may take to exit and be cleaned up after its `kill_timeout`.
const KILL_GRACE: Duration = Duration::from_secs(7);
/// How long blocking threads may run on after the shutdown.
const LAST_WORK: Duration = Duration::from_secs(1);

/// `nomadd config validate`.
pub fn validate(paths: &[PathBuf]) -> ExitCode {
    let options = Options { files: paths.to_vec(), ..Options::default() };
    let checked =
        configure(&options, &interfaces::read()).and_then(|loaded| config_check::check_without_starting(&loaded));
    match checked {
        Ok(warnings) => {
            for warning in warnings {
                say(format_args!("Warning: {warning}"));
            }
            say(format_args!("Configuration is valid!"));
            ExitCode::SUCCESS
        }
        Err(problems) => {
            eprintln!("{}", nomadd_text::without_errno(&problems));
            ExitCode::FAILURE
        }
    }
}

/// `nomadd agent`.
pub fn run(options: Options) -> ExitCode {
    // Files that tasks of other users read, such as their hosts file, must not depend on the caller's umask.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let found = interfaces::read();
    let loaded = match configure(&options, &found) {
        Ok(loaded) => loaded,
        Err(problems) => {
            eprintln!("{}", nomadd_text::without_errno(&problems));
            return ExitCode::FAILURE;
        }
    };
    // Blocking work has its own threads, so a worker per core would only cost memory on large hosts.
    let threads = std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 8);
    let reactor = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        // Enough for all pools, so that work stuck in one cannot starve the others.
        .max_blocking_threads(100)
        .thread_keep_alive(Duration::from_secs(2))
        .enable_all()
        .build();
    let ended = match reactor {
        Ok(reactor) => until_end(reactor, live(options, loaded, threads)),
        Err(error) => Err(anyhow::Error::new(error).context("cannot start the agent's threads")),
    };
    match ended {
        Ok(code) => code,
        Err(error) => {
            eprintln!("==> Error: {}", nomadd_text::error_chain(&*error));
            ExitCode::FAILURE
        }
    }
}

/// Runs a future to completion. Threads still blocked on DNS or a disk do not delay the exit for long.
fn until_end<T>(reactor: tokio::runtime::Runtime, life: impl Future<Output = T>) -> T {
    let ended = reactor.block_on(life);
    reactor.shutdown_timeout(LAST_WORK);
    ended
}

/// Prints a line to stdout. Errors, such as a closed pipe or a full disk, are ignored so that the agent keeps running.
pub fn say(line: fmt::Arguments<'_>) {
    let _unheard = writeln!(std::io::stdout().lock(), "{line}");
}

/// Loads the configuration that the command line names.
pub fn configure(options: &Options, interfaces: &Interfaces) -> Result<Loaded, String> {
    let sources = nomadd_config::read(&options.files).map_err(|problem| problem.to_string())?;
    let loaded = nomadd_config::load(options.mode, &sources, &options.flags, interfaces);
    loaded.map_err(|problems| problems.to_string()).and_then(with_a_half)
}

/// Rejects a configuration that enables neither the server nor the client.
pub fn with_a_half(loaded: Loaded) -> Result<Loaded, String> {
    if !loaded.config.server.enabled && !loaded.config.client.enabled {
        return Err("Must specify either server, client or dev mode for the agent.".to_owned());
    }
    Ok(loaded)
}

/// Runs the agent, from binding its first port to the end of its shutdown.
async fn live(options: Options, loaded: Loaded, threads: usize) -> anyhow::Result<ExitCode> {
    // An error that affects the client fails its start later. Without a client it is only a warning.
    let warnings = config_check::check(&loaded)
        .unwrap_or_else(|problem| loaded.warnings.iter().map(ToString::to_string).chain([problem]).collect());
    let Loaded { mut config, written, .. } = loaded;
    let mut signals = Signals::listen().context("cannot listen for signals")?;
    let runtime = Runtime::real(threads);
    // Each task and each connection needs at least one file descriptor.
    let files = nomadd_client::open_more_files();
    heap::keep_small(&runtime);
    let measures = Measures::install();
    let listeners = bind(&config).await?;
    let folders = Folders::prepare(&config)?;
    let log = open_log(&config, &runtime)?;
    let name = if config.name.is_empty() { host_name() } else { config.name.clone() };
    if config.server.enabled {
        config.advertise_rpc = reached_at(&config, &folders.server).await;
    }

    let security = Security::new(&config, &runtime)?;
    let network = security.network.clone();

    let host_port = HostPort::bind(&config, &folders).await?;
    let host_address = host_port.as_ref().map(|port| port.advertise);
    let server = match config.server.enabled {
        true => Some(ServerHalf::start(&config, &name, &folders, host_address, &network, &runtime).await?),
        false => None,
    };
    let discovery = Discovery::start(&config, &name, &folders, &runtime).await;
    let start_client = async {
        if !config.client.enabled {
            return Ok(None);
        }
        let mut client_config = describe::client(&config, &folders, &name)?;
        client_config.task_rlimits.extend(files);
        client_config
            .attributes
            .extend(host_address.map(|address| (ADDRESS_ATTRIBUTE.to_owned(), address.to_string())));
        client_config.discovery = discovery.for_client();
        ClientHalf::start(&config, client_config, &folders, server.as_ref(), &network, &runtime).await.map(Some)
    };
    let client = match start_client.await {
        Ok(client) => client,
        Err(error) => {
            discovery.stop().await;
            return Err(error);
        }
    };
    if let Err(error) = discovery.serve(&config, server.as_ref(), client.as_ref(), &runtime) {
        discovery.stop().await;
        return Err(error);
    }
    let hosts = Hosts::start(&config, &name, host_port, (server.as_ref(), client.as_ref()), &network, &runtime);

    let server_id = server.as_ref().map(|half| half.raft.id().to_string()).unwrap_or_default();
    banner(&config, &listeners, client.as_ref().map(|half| &half.client), &server_id);
    for warning in warnings {
        tracing::warn!("configuration: {warning}");
    }
    if let Some(half) = &server {
        let recovered = &half.recovered;
        let (index, replayed, torn_bytes) = (recovered.index, recovered.replayed, recovered.torn);
        tracing::info!(index, replayed, torn_bytes, "the server's log is open");
    }

    let app = app(&config, name, server.as_ref(), client.as_ref(), hosts.clone(), &network, &runtime, &log, measures);
    if let Some(half) = &server {
        let app = app.clone();
        half.surface.serve_http(Box::new(move |tunnel| Box::pin(nomadd_http::serve_stream(app.clone(), tunnel))));
    }
    if let Some(half) = &client {
        let for_tasks = app.clone();
        half.client
            .serve_task_api(Arc::new(move |stream| Box::pin(nomadd_http::serve_task_api(for_tasks.clone(), stream))));
        let app = app.clone();
        let serve: ServeTunnel = Arc::new(move |tunnel| Box::pin(nomadd_http::serve_stream(app.clone(), tunnel)));
        half.client.offer(Arc::clone(&half.connection), serve);
    }
    let limits = Limits {
        connections_per_client: config.limits.http_connections,
        handshake: config.limits.https_handshake.to_std(),
    };
    for listener in listeners {
        nomadd_http::serve(app.clone(), listener, limits, security.encryption());
    }
    sd_notify::tell("READY=1");

    let reload = Reload {
        options,
        written,
        config: config.clone(),
        log,
        security,
        client: client.as_ref().map(|half| half.client.clone()),
    };
    let (code, gracefully) = wait(&reload, &mut signals, &runtime).await;
    sd_notify::tell("STOPPING=1");
    if let Some(half) = &client {
        half.client.agent_ends();
    }
    // An agent that is being restarted, as by a package upgrade, neither drains nor leaves.
    let leaves = gracefully && !power::comes_back().await;
    if let (true, Some(half), Some(drain)) = (leaves, &client, config.client.drain_on_shutdown) {
        // A second signal stops the wait; the servers continue the drain.
        tokio::select! {
            () = farewell::drain(&app, &half.client, drain) => {}
            () = signals.end() => {
                discovery.stop().await;
                return Ok(ExitCode::FAILURE);
            }
        }
    }
    // Tasks outlive the agent, unless the host is shutting down or this is a development agent, which leaves nothing
    // behind.
    let is_development = config.mode == Mode::Development || folders.is_temporary();
    let lasts = client.as_ref().filter(|_| !is_development);
    let machine_goes = lasts.is_some() && power::goes_down().await;
    if let (Some(half), true) = (lasts, machine_goes) {
        farewell::end_tasks(&half.client, &*half.connection).await;
    }
    let stop = async {
        discovery.stop().await;
        match &client {
            Some(half) if is_development => half.client.end_everything().await,
            Some(half) if !machine_goes => half.client.announce_stop(&*half.connection).await,
            _ => {}
        }
        if leaves {
            hosts.leave().await;
        }
        if let Some(half) = &server {
            if leaves {
                half.leave().await;
            }
            half.stop().await;
        }
        runtime.tasks.shutdown().await;
    };
    // A development agent stops its tasks in two waves: CSI plugins last, after the others have unmounted their volumes.
    let task_waves =
        if is_development { 2 * (config.client.max_kill_timeout.to_std() + KILL_GRACE) } else { Duration::ZERO };
    let timeout = STOP_TIME + task_waves;
    if tokio::time::timeout(timeout, stop).await.is_err() {
        tracing::warn!("the agent did not stop in order within {} s", timeout.as_secs());
    }
    Ok(code)
}

/// Assembles the state of the HTTP API.
#[expect(clippy::too_many_arguments, reason = "the wiring's last step brings everything together")]
fn app(
    config: &Config,
    name: String,
    server: Option<&ServerHalf>,
    client: Option<&ClientHalf>,
    hosts: Hosts,
    network: &Network,
    runtime: &Runtime,
    log: &Log,
    measures: Measures,
) -> App {
    let info = Arc::new(AgentInfo {
        region: config.region.clone(),
        datacenter: config.datacenter.clone(),
        name: format!("{name}.{}", config.region),
        http_address: config.advertise_http.clone(),
        rpc_address: config.advertise_rpc.clone(),
        nomad_version: crate::NOMAD_VERSION,
        version: crate::VERSION,
        acl_enabled: config.acl.enabled,
        ui_enabled: config.ui.enabled,
        ui_content_security_policy: Some(config.ui.content_security_policy_header()),
        debug: config.enable_debug,
        node_metrics: config.telemetry.node_metrics,
        allocation_metrics: config.telemetry.allocation_metrics,
        response_headers: config.response_headers.clone().into_iter().collect(),
    });
    let servers = client.and_then(|half| half.servers.clone());
    let control = Arc::new(AgentControl {
        config: config.clone(),
        name,
        server: server.map(|half| half.server.clone()),
        servers: servers.clone(),
        encrypted: server.is_some_and(|half| half.encrypted),
        client: client.map(|half| half.client.clone()),
        hosts,
        measures,
        started: runtime.clock.now(),
        runtime: runtime.clone(),
    });
    let ways: Option<Arc<dyn Ways>> = match (server, servers) {
        (Some(half), _) => Some(Arc::new(ServerWays {
            server: half.server.clone(),
            network: network.clone(),
            runtime: runtime.clone(),
            node: client.map(|half| half.client.node_id()),
        })),
        (None, Some(servers)) => Some(Arc::new(ClientWays { servers, network: network.clone() })),
        (None, None) => None,
    };
    App {
        server: server.map(|half| half.server.clone()),
        client: client.map(|half| half.client.clone()),
        runtime: runtime.clone(),
        log: log.clone(),
        info,
        control,
        access: Arc::default(),
        cache: Arc::default(),
        ways,
        idle: Arc::default(),
    }
}

/// Waits for a stop signal or the failure of a critical task. Returns the exit code and whether to leave gracefully.
async fn wait(reload: &Reload, signals: &mut Signals, runtime: &Runtime) -> (ExitCode, bool) {
    let config = &reload.config;
    let pause = sd_notify::watchdog_pause();
    let mut watchdog = tokio::time::interval(pause.unwrap_or(Duration::from_secs(3600)));
    watchdog.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let wish = tokio::select! {
            wish = signals.next() => wish,
            // Reaching this branch shows that the reactor is alive.
            _ = watchdog.tick(), if pause.is_some() => {
                sd_notify::tell("WATCHDOG=1");
                continue;
            }
            () = runtime.tasks.failed() => {
                tracing::error!("the agent ends, for a part that it needs has ended: see above, and start it again");
                return (ExitCode::FAILURE, false);
            }
        };
        let (word, gracefully) = match wish {
            Wish::Reload => {
                sd_notify::tell_reloading();
                reload.run().await;
                sd_notify::tell("READY=1");
                continue;
            }
            Wish::Interrupt => ("interrupt", config.leave_on_interrupt),
            Wish::Terminate => ("terminated", config.leave_on_terminate),
        };
        say(format_args!("==> Caught signal: {word}"));
        return if gracefully {
            say(format_args!("==> Gracefully shutting down agent..."));
            (ExitCode::SUCCESS, true)
        } else {
            // Nomad exits with 1 here, but a stop by the service manager must not leave a failed unit.
            (if sd_notify::is_heard() { ExitCode::SUCCESS } else { ExitCode::FAILURE }, false)
        };
    }
}

async fn bind(config: &Config) -> anyhow::Result<Vec<Listener>> {
    let (mut addresses, mut listeners) = (config.http.clone(), Vec::new());
    // Bind IPv6 addresses first, because the wildcard 0.0.0.0 takes whatever they leave.
    addresses.sort_by_key(std::net::SocketAddr::is_ipv4);
    for address in addresses {
        listeners.push(Listener::bind(address).await?);
    }
    Ok(listeners)
}

fn open_log(config: &Config, runtime: &Runtime) -> anyhow::Result<Log> {
    let now = runtime.clock.now();
    let file = match &config.log.file {
        Some(path) => Some(RotatedFile::open(
            path,
            config.log.rotate_bytes,
            config.log.rotate_duration,
            config.log.rotate_max_files,
            now,
        )?),
        None => None,
    };
    let options = LogOptions {
        level: Level::parse(&config.log.level).unwrap_or_default(),
        format: if config.log.json { Format::Json } else { Format::Text },
        stderr: true,
        file,
    };
    Ok(Log::install(options, runtime.clock.clone()))
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Prints the start-up banner.
fn banner(config: &Config, listeners: &[Listener], client: Option<&Client>, server_id: &str) {
    for file in &config.files {
        say(format_args!("==> Loaded configuration from {file}"));
    }
    let bound: Vec<String> = listeners.iter().map(|listener| listener.address().to_string()).collect();
    let node_id = client.map_or_else(|| server_id.to_owned(), |client| client.node_id().to_string());
    let rows = [
        ("Advertise Addrs", format!("HTTP: {}; RPC: {}", config.advertise_http, config.advertise_rpc)),
        ("Bind Addrs", format!("HTTP: [{}]", bound.join(" "))),
        ("Client", config.client.enabled.to_string()),
        ("Log Level", config.log.level.clone()),
        ("Node Id", node_id),
        ("Region", format!("{} (DC: {})", config.region, config.datacenter)),
        ("Server", config.server.enabled.to_string()),
        ("Version", format!("{} (nomadd {})", crate::NOMAD_VERSION, crate::VERSION)),
    ];
    say(format_args!("==> Starting nomadd agent...\n==> nomadd agent configuration:\n"));
    for (name, value) in rows {
        say(format_args!("{name:>22}: {value}"));
    }
    say(format_args!("\n==> nomadd agent started! Log data will stream in below:\n"));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn one_address_of_ipv6_may_stand_beside_all_of_ipv4() {
        if std::net::TcpListener::bind("[::1]:0").is_err() {
            return eprintln!("SKIPPED: there is no IPv6 here");
        }
        let free = nomadd_runtime::listen::bind(([0; 4], 0).into()).await.unwrap().local_addr().unwrap().port();
        let options = Options { mode: Mode::Development, ..Options::default() };
        let mut config = configure(&options, &Interfaces::default()).unwrap().config;
        config.http = vec![([0; 4], free).into(), (std::net::Ipv6Addr::LOCALHOST, free).into()];
        assert_eq!(bind(&config).await.unwrap().len(), 2);
    }

    #[test]
    fn a_thread_that_blocks_does_not_hold_up_the_end() {
        let (release, released) = mpsc::channel();
        let reactor = tokio::runtime::Builder::new_current_thread().build().unwrap();
        until_end(reactor, async {
            let (begin, begun) = oneshot::channel();
            drop(tokio::task::spawn_blocking(move || {
                begin.send(()).unwrap();
                released.recv_timeout(Duration::from_secs(60))
            }));
            begun.await.unwrap();
        });
        release.send(()).expect("it still waits");
    }
}
