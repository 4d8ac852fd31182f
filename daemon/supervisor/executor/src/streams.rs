//! A task's standard streams: logged pipes or a terminal. If the task requests an open standard input, the executor
//! (this process, which monitors the task) holds the write end while the task runs.

use std::io::{self, PipeReader};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use nomadd_executor::container::{CONSOLE, Device, StdioMode};
use nomadd_executor::logs::{OutputStream, Rotation, Writer};
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::{LogFiles, TaskSpec};
use nomadd_executor::sys;

use crate::output::{Output, PIPE_BYTES};

/// Both ends of the streams.
pub struct StdioEnds {
    /// The executor's ends of the output streams.
    pub outputs: Vec<Output>,
    /// The task's descriptors 0, 1 and 2. `None` means `/dev/null`.
    pub task_ends: [Option<OwnedFd>; 3],
    /// A descriptor to keep open while the task runs.
    pub held_open: Option<OwnedFd>,
}

/// Opens the streams. A terminal is added to the container's devices.
pub fn open(spec: &mut TaskSpec) -> Result<StdioEnds, StartFailure> {
    let pipe_error = |error: io::Error| StartFailure::from_io(StartStage::Log, &error, "pipe");
    let kind = spec.container.as_ref().map(|container| container.streams).unwrap_or_default();
    if kind == StdioMode::Terminal {
        return open_terminal(spec);
    }
    let mut ends = StdioEnds { outputs: Vec::new(), task_ends: [None, None, None], held_open: None };
    if kind == StdioMode::StdinOpen {
        let (reader, writer) = io::pipe().map_err(pipe_error)?;
        ends.task_ends[0] = Some(reader.into());
        ends.held_open = Some(writer.into());
    }
    for (fd, stream) in [(1, OutputStream::Stdout), (2, OutputStream::Stderr)] {
        let Some(log) = open_log_writer(spec.logs.as_ref(), stream)? else { continue };
        let (reader, writer): (PipeReader, _) = io::pipe().map_err(pipe_error)?;
        sys::set_nonblocking(&reader).map_err(pipe_error)?;
        sys::grow_pipe(&reader, PIPE_BYTES);
        ends.outputs.push(Output::new(reader, stream, Some(log)));
        ends.task_ends[fd] = Some(writer.into());
    }
    Ok(ends)
}

/// Opens a terminal, which merges stdout and stderr. It is read even without logging, so that writers do not block.
fn open_terminal(spec: &mut TaskSpec) -> Result<StdioEnds, StartFailure> {
    let terminal_error = |error: io::Error| StartFailure::from_io(StartStage::Container, &error, "open a terminal");
    let (stream, log) = (OutputStream::Stdout, open_log_writer(spec.logs.as_ref(), OutputStream::Stdout)?);
    // Create an empty stderr log for readers.
    open_log_writer(spec.logs.as_ref(), OutputStream::Stderr)?;
    let sys::Terminal { master, slave, path } = sys::open_terminal().map_err(terminal_error)?;
    if let Some(container) = &mut spec.container {
        std::os::unix::fs::chown(&path, Some(container.user.uid), None).map_err(terminal_error)?;
        container.devices.push(Device { host_path: path, target: PathBuf::from(CONSOLE) });
    }
    let clone_slave = || slave.try_clone().map(Some).map_err(terminal_error);
    let task_ends = [clone_slave()?, clone_slave()?, clone_slave()?];
    Ok(StdioEnds { outputs: vec![Output::new(master, stream, log)], task_ends, held_open: Some(slave) })
}

fn open_log_writer(files: Option<&LogFiles>, stream: OutputStream) -> Result<Option<Writer>, StartFailure> {
    let Some(LogFiles { directory, task, max_files, max_file_size }) = files else { return Ok(None) };
    let rotation = Rotation { max_files: *max_files, max_file_size: *max_file_size };
    let writer = Writer::open(directory, task, stream, rotation);
    writer.map(Some).map_err(|error| StartFailure::from_io_at_path(StartStage::Log, &error, directory))
}
