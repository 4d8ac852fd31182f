//! The agent's lifecycle: configure, bind, set up logging, start the server and client, serve, and shut down.
//!
//! The host pool is the gossip group of all agents of a region; `Hosts` is this agent's view of it. `runtime.tasks` are
//! async tasks; all other tasks here are Nomad's.

use std::fmt;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nomadd_client::{Client, TunnelHandler};
use nomadd_config::{Config, Interfaces, LoadedConfig, Mode};
use nomadd_gossip::hosts::ADDRESS_ATTRIBUTE;
use nomadd_http::{AgentInfo, App, ConnectionLimits, Forwarder, Listener};
use nomadd_rpc::Network;
use nomadd_runtime::Runtime;
use nomadd_runtime::log::{Format, Level, Log, Options as LogOptions, RotatedFile};

use crate::advertise::rpc_address;
use crate::cli::AgentOptions;
use crate::control::AgentControl;
use crate::data_dir::DataDirs;
use crate::discovery::Discovery;
use crate::forwarding::{ClientForwarder, ServerForwarder};
use crate::hosts::{HostPoolPort, Hosts};
use crate::metrics_recorder::MetricsRecorder;
use crate::network::TransportSecurity;
use crate::reload::Reloader;
use crate::roles::{ClientRole, ServerRole};
use crate::signals::{SignalAction, Signals};
use crate::{allocator, component_config, config_check, interfaces, sd_notify, shutdown, stop_reason};

/// The timeout of a graceful shutdown: longer than a leaving server waits to be removed, and shorter than the service's
/// `TimeoutStopSec`.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a task may take to exit and be cleaned up after its `kill_timeout`.
const KILL_GRACE: Duration = Duration::from_secs(7);
/// How long blocking threads may run on after the shutdown.
const BLOCKING_THREAD_GRACE: Duration = Duration::from_secs(1);

/// `nomadd config validate`.
pub fn validate(paths: &[PathBuf]) -> ExitCode {
    let options = AgentOptions { files: paths.to_vec(), ..AgentOptions::default() };
    let validation =
        load_config(&options, &interfaces::read()).and_then(|loaded| config_check::check_without_starting(&loaded));
    match validation {
        Ok(warnings) => {
            for warning in warnings {
                print_line(format_args!("Warning: {warning}"));
            }
            print_line(format_args!("Configuration is valid!"));
            ExitCode::SUCCESS
        }
        Err(problems) => {
            eprintln!("{}", nomadd_text::without_errno(&problems));
            ExitCode::FAILURE
        }
    }
}

/// `nomadd agent`.
pub fn run(options: AgentOptions) -> ExitCode {
    // Files that tasks of other users read, such as their hosts file, must not depend on the caller's umask.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let host_interfaces = interfaces::read();
    let loaded = match load_config(&options, &host_interfaces) {
        Ok(loaded) => loaded,
        Err(problems) => {
            eprintln!("{}", nomadd_text::without_errno(&problems));
            return ExitCode::FAILURE;
        }
    };
    // Blocking work has its own threads, so a worker per core would only cost memory on large hosts.
    let threads = std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 8);
    let tokio_runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        // Enough for all of the agent's pools of blocking threads, so that work stuck in one cannot starve the others.
        .max_blocking_threads(100)
        .thread_keep_alive(Duration::from_secs(2))
        .enable_all()
        .build();
    let result = match tokio_runtime {
        Ok(tokio_runtime) => block_on_and_shut_down(tokio_runtime, serve(options, loaded, threads)),
        Err(error) => Err(anyhow::Error::new(error).context("cannot start the agent's threads")),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("==> Error: {}", nomadd_text::error_chain(&*error));
            ExitCode::FAILURE
        }
    }
}

/// Runs a future to completion. Threads still blocked on DNS or a disk do not delay the exit for long.
fn block_on_and_shut_down<T>(tokio_runtime: tokio::runtime::Runtime, future: impl Future<Output = T>) -> T {
    let output = tokio_runtime.block_on(future);
    tokio_runtime.shutdown_timeout(BLOCKING_THREAD_GRACE);
    output
}

/// Prints a line to stdout. Errors, such as a closed pipe or a full disk, are ignored so that the agent keeps running.
pub fn print_line(line: fmt::Arguments<'_>) {
    let _best_effort = writeln!(std::io::stdout().lock(), "{line}");
}

/// Loads the configuration that the command line names.
pub fn load_config(options: &AgentOptions, interfaces: &Interfaces) -> Result<LoadedConfig, String> {
    let sources = nomadd_config::read_config_files(&options.files).map_err(|problem| problem.to_string())?;
    let loaded = nomadd_config::load(options.mode, &sources, &options.flags, interfaces);
    loaded.map_err(|problems| problems.to_string()).and_then(require_role)
}

/// Rejects a configuration that enables neither the server nor the client.
pub fn require_role(loaded: LoadedConfig) -> Result<LoadedConfig, String> {
    if !loaded.config.server.enabled && !loaded.config.client.enabled {
        return Err("Must specify either server, client or dev mode for the agent.".to_owned());
    }
    Ok(loaded)
}

/// Runs the agent, from binding its first port to the end of its shutdown.
async fn serve(options: AgentOptions, loaded: LoadedConfig, threads: usize) -> anyhow::Result<ExitCode> {
    // An error that affects the client fails its start later. Without a client it is only a warning.
    let warnings = config_check::check(&loaded)
        .unwrap_or_else(|problem| loaded.warnings.iter().map(ToString::to_string).chain([problem]).collect());
    let LoadedConfig { mut config, raw, .. } = loaded;
    let mut signals = Signals::listen().context("cannot listen for signals")?;
    let runtime = Runtime::with_blocking_threads(threads);
    // Each task and each connection needs at least one file descriptor.
    let nofile_limit = nomadd_client::raise_nofile_limit();
    allocator::start_memory_reclaimer(&runtime);
    let recorder = MetricsRecorder::install();
    let listeners = bind_http_listeners(&config).await?;
    let dirs = DataDirs::prepare(&config)?;
    let log = open_log(&config, &runtime)?;
    let name = if config.name.is_empty() { host_name() } else { config.name.clone() };
    if config.server.enabled {
        config.advertise_rpc = rpc_address(&config, &dirs.server).await;
    }

    let security = TransportSecurity::new(&config, &runtime)?;
    let network = security.network.clone();

    let host_pool_port = HostPoolPort::bind(&config, &dirs).await?;
    let host_pool_address = host_pool_port.as_ref().map(|port| port.advertise);
    let server = match config.server.enabled {
        true => Some(ServerRole::start(&config, &name, &dirs, host_pool_address, &network, &runtime).await?),
        false => None,
    };
    let discovery = Discovery::start(&config, &name, &dirs, &runtime).await;
    let start_client = async {
        if !config.client.enabled {
            return Ok(None);
        }
        let mut client_config = component_config::client(&config, &dirs, &name)?;
        client_config.task_rlimits.extend(nofile_limit);
        client_config
            .attributes
            .extend(host_pool_address.map(|address| (ADDRESS_ATTRIBUTE.to_owned(), address.to_string())));
        client_config.discovery = discovery.for_client();
        ClientRole::start(&config, client_config, &dirs, server.as_ref(), &network, &runtime).await.map(Some)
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
    let hosts = Hosts::start(&config, &name, host_pool_port, (server.as_ref(), client.as_ref()), &network, &runtime);

    let server_id = server.as_ref().map(|role| role.raft.id().to_string()).unwrap_or_default();
    print_banner(&config, &listeners, client.as_ref().map(|role| &role.client), &server_id);
    for warning in warnings {
        tracing::warn!("configuration: {warning}");
    }
    if let Some(role) = &server {
        let recovered = &role.recovered;
        let (index, replayed, torn_bytes) = (recovered.index, recovered.replayed, recovered.torn_bytes);
        tracing::info!(index, replayed, torn_bytes, "opened the Raft log");
    }

    let app =
        build_app(&config, name, server.as_ref(), client.as_ref(), hosts.clone(), &network, &runtime, &log, recorder);
    if let Some(role) = &server {
        let app = app.clone();
        role.rpc_service
            .set_http_handler(Box::new(move |tunnel| Box::pin(nomadd_http::serve_stream(app.clone(), tunnel))));
    }
    if let Some(role) = &client {
        let task_app = app.clone();
        role.client
            .serve_task_api(Arc::new(move |stream| Box::pin(nomadd_http::serve_task_api(task_app.clone(), stream))));
        let app = app.clone();
        let serve: TunnelHandler = Arc::new(move |tunnel| Box::pin(nomadd_http::serve_stream(app.clone(), tunnel)));
        role.client.serve_control_stream(Arc::clone(&role.connection), serve);
    }
    let limits = ConnectionLimits {
        connections_per_client: config.limits.http_max_conns_per_client,
        handshake_timeout: config.limits.https_handshake_timeout.to_std(),
    };
    for listener in listeners {
        nomadd_http::serve(app.clone(), listener, limits, security.https_config());
    }
    sd_notify::notify("READY=1");

    let reloader = Reloader {
        options,
        initial_raw_config: raw,
        config: config.clone(),
        log,
        security,
        client: client.as_ref().map(|role| role.client.clone()),
    };
    let (code, is_graceful) = wait_for_stop(&reloader, &mut signals, &runtime).await;
    sd_notify::notify("STOPPING=1");
    if let Some(role) = &client {
        role.client.begin_shutdown();
    }
    // An agent that is being restarted, as by a package upgrade, neither drains nor leaves the cluster.
    let should_leave = is_graceful && !stop_reason::is_restart().await;
    if let (true, Some(role), Some(drain)) = (should_leave, &client, config.client.drain_on_shutdown) {
        // A second signal stops the wait; the servers continue the drain.
        tokio::select! {
            () = shutdown::drain(&app, &role.client, drain) => {}
            () = signals.wait_for_stop() => {
                discovery.stop().await;
                return Ok(ExitCode::FAILURE);
            }
        }
    }
    // Tasks outlive the agent, unless the host is shutting down or this is a development agent, which leaves nothing
    // behind.
    let is_development = config.mode == Mode::Development || dirs.is_temporary();
    let persistent_client = client.as_ref().filter(|_| !is_development);
    let is_host_shutting_down = persistent_client.is_some() && stop_reason::is_host_shutdown().await;
    if let (Some(role), true) = (persistent_client, is_host_shutting_down) {
        shutdown::stop_tasks(&role.client, &*role.connection).await;
    }
    let stop = async {
        discovery.stop().await;
        match &client {
            Some(role) if is_development => role.client.destroy_allocations().await,
            Some(role) if !is_host_shutting_down => role.client.announce_stop(&*role.connection).await,
            _ => {}
        }
        if should_leave {
            hosts.leave().await;
        }
        if let Some(role) = &server {
            if should_leave {
                role.leave().await;
            }
            role.stop().await;
        }
        runtime.tasks.shutdown().await;
    };
    // A development agent stops its tasks in two phases: CSI plugins last, after the others have unmounted their
    // volumes.
    let task_stop_timeout =
        if is_development { 2 * (config.client.max_kill_timeout.to_std() + KILL_GRACE) } else { Duration::ZERO };
    let timeout = SHUTDOWN_TIMEOUT + task_stop_timeout;
    if tokio::time::timeout(timeout, stop).await.is_err() {
        tracing::warn!("graceful shutdown timed out after {} s", timeout.as_secs());
    }
    Ok(code)
}

/// Assembles the state of the HTTP API.
#[expect(clippy::too_many_arguments, reason = "the API's state refers to every component of the agent")]
fn build_app(
    config: &Config,
    name: String,
    server: Option<&ServerRole>,
    client: Option<&ClientRole>,
    hosts: Hosts,
    network: &Network,
    runtime: &Runtime,
    log: &Log,
    recorder: MetricsRecorder,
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
    let servers = client.and_then(|role| role.servers.clone());
    let agent_handle = Arc::new(AgentControl {
        config: config.clone(),
        name,
        server: server.map(|role| role.server.clone()),
        server_list: servers.clone(),
        gossip_encrypted: server.is_some_and(|role| role.gossip_encrypted),
        client: client.map(|role| role.client.clone()),
        hosts,
        recorder,
        start_time: runtime.clock.now(),
        runtime: runtime.clone(),
    });
    let forwarder: Option<Arc<dyn Forwarder>> = match (server, servers) {
        (Some(role), _) => Some(Arc::new(ServerForwarder {
            server: role.server.clone(),
            network: network.clone(),
            runtime: runtime.clone(),
            local_node_id: client.map(|role| role.client.node_id()),
        })),
        (None, Some(servers)) => Some(Arc::new(ClientForwarder { servers, network: network.clone() })),
        (None, None) => None,
    };
    App {
        server: server.map(|role| role.server.clone()),
        client: client.map(|role| role.client.clone()),
        runtime: runtime.clone(),
        log: log.clone(),
        info,
        agent_handle,
        authorizer: Arc::default(),
        cache: Arc::default(),
        forwarder,
        connection_pool: Arc::default(),
    }
}

/// Waits for a stop signal or the failure of a critical async task. Returns the exit code and whether to leave the
/// cluster gracefully.
async fn wait_for_stop(reloader: &Reloader, signals: &mut Signals, runtime: &Runtime) -> (ExitCode, bool) {
    let config = &reloader.config;
    let interval = sd_notify::watchdog_interval();
    let mut watchdog = tokio::time::interval(interval.unwrap_or(Duration::from_secs(3600)));
    watchdog.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let action = tokio::select! {
            action = signals.next() => action,
            // Reaching this branch shows that the tokio runtime is responsive.
            _ = watchdog.tick(), if interval.is_some() => {
                sd_notify::notify("WATCHDOG=1");
                continue;
            }
            () = runtime.tasks.failed() => {
                tracing::error!("a critical task has exited, so the agent is stopping; see the errors above and restart it");
                return (ExitCode::FAILURE, false);
            }
        };
        let (signal_name, is_graceful) = match action {
            SignalAction::Reload => {
                sd_notify::notify_reloading();
                reloader.run().await;
                sd_notify::notify("READY=1");
                continue;
            }
            SignalAction::Interrupt => ("interrupt", config.leave_on_interrupt),
            SignalAction::Terminate => ("terminated", config.leave_on_terminate),
        };
        print_line(format_args!("==> Caught signal: {signal_name}"));
        return if is_graceful {
            print_line(format_args!("==> Gracefully shutting down agent..."));
            (ExitCode::SUCCESS, true)
        } else {
            // Nomad exits with 1 here, but a stop by the service manager must not leave a failed unit.
            (if sd_notify::is_enabled() { ExitCode::SUCCESS } else { ExitCode::FAILURE }, false)
        };
    }
}

async fn bind_http_listeners(config: &Config) -> anyhow::Result<Vec<Listener>> {
    let (mut addresses, mut listeners) = (config.http_addresses.clone(), Vec::new());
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
fn print_banner(config: &Config, listeners: &[Listener], client: Option<&Client>, server_id: &str) {
    for file in &config.files {
        print_line(format_args!("==> Loaded configuration from {file}"));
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
    print_line(format_args!("==> Starting nomadd agent...\n==> nomadd agent configuration:\n"));
    for (name, value) in rows {
        print_line(format_args!("{name:>22}: {value}"));
    }
    print_line(format_args!("\n==> nomadd agent started! Log data will stream in below:\n"));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn an_ipv6_address_can_be_bound_with_the_ipv4_wildcard() {
        if std::net::TcpListener::bind("[::1]:0").is_err() {
            return eprintln!("SKIPPED: there is no IPv6 here");
        }
        let port = nomadd_runtime::listen::bind(([0; 4], 0).into()).await.unwrap().local_addr().unwrap().port();
        let options = AgentOptions { mode: Mode::Development, ..AgentOptions::default() };
        let mut config = load_config(&options, &Interfaces::default()).unwrap().config;
        config.http_addresses = vec![([0; 4], port).into(), (std::net::Ipv6Addr::LOCALHOST, port).into()];
        assert_eq!(bind_http_listeners(&config).await.unwrap().len(), 2);
    }

    #[test]
    fn a_blocked_thread_does_not_delay_the_exit() {
        let (release, released) = mpsc::channel();
        let tokio_runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        block_on_and_shut_down(tokio_runtime, async {
            let (notify_started, started) = oneshot::channel();
            drop(tokio::task::spawn_blocking(move || {
                notify_started.send(()).unwrap();
                released.recv_timeout(Duration::from_secs(60))
            }));
            started.await.unwrap();
        });
        release.send(()).expect("the blocking thread is still waiting");
    }
}
