//! Runs an image's `HEALTHCHECK` as Docker does: periodically, inside the container, one run at a time. Results only
//! become task events; service checks decide deployment health.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use nomadd_oci::image::Healthcheck;
use nomadd_supervisor::exec::{ExecOutput, ExecRequest};
use nomadd_supervisor::{ExecSession, Handle};
use nomadd_text::error_chain;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::DriverEvent;
use super::lifecycle::ImageLifecycle;

/// Docker's default for both the interval and the timeout.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
/// Docker's default interval during the start period.
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
/// Docker's default number of consecutive failures that make a container unhealthy.
const DEFAULT_RETRIES: u32 = 3;
/// Shorter intervals are raised to this.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between health events, so that a flapping container does not displace all other task events.
const MIN_EVENT_INTERVAL: Duration = Duration::from_secs(300);
/// How much of the command's output an event quotes.
const MAX_OUTPUT_BYTES: usize = 300;
const SIGTERM: i32 = 15;
/// How long to wait for remaining output after the command exits.
const OUTPUT_GRACE: Duration = Duration::from_millis(200);

/// A health check with its defaults applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckConfig {
    command: Vec<String>,
    check_interval: Duration,
    start_check_interval: Duration,
    timeout: Duration,
    start_period: Duration,
    retries: u32,
}

impl CheckConfig {
    /// Converts an image's health check; returns `None` if it is disabled.
    pub fn from_image(check: &Healthcheck) -> Option<Self> {
        let Healthcheck { test, interval, timeout, start_period, start_interval, retries } = check;
        let command = match test.split_first() {
            Some((kind, command)) if kind == "CMD" && !command.is_empty() => command.to_vec(),
            Some((kind, [line])) if kind == "CMD-SHELL" => vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()],
            _ => return None,
        };
        let positive_duration =
            |nanos: &i64| u64::try_from(*nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
        let check_interval = positive_duration(interval).unwrap_or(DEFAULT_INTERVAL).max(MIN_INTERVAL);
        Some(Self {
            command,
            check_interval,
            start_check_interval: positive_duration(start_interval).unwrap_or(DEFAULT_START_INTERVAL).max(MIN_INTERVAL),
            timeout: positive_duration(timeout).unwrap_or(DEFAULT_INTERVAL),
            start_period: positive_duration(start_period).unwrap_or_default(),
            retries: u32::try_from(*retries).ok().filter(|retries| *retries > 0).unwrap_or(DEFAULT_RETRIES),
        })
    }
}

/// The health state of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Starting,
    Healthy,
    Unhealthy,
}

/// Derives the health state from check results. Ages are measured from the start of monitoring.
#[derive(Debug)]
struct HealthTracker {
    health: Health,
    failures: u32,
    /// The last reported state, and when it was reported.
    reported: (Health, Option<Duration>),
}

impl HealthTracker {
    fn new() -> Self {
        Self { health: Health::Starting, failures: 0, reported: (Health::Healthy, None) }
    }

    /// Returns the delay before the next check.
    fn check_interval(&self, config: &CheckConfig, age: Duration) -> Duration {
        let is_in_start_period = self.health == Health::Starting && age < config.start_period;
        if is_in_start_period { config.start_check_interval } else { config.check_interval }
    }

    /// Records a check result and returns the event message, if one is due.
    fn record(&mut self, config: &CheckConfig, age: Duration, result: Result<(), String>) -> Option<String> {
        let reason = match result {
            Ok(()) => {
                (self.health, self.failures) = (Health::Healthy, 0);
                String::new()
            }
            // Failures during the start period do not count.
            Err(_) if self.health == Health::Starting && age < config.start_period => return None,
            Err(reason) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures >= config.retries {
                    self.health = Health::Unhealthy;
                }
                reason
            }
        };
        let (last, reported_at) = self.reported;
        let is_rate_limited =
            reported_at.is_some_and(|reported_at| age.saturating_sub(reported_at) < MIN_EVENT_INTERVAL);
        if self.health == last || self.health == Health::Starting || is_rate_limited {
            return None;
        }
        self.reported = (self.health, Some(age));
        Some(match self.health {
            Health::Unhealthy => {
                format!(
                    "Container is unhealthy: its image's HEALTHCHECK failed {} times in a row: {reason}",
                    self.failures
                )
            }
            _ => "Container is healthy again".to_owned(),
        })
    }
}

/// Runs the check for as long as the container runs. `env` supplies the task's environment.
pub async fn watch(
    handle: &Handle,
    lifecycle: &ImageLifecycle,
    env: impl FnOnce() -> BTreeMap<String, String>,
    mut emit: impl FnMut(DriverEvent),
) {
    let Some(config) = lifecycle.healthcheck.as_ref().and_then(CheckConfig::from_image) else { return pending().await };
    let request = ExecRequest {
        argv: config.command.clone(),
        terminal: None,
        env: env(),
        working_directory: PathBuf::from("/"),
        user: None,
    };
    // A container that was already running when the agent restarted gets a new start period, which at worst delays the
    // first report.
    let started_at = Instant::now();
    let mut tracker = HealthTracker::new();
    loop {
        sleep(tracker.check_interval(&config, started_at.elapsed())).await;
        let result = run_check(handle, &request, config.timeout).await;
        if let Some(message) = tracker.record(&config, started_at.elapsed(), result) {
            emit(DriverEvent { message, image: lifecycle.image.clone() });
        }
    }
}

/// Runs the check once. The error describes why it failed.
async fn run_check(handle: &Handle, request: &ExecRequest, check_timeout: Duration) -> Result<(), String> {
    let session = handle.exec(request.clone()).await.map_err(|error| error_chain(&error))?;
    let ExecSession { stdin, stdout, stderr, control } = session;
    drop(stdin);
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let status = {
        let mut reading =
            std::pin::pin!(async { tokio::join!(read_capped(stdout, &mut out), read_capped(stderr, &mut err)) });
        let waiting = async {
            let mut is_drained = false;
            let status = loop {
                tokio::select! {
                    status = control.wait() => break status,
                    _ = &mut reading, if !is_drained => is_drained = true,
                }
            };
            if !is_drained {
                drop(timeout(OUTPUT_GRACE, &mut reading).await);
            }
            status
        };
        timeout(check_timeout, waiting).await
    };
    let text = String::from_utf8_lossy(if out.is_empty() { &err } else { &out }).trim().replace(['\n', '\r'], " ");
    match status {
        Ok(status) if status.exit_code == 0 => Ok(()),
        Ok(status) if text.is_empty() => Err(format!("exit code {}", status.exit_code)),
        Ok(status) => Err(format!("exit code {}: {text}", status.exit_code)),
        Err(_) => {
            // The signal reaches the whole process group. Dropping the session kills the rest.
            drop(control.signal(SIGTERM));
            drop(timeout(OUTPUT_GRACE, control.wait()).await);
            Err(format!("timed out after {check_timeout:?}"))
        }
    }
}

/// Reads to the end, keeping only the first `MAX_OUTPUT_BYTES`.
async fn read_capped(mut output: ExecOutput, captured: &mut Vec<u8>) {
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = output.read(&mut buffer).await {
        captured.extend_from_slice(&buffer[..count.min(MAX_OUTPUT_BYTES - captured.len())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn check_config(test: &[&str], start_period: i64) -> Option<CheckConfig> {
        let test = test.iter().map(|word| (*word).to_owned()).collect();
        CheckConfig::from_image(&Healthcheck {
            test,
            interval: SECOND,
            start_period,
            retries: 2,
            ..Healthcheck::default()
        })
    }

    #[test]
    fn unset_healthcheck_fields_get_dockers_defaults() {
        let command_line = |test: &[&str]| check_config(test, 0).map(|config| config.command.join(" "));
        assert_eq!(command_line(&["CMD", "curl", "-f"]).as_deref(), Some("curl -f"));
        assert_eq!(command_line(&["CMD-SHELL", "a || b"]).as_deref(), Some("/bin/sh -c a || b"));
        assert_eq!((command_line(&["NONE"]), command_line(&[]), command_line(&["CMD"])), (None, None, None));
        let defaults =
            CheckConfig::from_image(&Healthcheck { test: vec!["CMD".into(), "x".into()], ..Healthcheck::default() })
                .unwrap();
        assert_eq!(
            (defaults.check_interval, defaults.timeout, defaults.retries),
            (DEFAULT_INTERVAL, DEFAULT_INTERVAL, 3)
        );
        let too_frequent = Healthcheck { test: vec!["CMD".into(), "x".into()], interval: 1, ..Healthcheck::default() };
        assert_eq!(CheckConfig::from_image(&too_frequent).unwrap().check_interval, MIN_INTERVAL);
    }

    #[test]
    fn consecutive_failures_and_the_recovery_are_each_reported_once() {
        let config = check_config(&["CMD", "x"], 10 * SECOND).unwrap();
        let mut tracker = HealthTracker::new();
        let mut record = |age, passed: bool| {
            tracker.record(
                &config,
                Duration::from_secs(age),
                if passed { Ok(()) } else { Err("exit code 1".to_owned()) },
            )
        };
        // Failures in the start period are ignored, and a single later failure is below the threshold.
        assert_eq!([record(1, false), record(5, false), record(9, false), record(11, false)], [None, None, None, None]);
        let reported = record(12, false).unwrap();
        assert!(reported.ends_with("failed 2 times in a row: exit code 1"), "{reported}");
        assert_eq!(
            [record(13, false), record(14, true), record(15, false), record(16, false)],
            [None, None, None, None]
        );
        // The state changed twice within the minimum interval and is back at the reported one.
        assert_eq!(record(400, false), None);
        assert_eq!(record(401, true).as_deref(), Some("Container is healthy again"));
        assert_eq!(record(402, true), None);
    }

    #[test]
    fn checks_run_more_often_during_the_start_period() {
        let config = check_config(&["CMD", "x"], 60 * SECOND).unwrap();
        let mut tracker = HealthTracker::new();
        assert_eq!(tracker.check_interval(&config, Duration::ZERO), DEFAULT_START_INTERVAL);
        assert_eq!(tracker.check_interval(&config, Duration::from_secs(61)), config.check_interval);
        assert_eq!(tracker.record(&config, Duration::from_secs(5), Ok(())), None);
        assert_eq!(tracker.check_interval(&config, Duration::from_secs(6)), config.check_interval);
    }
}
