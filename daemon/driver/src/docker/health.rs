//! The HEALTHCHECK of an image, run as Docker runs it: a command inside the container, again and again, one at a time. What
//! it comes to is told as events of the task and changes nothing else; Nomad's own checks decide about deployments.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use nomadd_oci::image::Healthcheck;
use nomadd_supervisor::exec::{ExecRequest, Output};
use nomadd_supervisor::{ExecSession, Handle};
use nomadd_text::error_chain;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::Notice;
use super::care::Care;

/// What Docker takes where an image says nothing.
const USUAL_PAUSE: Duration = Duration::from_secs(30);
/// The same while a container begins.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// How many failures in a row make a container unhealthy, where an image says nothing.
const USUAL_RETRIES: u32 = 3;
/// No image has its command run more often.
const SHORTEST: Duration = Duration::from_secs(1);
/// Changes are told this far apart, so that a container that changes its mind does not push all other events out.
const QUIET: Duration = Duration::from_secs(300);
/// How much of a command's output is told, in bytes.
const MOST_OUTPUT: usize = 300;
/// The polite way to end a command.
const SIGTERM: i32 = 15;
/// How long output may come after a command's end.
const LATE_OUTPUT: Duration = Duration::from_millis(200);

/// How a container is to be asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    command: Vec<String>,
    pause: Duration,
    first_pause: Duration,
    limit: Duration,
    start_period: Duration,
    retries: u32,
}

impl Rules {
    /// What an image says; `None` when it says that nobody is to ask.
    pub fn of(check: &Healthcheck) -> Option<Self> {
        let Healthcheck { test, interval, timeout, start_period, start_interval, retries } = check;
        let command = match test.split_first() {
            Some((kind, command)) if kind == "CMD" && !command.is_empty() => command.to_vec(),
            Some((kind, [line])) if kind == "CMD-SHELL" => vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()],
            _ => return None,
        };
        let span = |nanos: &i64| u64::try_from(*nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
        let pause = span(interval).unwrap_or(USUAL_PAUSE).max(SHORTEST);
        Some(Self {
            command,
            pause,
            first_pause: span(start_interval).unwrap_or(FIRST_PAUSE).max(SHORTEST),
            limit: span(timeout).unwrap_or(USUAL_PAUSE),
            start_period: span(start_period).unwrap_or_default(),
            retries: u32::try_from(*retries).ok().filter(|retries| *retries > 0).unwrap_or(USUAL_RETRIES),
        })
    }
}

/// What is known of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Starting,
    Healthy,
    Unhealthy,
}

/// Decides from answers how a container is. Ages are counted from its start.
#[derive(Debug)]
struct Judge {
    health: Health,
    failures: u32,
    /// What people were told last, and when.
    told: (Health, Option<Duration>),
}

impl Judge {
    fn new() -> Self {
        Self { health: Health::Starting, failures: 0, told: (Health::Healthy, None) }
    }

    /// How long to wait before the next question.
    fn pause(&self, rules: &Rules, age: Duration) -> Duration {
        let begins = self.health == Health::Starting && age < rules.start_period;
        if begins { rules.first_pause } else { rules.pause }
    }

    /// Takes an answer, an error being why it was not the right one; says what people are to be told.
    fn take(&mut self, rules: &Rules, age: Duration, answer: Result<(), String>) -> Option<String> {
        let reason = match answer {
            Ok(()) => {
                (self.health, self.failures) = (Health::Healthy, 0);
                String::new()
            }
            // While it begins nothing else is expected.
            Err(_) if self.health == Health::Starting && age < rules.start_period => return None,
            Err(reason) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures >= rules.retries {
                    self.health = Health::Unhealthy;
                }
                reason
            }
        };
        let (last, at) = self.told;
        let is_quiet = at.is_some_and(|at| age.saturating_sub(at) < QUIET);
        if self.health == last || self.health == Health::Starting || is_quiet {
            return None;
        }
        self.told = (self.health, Some(age));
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

/// Asks a container as long as it runs; `env` answers the task's variables.
pub async fn watch(
    handle: &Handle,
    care: &Care,
    env: impl FnOnce() -> BTreeMap<String, String>,
    mut tell: impl FnMut(Notice),
) {
    let Some(rules) = care.healthcheck.as_ref().and_then(Rules::of) else { return pending().await };
    let request = ExecRequest {
        argv: rules.command.clone(),
        terminal: None,
        env: env(),
        working_directory: PathBuf::from("/"),
        user: None,
    };
    // A container that is found again has begun long ago; its first answer is as good as any.
    let begun = Instant::now();
    let mut judge = Judge::new();
    loop {
        sleep(judge.pause(&rules, begun.elapsed())).await;
        let answer = ask(handle, &request, rules.limit).await;
        if let Some(message) = judge.take(&rules, begun.elapsed(), answer) {
            tell(Notice { message, image: care.image.clone() });
        }
    }
}

/// Runs the command once; in a clause why it did not answer that all is well.
async fn ask(handle: &Handle, request: &ExecRequest, limit: Duration) -> Result<(), String> {
    let session = handle.exec(request.clone()).await.map_err(|error| error_chain(&error))?;
    let ExecSession { stdin, stdout, stderr, control } = session;
    drop(stdin);
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let ended = {
        let mut reading = std::pin::pin!(async { tokio::join!(keep(stdout, &mut out), keep(stderr, &mut err)) });
        let waiting = async {
            let mut is_read = false;
            let ended = loop {
                tokio::select! {
                    ended = control.wait() => break ended,
                    _ = &mut reading, if !is_read => is_read = true,
                }
            };
            if !is_read {
                drop(timeout(LATE_OUTPUT, &mut reading).await);
            }
            ended
        };
        timeout(limit, waiting).await
    };
    let text = String::from_utf8_lossy(if out.is_empty() { &err } else { &out }).trim().replace(['\n', '\r'], " ");
    match ended {
        Ok(ended) if ended.exit_code == 0 => Ok(()),
        Ok(ended) if text.is_empty() => Err(format!("exit code {}", ended.exit_code)),
        Ok(ended) => Err(format!("exit code {}: {text}", ended.exit_code)),
        Err(_) => {
            // All that the command has started hears this; what is left of the session dies when it is dropped.
            drop(control.signal(SIGTERM));
            drop(timeout(LATE_OUTPUT, control.wait()).await);
            Err(format!("no answer within {limit:?}"))
        }
    }
}

/// Reads to the end and keeps the beginning.
async fn keep(mut from: Output, kept: &mut Vec<u8>) {
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..count.min(MOST_OUTPUT - kept.len())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn rules(test: &[&str], start_period: i64) -> Option<Rules> {
        let test = test.iter().map(|word| (*word).to_owned()).collect();
        Rules::of(&Healthcheck { test, interval: SECOND, start_period, retries: 2, ..Healthcheck::default() })
    }

    #[test]
    fn an_image_says_how_it_is_asked_and_docker_what_it_leaves_out() {
        let rules = |test: &[&str]| rules(test, 0).map(|rules| rules.command.join(" "));
        assert_eq!(rules(&["CMD", "curl", "-f"]).as_deref(), Some("curl -f"));
        assert_eq!(rules(&["CMD-SHELL", "a || b"]).as_deref(), Some("/bin/sh -c a || b"));
        assert_eq!((rules(&["NONE"]), rules(&[]), rules(&["CMD"])), (None, None, None));
        let usual = Rules::of(&Healthcheck { test: vec!["CMD".into(), "x".into()], ..Healthcheck::default() }).unwrap();
        assert_eq!((usual.pause, usual.limit, usual.retries), (USUAL_PAUSE, USUAL_PAUSE, 3));
        let hasty = Healthcheck { test: vec!["CMD".into(), "x".into()], interval: 1, ..Healthcheck::default() };
        assert_eq!(Rules::of(&hasty).unwrap().pause, SHORTEST);
    }

    #[test]
    fn failures_in_a_row_are_told_once_and_recovery_after_them() {
        let rules = rules(&["CMD", "x"], 10 * SECOND).unwrap();
        let mut judge = Judge::new();
        let mut take = |age, well: bool| {
            judge.take(&rules, Duration::from_secs(age), if well { Ok(()) } else { Err("exit code 1".to_owned()) })
        };
        // It begins, and then one failure is none yet.
        assert_eq!([take(1, false), take(5, false), take(9, false), take(11, false)], [None, None, None, None]);
        let told = take(12, false).unwrap();
        assert!(told.ends_with("failed 2 times in a row: exit code 1"), "{told}");
        assert_eq!([take(13, false), take(14, true), take(15, false), take(16, false)], [None, None, None, None]);
        // It changed twice within the quiet time; what holds afterwards is what was told.
        assert_eq!(take(400, false), None);
        assert_eq!(take(401, true).as_deref(), Some("Container is healthy again"));
        assert_eq!(take(402, true), None);
    }

    #[test]
    fn a_container_that_begins_is_asked_more_often() {
        let rules = rules(&["CMD", "x"], 60 * SECOND).unwrap();
        let mut judge = Judge::new();
        assert_eq!(judge.pause(&rules, Duration::ZERO), FIRST_PAUSE);
        assert_eq!(judge.pause(&rules, Duration::from_secs(61)), rules.pause);
        assert_eq!(judge.take(&rules, Duration::from_secs(5), Ok(())), None);
        assert_eq!(judge.pause(&rules, Duration::from_secs(6)), rules.pause);
    }
}
