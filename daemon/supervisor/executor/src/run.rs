//! The life of an executor: prepare, start, then one loop over signals, requests and output until the task and all its
//! processes are gone; then the totals, the exit file, and word to whoever is connected.
//!
//! Nothing here waits for the daemon: it may be gone for hours. A stop keeps its deadline without it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nomadd_executor::cgroup::{self, Found};
use nomadd_executor::dynamic_user::{self, Reserved};
use nomadd_executor::logs::{Loss, Writer};
use nomadd_executor::process::{kill, own_children, start_ticks};
use nomadd_executor::record::Record;
use nomadd_executor::report::{Exited, Failed, PIDS_EXHAUSTED, STUCK_PROCESSES, Stage, Started, loss_record};
use nomadd_executor::spec::{CgroupCreator, TaskSpec};
use nomadd_executor::{EXIT_FILE, STATE_FILE, program, sys};

use crate::control::{Connection, Request, StateDirectory};
use crate::journal::Journal;
use crate::output::{Flow, Output, PIPE_BYTES};
use crate::{launch, streams, unit};

/// The kernel takes the executor late when memory runs out: it holds the truth about a task that is likely the cause.
const OOM_SCORE: i32 = -900;
/// How long killed processes may take to vanish before it is said that they do not, and how often after that.
const KILL_WAIT: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How often a log without room is tried, to say in it what it lacks.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
/// How long nothing more is told of lost output after the first word of it.
const FIRST_LOSS_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// One read of a pipe, in bytes.
const BUFFER_BYTES: usize = 64 << 10;
/// How many reads bring everything that the task itself has left in a pipe; who goes on writing may never stop.
const MAX_DRAIN_READS: usize = PIPE_BYTES as usize / BUFFER_BYTES + 1;

struct Executor {
    spec: TaskSpec,
    state: StateDirectory,
    signals: std::fs::File,
    connections: Vec<Connection>,
    outputs: Vec<Output>,
    /// Which cgroups are this run's.
    made: cgroup::Identity,
    /// The other side of what the task reads.
    input: Option<OwnedFd>,
    journal: Option<Journal>,
    started: Started,
    /// When a stop turns into a kill.
    kill_at: Option<Instant>,
    /// Whether one has.
    timed_out: bool,
    /// Whether it was the host that told the task to end, and not the daemon.
    interrupted: bool,
    /// How many of its processes the kernel had killed for memory when it was told to end: it did not end of those.
    oom_kills_before_stop: u64,
    /// The task's own end, once it was reaped, and when.
    ended: Option<(sys::Reaped, Instant)>,
    /// Output of streams that have ended which no log file has.
    lost: Loss,
    /// Where the kernel says that the task has too many processes, until that was told.
    pids_events: Option<std::fs::File>,
    /// What of it was told, when that was, and how long nothing more is told.
    reported_loss: Option<(Loss, Instant, Duration)>,
    /// The user id that is its own.
    user: Option<Reserved>,
}

/// Runs the task to its end.
pub fn run(spec: TaskSpec, control: UnixStream) -> ExitCode {
    sys::set_session();
    sys::set_umask(0o022);
    drop(program::set_oom_score(OOM_SCORE));
    sys::become_subreaper();
    let executor = match Executor::start(spec, &control) {
        Ok(executor) => executor,
        Err(failed) => {
            drop(failed.to_record().send(&control));
            return ExitCode::from(1);
        }
    };
    executor.run_to_end()
}

impl Executor {
    fn start(mut spec: TaskSpec, control: &UnixStream) -> Result<Self, Failed> {
        let existing = if spec.cgroup_creator == CgroupCreator::Daemon { spec.cgroups.len() } else { 0 };
        unit::resolve(&mut spec)?;
        let signals = sys::signal_descriptor().map_err(|error| Failed::system(Stage::Fork, &error, "signalfd"))?;
        let lost = |error| Failed::system(Stage::State, &error, "control connection");
        let mut connection = control.try_clone().and_then(Connection::new).map_err(lost)?;
        // The daemon may be gone since it sent the specification, and the directory another run's by now.
        connection.receive().map_err(lost)?;
        let state = StateDirectory::open(&spec.state_directory)
            .map_err(|error| Failed::path(Stage::State, &error, &spec.state_directory))?;
        // Whoever adopts after this daemon's death finds either the socket made above, or no start after this line.
        if let Err(error) = connection.receive() {
            state.close();
            return Err(lost(error));
        }
        let user = reserve_user(&spec)?;
        let streams::Opened { outputs, own, held_open } = streams::open(&mut spec)?;
        // Those of the unit were put in front.
        let made = cgroup::make(&spec.cgroups[..spec.cgroups.len() - existing]);
        let pid = match made.and_then(|()| launch::start(&spec, own)) {
            Ok(pid) => pid,
            Err(failed) => {
                cgroup::remove(&spec.cgroups);
                state.close();
                return Err(failed);
            }
        };
        let made = cgroup::Identity::of(&spec.cgroups);
        let executor_pid = std::process::id() as i32;
        let started = Started {
            pid,
            start_ticks: start_ticks(pid).unwrap_or(0),
            started_at: now(),
            executor_pid,
            executor_ticks: start_ticks(executor_pid).unwrap_or(0),
            boot_id: spec.boot_id.clone(),
            cgroups: spec.cgroups.clone(),
        };
        let record = started.to_record();
        let journal = spec.journal.as_ref().filter(|_| spec.logs.is_some()).and_then(Journal::open);
        let mut executor = Self {
            spec,
            state,
            signals,
            connections: vec![connection],
            outputs,
            input: held_open,
            made,
            journal,
            kill_at: None,
            timed_out: false,
            interrupted: false,
            oom_kills_before_stop: 0,
            ended: None,
            lost: Loss::default(),
            pids_events: cgroup::pids_events(&started.cgroups),
            reported_loss: None,
            started,
            user,
        };
        if let Err(error) = executor.state.write(STATE_FILE, &record) {
            // Without this file nobody could find the task again: better no task than a lost one.
            executor.kill();
            cgroup::remove(&executor.spec.cgroups);
            executor.state.close();
            return Err(Failed::path(Stage::State, &error, executor.spec.state_directory.join(STATE_FILE)));
        }
        executor.broadcast(&record);
        Ok(executor)
    }

    fn run_to_end(mut self) -> ExitCode {
        let mut buffer = vec![0; BUFFER_BYTES];
        let (mut poll_interval, mut wait_limit) = (Duration::from_millis(1), KILL_WAIT);
        loop {
            let timeout = match (&self.ended, self.kill_at) {
                // What is left is being killed: look again soon, ever less often.
                (Some(_), _) => Some(poll_interval),
                (None, Some(at)) => Some(at.saturating_duration_since(Instant::now())),
                (None, None) => None,
            };
            self.wait_and_serve(timeout, &mut buffer);
            // First, so that a task that has obeyed does not count as killed when this process was late itself.
            let children = self.reap();
            if self.kill_at.is_some_and(|at| at <= Instant::now()) {
                self.kill_at = None;
                self.timed_out = self.ended.is_none();
                self.kill();
            }
            if let Some((_, since)) = &self.ended {
                let since = *since;
                let left = self.kill_rest(children);
                let all_gone = left == Found::None;
                let mut reads = 0..MAX_DRAIN_READS;
                while all_gone && reads.next().is_some() && self.pump_all(&mut buffer) == Flow::More {}
                if all_gone && self.outputs.is_empty() {
                    return self.finish(None);
                }
                // A process that left both the cgroup and our family may hold a pipe open; it is not waited for.
                if all_gone && since.elapsed() > Duration::from_secs(2) {
                    return self.finish(None);
                }
                if left == Found::Others && since.elapsed() > KILL_WAIT {
                    let left = "the task left processes of another user, which the agent is not permitted to kill";
                    return self.finish(Some(left.to_owned()));
                }
                // What hangs in the kernel goes on writing when its disk answers: no other run of the task may begin before.
                if since.elapsed() > wait_limit {
                    self.broadcast(&Record::new(STUCK_PROCESSES));
                    wait_limit = since.elapsed() + WARNING_INTERVAL;
                }
                poll_interval = (poll_interval * 2).min(if wait_limit == KILL_WAIT {
                    Duration::from_millis(50)
                } else {
                    Duration::from_secs(1)
                });
            }
        }
    }

    /// Waits for anything to happen and does it.
    fn wait_and_serve(&mut self, timeout: Option<Duration>, buffer: &mut [u8]) {
        // A task may say nothing more for years.
        let is_unmarked = self.outputs.iter_mut().any(|output| output.unmarked().is_some());
        let mut descriptors: Vec<BorrowedFd<'_>> = vec![self.signals.as_fd(), self.state.as_fd()];
        descriptors.extend(self.outputs.iter().map(AsFd::as_fd));
        descriptors.extend(self.connections.iter().map(AsFd::as_fd));
        let blocked = self.journal.as_ref().and_then(Journal::blocked);
        let wait_limit = blocked.map(|(_, wait_limit)| wait_limit);
        let timeout = [timeout, wait_limit, is_unmarked.then_some(MARK_INTERVAL)].into_iter().flatten().min();
        let pids_events = self.pids_events.as_ref().map(AsFd::as_fd);
        let Ok(ready) = sys::poll(&descriptors, pids_events, blocked.map(|(socket, _)| socket), timeout) else {
            return;
        };
        let (outputs, connections) = (self.outputs.len(), self.connections.len());
        // Also when nothing is ready: what has waited too long is given up.
        if blocked.is_some()
            && let Some(journal) = &mut self.journal
        {
            journal.send();
        }
        if ready[0] {
            while let Some(signal) = sys::next_signal(&mut self.signals) {
                if signal == libc::SIGTERM {
                    // The host shuts down, or someone stops executors by hand.
                    self.interrupted |= self.ended.is_none() && self.kill_at.is_none();
                    let timeout = Duration::from_millis(self.spec.kill_timeout_ms);
                    self.stop(self.spec.kill_signal, timeout);
                }
            }
        }
        if ready[2..2 + outputs].contains(&true) {
            self.pump_all(buffer);
        } else if is_unmarked {
            self.outputs.iter_mut().filter_map(Output::unmarked).for_each(Writer::mark);
        }
        for place in (0..connections).rev().filter(|place| ready[2 + outputs + place]) {
            match self.connections[place].receive() {
                Ok(records) => {
                    for record in records {
                        let answer = self.answer(&record);
                        drop(self.connections[place].send(&answer));
                    }
                }
                Err(_) => drop(self.connections.remove(place)),
            }
        }
        if ready.get(2 + outputs + connections) == Some(&true)
            && let Some(refused) = self.pids_events.as_ref().map(cgroup::has_hit_limit)
            && !matches!(refused, Ok(false))
        {
            // That of a cgroup that has gone would be news for ever.
            self.pids_events = None;
            if refused.is_ok() {
                self.broadcast(&Record::new(PIDS_EXHAUSTED));
            }
        }
        if ready[1] {
            self.state.accept(&mut self.connections, &self.started.to_record());
        }
    }

    fn answer(&mut self, record: &Record) -> Record {
        let error = |text: String| {
            let mut answer = Record::new("error");
            answer.push("id", record.text("id").unwrap_or_default());
            answer.push("message", text);
            answer
        };
        let (id, request) = match Request::from_record(record) {
            Ok(request) => request,
            Err(reason) => return error(reason.to_string()),
        };
        if self.ended.is_some() {
            let mut answer = error("the task has ended".to_owned());
            answer.push("ended", true);
            return answer;
        }
        match request {
            Request::Signal(signal) => {
                if let Err(reason) = kill(self.started.pid, signal) {
                    return error(reason.to_string());
                }
            }
            Request::Stop { signal, timeout_ms } => self.stop(signal, Duration::from_millis(timeout_ms)),
            Request::Kill => self.kill(),
        }
        let mut answer = Record::new("ok");
        answer.push("id", id);
        answer
    }

    /// Asks the task to end; a second stop may only shorten the wait.
    fn stop(&mut self, signal: i32, timeout: Duration) {
        self.oom_kills_before_stop = cgroup::totals(&self.spec.cgroups).oom_kills;
        if timeout.is_zero() {
            return self.kill();
        }
        // Once: to some, as redis, a second SIGINT means to end without saving anything.
        if self.kill_at.is_none() {
            drop(kill(self.started.pid, signal));
        }
        let at = Instant::now() + timeout.min(Duration::from_secs(365 * 86_400));
        self.kill_at = Some(self.kill_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Kills the task and everything in its cgroups and its process group.
    fn kill(&self) {
        if self.ended.is_none() {
            drop(kill(self.started.pid, libc::SIGKILL));
        }
        drop(kill(-self.started.pid, libc::SIGKILL));
        cgroup::kill(&self.spec.cgroups);
    }

    fn reap(&mut self) -> Found {
        loop {
            match sys::reap() {
                sys::Children::None => return Found::None,
                sys::Children::Running => return Found::Some,
                sys::Children::Ended(child) if child.pid == self.started.pid => {
                    self.ended = Some((child, Instant::now()));
                    self.input = None;
                    drop(kill(-self.started.pid, libc::SIGKILL));
                }
                sys::Children::Ended(_) => {}
            }
        }
    }

    /// After the task's own end: kills what it left in its cgroups and among our children.
    fn kill_rest(&mut self, children: Found) -> Found {
        // Another run of the task may have made its own in their place, after it had killed this one.
        self.made.retain(&mut self.spec.cgroups);
        let found = cgroup::kill(&self.spec.cgroups);
        if children == Found::None {
            return found;
        }
        let ended = match cgroup::kill_all(own_children()) {
            // Who is not in the list any more is about to be reaped.
            Found::None => Found::Some,
            ended => ended,
        };
        found.max(ended)
    }

    /// Writes what the task wrote; ended streams are dropped.
    fn pump_all(&mut self, buffer: &mut [u8]) -> Flow {
        let mut flow = Flow::Drained;
        let mut lost = Loss::default();
        let journal = &mut self.journal;
        self.outputs.retain_mut(|output| match output.pump(buffer, journal.as_mut()) {
            Flow::Ended => {
                lost += output.lost();
                false
            }
            Flow::More => {
                flow = Flow::More;
                true
            }
            Flow::Drained => true,
        });
        self.lost += lost;
        self.report_loss();
        flow
    }

    /// All output that no log file has.
    fn lost(&self) -> Loss {
        let mut lost = self.lost;
        self.outputs.iter().for_each(|output| lost += output.lost());
        lost
    }

    /// Tells the daemon at once when output is lost for the first time, then ever less often while that goes on.
    fn report_loss(&mut self) {
        let lost = self.lost();
        let interval = match &self.reported_loss {
            _ if lost == Loss::default() => return,
            None => FIRST_LOSS_REPORT_INTERVAL,
            Some((reported_loss, at, interval)) if *reported_loss != lost && at.elapsed() >= *interval => *interval * 2,
            Some(_) => return,
        };
        self.reported_loss = Some((lost, Instant::now(), interval));
        self.broadcast(&loss_record(lost));
    }

    fn finish(mut self, error: Option<String>) -> ExitCode {
        let totals = cgroup::totals(&self.spec.cgroups);
        self.made.remove(&self.spec.cgroups);
        let lost = self.lost();
        let Some((task, _)) = self.ended.take() else { return ExitCode::FAILURE };
        // Many programs end with 0 when they are told to: a batch would count as done, and nobody would do the rest.
        let is_cut_off = self.interrupted && (task.exit_code, task.signal) == (0, 0);
        let exited = Exited {
            exit_code: task.exit_code,
            signal: if is_cut_off { libc::SIGTERM } else { task.signal },
            oom_kills: totals.oom_kills.saturating_sub(self.oom_kills_before_stop),
            finished_at: now(),
            memory_peak: if totals.memory_peak > 0 { totals.memory_peak } else { task.peak },
            cpu_ns: totals.cpu.unwrap_or(task.cpu).as_nanos() as u64,
            log_bytes_lost: lost.bytes,
            log_lines_lost: lost.lines,
            timed_out: self.timed_out,
            error,
        };
        let record = exited.to_record();
        // First the file, then the word: whoever finds no socket finds the file.
        let written = self.state.write(EXIT_FILE, &record);
        // Before anyone hears of the end: a restart gets the same user, and its own socket in the place of this one.
        self.user = None;
        self.state.close();
        self.broadcast(&record);
        if let Some(journal) = &mut self.journal {
            journal.finish();
        }
        if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn broadcast(&mut self, record: &Record) {
        self.connections.retain_mut(|connection| connection.send(record).is_ok());
    }
}

/// Reserves the task's user id if that was made for it alone.
fn reserve_user(spec: &TaskSpec) -> Result<Option<Reserved>, Failed> {
    let user = spec.container.as_ref().map(|container| &container.user).filter(|user| user.is_own);
    let Some(uid) = user.map(|user| user.uid) else { return Ok(None) };
    dynamic_user::reserve(uid).map(Some).map_err(|error| {
        let busy = error.kind() == io::ErrorKind::ResourceBusy;
        let errno = if busy { libc::EBUSY } else { error.raw_os_error().unwrap_or(0) };
        Failed { stage: Stage::User, errno, what: format!("uid {uid}") }
    })
}

fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX))
}
