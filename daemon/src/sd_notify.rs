//! The sd_notify protocol: state notifications (`NOTIFY_SOCKET`) and watchdog pings (`WATCHDOG_USEC`).
//!
//! `systemd/nomadd.service` has the matching unit settings.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

/// Whether a service manager started this process and expects notifications.
pub fn is_enabled() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Sends a state such as `READY=1`. It does nothing if there is no socket.
pub fn notify(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let Ok(socket) = UnixDatagram::unbound() else { return };
    let text = path.to_string_lossy();
    let result = match text.strip_prefix('@') {
        Some(name) => {
            use std::os::linux::net::SocketAddrExt as _;
            std::os::unix::net::SocketAddr::from_abstract_name(name)
                .and_then(|address| socket.send_to_addr(state.as_bytes(), &address))
        }
        None => socket.send_to(state.as_bytes(), path.as_os_str()),
    };
    if let Err(error) = result {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Reports that a reload has started. `READY=1` ends it.
pub fn notify_reloading() {
    // `Type=notify-reload` matches this timestamp to its reload request; older systemd versions ignore it.
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    notify(&format!("RELOADING=1\nMONOTONIC_USEC={}", now.tv_sec * 1_000_000 + now.tv_nsec / 1_000));
}

/// The interval between watchdog pings; `None` if the watchdog is off.
pub fn watchdog_interval() -> Option<Duration> {
    let read = |name| std::env::var(name).ok();
    ping_interval(read("WATCHDOG_USEC")?.as_str(), read("WATCHDOG_PID").as_deref(), std::process::id())
}

/// Half of the watchdog timeout (sd_watchdog_enabled(3)), if the watchdog applies to this process.
fn ping_interval(microseconds: &str, pid: Option<&str>, own_pid: u32) -> Option<Duration> {
    let applies = pid.is_none_or(|pid| pid.parse() == Ok(own_pid));
    let timeout: u64 = microseconds.parse().ok().filter(|timeout| *timeout > 1)?;
    applies.then(|| Duration::from_micros(timeout / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_interval_is_half_the_timeout_of_this_process() {
        assert_eq!(ping_interval("60000000", Some("7"), 7), Some(Duration::from_secs(30)));
        assert_eq!(ping_interval("60000000", None, 7), Some(Duration::from_secs(30)));
        assert_eq!(ping_interval("60000000", Some("8"), 7), None);
        assert_eq!(ping_interval("60000000", Some("x"), 7), None);
        assert_eq!(ping_interval("0", None, 7), None);
        assert_eq!(ping_interval("soon", None, 7), None);
    }
}
