//! The main loop of the executor, the monitor process of one task. It starts the task and handles signals, requests and
//! output until all the task's processes are gone. It then collects the resource usage, writes the exit status to a
//! file and notifies connected agents.
//!
//! Nothing here waits for the agent, which may be down for hours. A stop keeps its deadline without it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nomadd_executor::cgroup::{self, KillOutcome};
use nomadd_executor::dynamic_user::{self, Reservation};
use nomadd_executor::logs::{LogLoss, Writer};
use nomadd_executor::process::{child_pids, kill, start_ticks};
use nomadd_executor::record::KeyValueRecord;
use nomadd_executor::report::{
    ExitReport, PIDS_EXHAUSTED, STUCK_PROCESSES, StartFailure, StartReport, StartStage, log_loss_to_record,
};
use nomadd_executor::spec::{CgroupCreator, TaskSpec};
use nomadd_executor::{EXIT_FILE, STATE_FILE, program, sys};

use crate::control::{Connection, ControlRequest, StateDirectory};
use crate::journal::Journal;
use crate::output::{Output, PIPE_BYTES, ReadState};
use crate::{launch, streams, unit};

/// Protects the executor from the OOM killer, because it must report on the task that probably caused the shortage.
const OOM_SCORE: i32 = -900;
/// How long killed processes may take to exit before they are reported as stuck, and the interval of further reports.
const KILL_WAIT: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between attempts to write a loss marker (a log line that says how much output was lost) to a full disk.
const LOSS_MARKER_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between the first and second report of lost output.
const FIRST_LOSS_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The size of one pipe read, in bytes.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of reads that drain a full pipe. It is bounded because a leftover process may write forever.
const MAX_DRAIN_READS: usize = PIPE_BYTES as usize / BUFFER_BYTES + 1;

struct Executor {
    spec: TaskSpec,
    state_directory: StateDirectory,
    signals: std::fs::File,
    connections: Vec<Connection>,
    outputs: Vec<Output>,
    /// The inode numbers of this run's cgroups, which tell them apart from those that a later run creates at the same
    /// paths.
    cgroup_identity: cgroup::CgroupIdentity,
    /// Kept open while the task runs: the write end of its standard input, or the slave side of its terminal.
    stdin: Option<OwnedFd>,
    journal: Option<Journal>,
    start_report: StartReport,
    /// The deadline at which a stop escalates to SIGKILL.
    kill_at: Option<Instant>,
    /// Whether a stop has escalated.
    timed_out: bool,
    /// Whether the stop came from the host instead of the agent.
    stopped_by_host: bool,
    /// The OOM kill count when the stop started. Those kills did not terminate the task.
    oom_kills_before_stop: u64,
    /// The main process's exit status, and when it was reaped.
    main_exit: Option<(sys::ChildExit, Instant)>,
    /// The lost output of streams that have closed.
    closed_streams_loss: LogLoss,
    /// The `pids.events` file, polled until a hit limit has been reported.
    pids_events: Option<std::fs::File>,
    /// The last reported loss, the time of that report, and the delay until the next one.
    reported_loss: Option<(LogLoss, Instant, Duration)>,
    /// The reservation of the task's dynamic user ID, which no other task may use while this one runs.
    user_reservation: Option<Reservation>,
}

/// Runs the task until it exits.
pub fn run(spec: TaskSpec, control: UnixStream) -> ExitCode {
    sys::start_session();
    sys::set_umask(0o022);
    drop(program::set_oom_score(OOM_SCORE));
    sys::become_subreaper();
    let executor = match Executor::start(spec, &control) {
        Ok(executor) => executor,
        Err(failure) => {
            drop(failure.to_record().send(&control));
            return ExitCode::from(1);
        }
    };
    executor.run_until_exit()
}

impl Executor {
    fn start(mut spec: TaskSpec, control: &UnixStream) -> Result<Self, StartFailure> {
        let precreated_count = if spec.cgroup_creator == CgroupCreator::Agent { spec.cgroups.len() } else { 0 };
        unit::resolve_cgroups(&mut spec)?;
        let signals =
            sys::open_signalfd().map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "signalfd"))?;
        let connection_error = |error| StartFailure::from_io(StartStage::State, &error, "control connection");
        let mut connection = control.try_clone().and_then(Connection::new).map_err(connection_error)?;
        // The agent may have died since sending the specification, and another run may own the directory by now.
        connection.receive().map_err(connection_error)?;
        let state_directory = StateDirectory::open(&spec.state_directory)
            .map_err(|error| StartFailure::from_io_at_path(StartStage::State, &error, &spec.state_directory))?;
        // Checking again after the socket exists ensures that the next agent either finds the socket or no task starts.
        if let Err(error) = connection.receive() {
            state_directory.close();
            return Err(connection_error(error));
        }
        let user_reservation = reserve_user(&spec)?;
        let streams::StdioEnds { outputs, task_ends, held_open } = streams::open(&mut spec)?;
        // The systemd unit's cgroups were inserted at the front.
        let create_result = cgroup::create(&spec.cgroups[..spec.cgroups.len() - precreated_count]);
        let pid = match create_result.and_then(|()| launch::start(&spec, task_ends)) {
            Ok(pid) => pid,
            Err(failure) => {
                cgroup::remove(&spec.cgroups);
                state_directory.close();
                return Err(failure);
            }
        };
        let cgroup_identity = cgroup::CgroupIdentity::capture(&spec.cgroups);
        let executor_pid = std::process::id() as i32;
        let start_report = StartReport {
            pid,
            start_ticks: start_ticks(pid).unwrap_or(0),
            started_at: unix_time_nanos(),
            executor_pid,
            executor_start_ticks: start_ticks(executor_pid).unwrap_or(0),
            boot_id: spec.boot_id.clone(),
            cgroups: spec.cgroups.clone(),
        };
        let record = start_report.to_record();
        let journal = spec.journal.as_ref().filter(|_| spec.logs.is_some()).and_then(Journal::try_connect);
        let mut executor = Self {
            spec,
            state_directory,
            signals,
            connections: vec![connection],
            outputs,
            stdin: held_open,
            cgroup_identity,
            journal,
            kill_at: None,
            timed_out: false,
            stopped_by_host: false,
            oom_kills_before_stop: 0,
            main_exit: None,
            closed_streams_loss: LogLoss::default(),
            pids_events: cgroup::pids_events(&start_report.cgroups),
            reported_loss: None,
            start_report,
            user_reservation,
        };
        if let Err(error) = executor.state_directory.write(STATE_FILE, &record) {
            // Without the state file no agent could reattach to the task, so kill it instead of losing track of it.
            executor.kill();
            cgroup::remove(&executor.spec.cgroups);
            executor.state_directory.close();
            return Err(StartFailure::from_io_at_path(
                StartStage::State,
                &error,
                executor.spec.state_directory.join(STATE_FILE),
            ));
        }
        executor.broadcast(&record);
        Ok(executor)
    }

    fn run_until_exit(mut self) -> ExitCode {
        let mut buffer = vec![0; BUFFER_BYTES];
        let (mut poll_interval, mut next_warning_after) = (Duration::from_millis(1), KILL_WAIT);
        loop {
            let timeout = match (&self.main_exit, self.kill_at) {
                // Leftover processes are being killed. Poll at increasing intervals.
                (Some(_), _) => Some(poll_interval),
                (None, Some(deadline)) => Some(deadline.saturating_duration_since(Instant::now())),
                (None, None) => None,
            };
            self.wait_and_handle_events(timeout, &mut buffer);
            // Reap first, so that a task that exited in time does not count as killed when the executor itself was
            // delayed.
            let remaining_children = self.reap();
            if self.kill_at.is_some_and(|deadline| deadline <= Instant::now()) {
                self.kill_at = None;
                self.timed_out = self.main_exit.is_none();
                self.kill();
            }
            if let Some((_, exited_at)) = &self.main_exit {
                let exited_at = *exited_at;
                let leftovers = self.kill_leftovers(remaining_children);
                let all_exited = leftovers == KillOutcome::NoProcesses;
                let mut reads = 0..MAX_DRAIN_READS;
                while all_exited && reads.next().is_some() && self.pump_all(&mut buffer) == ReadState::Readable {}
                if all_exited && self.outputs.is_empty() {
                    return self.finish(None);
                }
                // Do not wait for a pipe held open by a process that escaped both the cgroup and the process tree.
                if all_exited && exited_at.elapsed() > Duration::from_secs(2) {
                    return self.finish(None);
                }
                if leftovers == KillOutcome::PermissionDenied && exited_at.elapsed() > KILL_WAIT {
                    let message = "the task left processes of another user, which the agent is not permitted to kill";
                    return self.finish(Some(message.to_owned()));
                }
                // A process blocked in the kernel may resume writing when its disk responds, so the task must not
                // restart before it is gone.
                if exited_at.elapsed() > next_warning_after {
                    self.broadcast(&KeyValueRecord::new(STUCK_PROCESSES));
                    next_warning_after = exited_at.elapsed() + WARNING_INTERVAL;
                }
                poll_interval = (poll_interval * 2).min(if next_warning_after == KILL_WAIT {
                    Duration::from_millis(50)
                } else {
                    Duration::from_secs(1)
                });
            }
        }
    }

    /// Waits for the next events and handles them.
    fn wait_and_handle_events(&mut self, timeout: Option<Duration>, buffer: &mut [u8]) {
        // Retry the loss marker on a timer, because the task may never write again.
        let has_unmarked_loss = self.outputs.iter_mut().any(|output| output.log_with_unmarked_loss().is_some());
        let mut descriptors: Vec<BorrowedFd<'_>> = vec![self.signals.as_fd(), self.state_directory.as_fd()];
        descriptors.extend(self.outputs.iter().map(AsFd::as_fd));
        descriptors.extend(self.connections.iter().map(AsFd::as_fd));
        let journal_interest = self.journal.as_ref().and_then(Journal::poll_interest);
        let journal_timeout = journal_interest.map(|(_, journal_timeout)| journal_timeout);
        let timeout = [timeout, journal_timeout, has_unmarked_loss.then_some(LOSS_MARKER_RETRY_INTERVAL)]
            .into_iter()
            .flatten()
            .min();
        let pids_events = self.pids_events.as_ref().map(AsFd::as_fd);
        let Ok(ready) = sys::poll(&descriptors, pids_events, journal_interest.map(|(socket, _)| socket), timeout)
        else {
            return;
        };
        let (output_count, connection_count) = (self.outputs.len(), self.connections.len());
        // Also send when nothing is ready, to drop lines that have timed out.
        if journal_interest.is_some()
            && let Some(journal) = &mut self.journal
        {
            journal.send();
        }
        if ready[0] {
            while let Some(signal) = sys::next_signal(&mut self.signals) {
                if signal == libc::SIGTERM {
                    // The host is shutting down, or an operator is stopping executors manually.
                    self.stopped_by_host |= self.main_exit.is_none() && self.kill_at.is_none();
                    let timeout = Duration::from_millis(self.spec.kill_timeout_ms);
                    self.stop(self.spec.kill_signal, timeout);
                }
            }
        }
        if ready[2..2 + output_count].contains(&true) {
            self.pump_all(buffer);
        } else if has_unmarked_loss {
            self.outputs.iter_mut().filter_map(Output::log_with_unmarked_loss).for_each(Writer::write_loss_marker);
        }
        for index in (0..connection_count).rev().filter(|index| ready[2 + output_count + index]) {
            match self.connections[index].receive() {
                Ok(records) => {
                    for record in records {
                        let response = self.handle_request(&record);
                        drop(self.connections[index].send(&response));
                    }
                }
                Err(_) => drop(self.connections.remove(index)),
            }
        }
        if ready.get(2 + output_count + connection_count) == Some(&true)
            && let Some(limit_hit) = self.pids_events.as_ref().map(cgroup::has_hit_pids_limit)
            && !matches!(limit_hit, Ok(false))
        {
            // The file of a removed cgroup would poll as ready forever.
            self.pids_events = None;
            if limit_hit.is_ok() {
                self.broadcast(&KeyValueRecord::new(PIDS_EXHAUSTED));
            }
        }
        if ready[1] {
            self.state_directory.accept(&mut self.connections, &self.start_report.to_record());
        }
    }

    fn handle_request(&mut self, record: &KeyValueRecord) -> KeyValueRecord {
        let error_response = |text: String| {
            let mut response = KeyValueRecord::new("error");
            response.push("id", record.get_text("id").unwrap_or_default());
            response.push("message", text);
            response
        };
        let (id, request) = match ControlRequest::from_record(record) {
            Ok(request) => request,
            Err(reason) => return error_response(reason.to_string()),
        };
        if self.main_exit.is_some() {
            let mut response = error_response("the task has ended".to_owned());
            response.push("ended", true);
            return response;
        }
        match request {
            ControlRequest::Signal(signal) => {
                if let Err(reason) = kill(self.start_report.pid, signal) {
                    return error_response(reason.to_string());
                }
            }
            ControlRequest::Stop { signal, timeout_ms } => self.stop(signal, Duration::from_millis(timeout_ms)),
            ControlRequest::Kill => self.kill(),
        }
        let mut response = KeyValueRecord::new("ok");
        response.push("id", id);
        response
    }

    /// Starts a graceful stop. A second stop can only shorten the deadline.
    fn stop(&mut self, signal: i32, timeout: Duration) {
        self.oom_kills_before_stop = cgroup::read_totals(&self.spec.cgroups).oom_kills;
        if timeout.is_zero() {
            return self.kill();
        }
        // Signal only once: some programs, such as Redis, exit without saving on a second SIGINT.
        if self.kill_at.is_none() {
            drop(kill(self.start_report.pid, signal));
        }
        let deadline = Instant::now() + timeout.min(Duration::from_secs(365 * 86_400));
        self.kill_at = Some(self.kill_at.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    /// Kills the task and everything in its cgroups and its process group.
    fn kill(&self) {
        if self.main_exit.is_none() {
            drop(kill(self.start_report.pid, libc::SIGKILL));
        }
        drop(kill(-self.start_report.pid, libc::SIGKILL));
        cgroup::kill(&self.spec.cgroups);
    }

    fn reap(&mut self) -> KillOutcome {
        loop {
            match sys::reap() {
                sys::WaitOutcome::NoChildren => return KillOutcome::NoProcesses,
                sys::WaitOutcome::Running => return KillOutcome::Signalled,
                sys::WaitOutcome::Exited(child) if child.pid == self.start_report.pid => {
                    self.main_exit = Some((child, Instant::now()));
                    self.stdin = None;
                    drop(kill(-self.start_report.pid, libc::SIGKILL));
                }
                sys::WaitOutcome::Exited(_) => {}
            }
        }
    }

    /// Kills the processes left in the task's cgroups and among the executor's children after the main process has
    /// exited.
    fn kill_leftovers(&mut self, remaining_children: KillOutcome) -> KillOutcome {
        // A later run of the task may have killed this one and recreated the cgroups.
        self.cgroup_identity.retain(&mut self.spec.cgroups);
        let killed_in_cgroups = cgroup::kill(&self.spec.cgroups);
        if remaining_children == KillOutcome::NoProcesses {
            return killed_in_cgroups;
        }
        let killed_children = match cgroup::kill_all(child_pids()) {
            // A child that is no longer listed is about to be reaped.
            KillOutcome::NoProcesses => KillOutcome::Signalled,
            killed_children => killed_children,
        };
        killed_in_cgroups.max(killed_children)
    }

    /// Copies available output and drops the streams that have closed.
    fn pump_all(&mut self, buffer: &mut [u8]) -> ReadState {
        let mut read_state = ReadState::Drained;
        let mut lost = LogLoss::default();
        let journal = &mut self.journal;
        self.outputs.retain_mut(|output| match output.pump(buffer, journal.as_mut()) {
            ReadState::Closed => {
                lost += output.total_loss();
                false
            }
            ReadState::Readable => {
                read_state = ReadState::Readable;
                true
            }
            ReadState::Drained => true,
        });
        self.closed_streams_loss += lost;
        self.report_loss();
        read_state
    }

    /// Returns the total lost output.
    fn total_loss(&self) -> LogLoss {
        let mut lost = self.closed_streams_loss;
        self.outputs.iter().for_each(|output| lost += output.total_loss());
        lost
    }

    /// Reports lost output to the agent, immediately the first time and then at increasing intervals.
    fn report_loss(&mut self) {
        let lost = self.total_loss();
        let interval = match &self.reported_loss {
            _ if lost == LogLoss::default() => return,
            None => FIRST_LOSS_REPORT_INTERVAL,
            Some((reported_loss, reported_at, interval))
                if *reported_loss != lost && reported_at.elapsed() >= *interval =>
            {
                *interval * 2
            }
            Some(_) => return,
        };
        self.reported_loss = Some((lost, Instant::now(), interval));
        self.broadcast(&log_loss_to_record(lost));
    }

    fn finish(mut self, error: Option<String>) -> ExitCode {
        let totals = cgroup::read_totals(&self.spec.cgroups);
        self.cgroup_identity.remove(&self.spec.cgroups);
        let lost = self.total_loss();
        let Some((reaped, _)) = self.main_exit.take() else { return ExitCode::FAILURE };
        // Many programs exit with 0 when signalled. An interrupted batch task would then count as complete and never be
        // rerun.
        let was_interrupted = self.stopped_by_host && (reaped.exit_code, reaped.signal) == (0, 0);
        let exit_report = ExitReport {
            exit_code: reaped.exit_code,
            signal: if was_interrupted { libc::SIGTERM } else { reaped.signal },
            oom_kills: totals.oom_kills.saturating_sub(self.oom_kills_before_stop),
            finished_at: unix_time_nanos(),
            memory_peak: if totals.memory_peak > 0 { totals.memory_peak } else { reaped.peak_memory },
            cpu_ns: totals.cpu.unwrap_or(reaped.cpu_time).as_nanos() as u64,
            log_bytes_lost: lost.bytes,
            log_lines_lost: lost.lines,
            timed_out: self.timed_out,
            error,
        };
        let record = exit_report.to_record();
        // Write the exit file before removing the socket, so that the agent always finds one of them.
        let write_result = self.state_directory.write(EXIT_FILE, &record);
        // Release these before reporting the exit, so that a restart can take the same user and socket path.
        self.user_reservation = None;
        self.state_directory.close();
        self.broadcast(&record);
        if let Some(journal) = &mut self.journal {
            journal.finish();
        }
        if write_result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn broadcast(&mut self, record: &KeyValueRecord) {
        self.connections.retain_mut(|connection| connection.send(record).is_ok());
    }
}

/// Reserves the task's user ID if it is a dynamic user.
fn reserve_user(spec: &TaskSpec) -> Result<Option<Reservation>, StartFailure> {
    let user = spec.container.as_ref().map(|container| &container.user).filter(|user| user.is_dynamic);
    let Some(uid) = user.map(|user| user.uid) else { return Ok(None) };
    dynamic_user::reserve(uid).map(Some).map_err(|error| {
        let busy = error.kind() == io::ErrorKind::ResourceBusy;
        let errno = if busy { libc::EBUSY } else { error.raw_os_error().unwrap_or(0) };
        StartFailure { stage: StartStage::User, errno, context: format!("uid {uid}") }
    })
}

fn unix_time_nanos() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX))
}
