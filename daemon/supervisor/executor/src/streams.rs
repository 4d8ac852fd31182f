//! A task's standard streams: pipes whose output is logged, or a terminal. What the task reads has no end where it asked for
//! that, because the executor keeps the other side open while the task runs.

use std::io::{self, PipeReader};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use nomadd_executor::container::{CONSOLE, Device, Streams};
use nomadd_executor::logs::{Rotation, Stream, Writer};
use nomadd_executor::report::{Failed, Stage};
use nomadd_executor::spec::{LogFiles, TaskSpec};
use nomadd_executor::sys;

use crate::output::{Output, PIPE_BYTES};

/// Both sides of the streams.
pub struct Opened {
    /// What the task writes.
    pub outputs: Vec<Output>,
    /// What becomes the task's descriptors 0, 1 and 2; `None` is `/dev/null`.
    pub own: [Option<OwnedFd>; 3],
    /// What is to be kept open as long as the task runs.
    pub held_open: Option<OwnedFd>,
}

/// Opens them; a terminal becomes a device of the container.
pub fn open(spec: &mut TaskSpec) -> Result<Opened, Failed> {
    let pipe = |error: io::Error| Failed::system(Stage::Log, &error, "pipe");
    let kind = spec.container.as_ref().map(|container| container.streams).unwrap_or_default();
    if kind == Streams::Terminal {
        return terminal(spec);
    }
    let mut opened = Opened { outputs: Vec::new(), own: [None, None, None], held_open: None };
    if kind == Streams::Open {
        let (reader, writer) = io::pipe().map_err(pipe)?;
        opened.own[0] = Some(reader.into());
        opened.held_open = Some(writer.into());
    }
    for (place, stream) in [(1, Stream::Stdout), (2, Stream::Stderr)] {
        let Some(log) = log(spec.logs.as_ref(), stream)? else { continue };
        let (reader, writer): (PipeReader, _) = io::pipe().map_err(pipe)?;
        sys::set_nonblocking(&reader).map_err(pipe)?;
        sys::grow_pipe(&reader, PIPE_BYTES);
        opened.outputs.push(Output::new(reader, stream, Some(log)));
        opened.own[place] = Some(writer.into());
    }
    Ok(opened)
}

/// Both outputs of a terminal are one stream. It is read also where nothing is logged: else its writers would wait.
fn terminal(spec: &mut TaskSpec) -> Result<Opened, Failed> {
    let failed = |error: io::Error| Failed::system(Stage::Container, &error, "open a terminal");
    let (stream, log) = (Stream::Stdout, log(spec.logs.as_ref(), Stream::Stdout)?);
    // Whoever asks for the other stream finds it empty.
    self::log(spec.logs.as_ref(), Stream::Stderr)?;
    let sys::Terminal { master, slave, path } = sys::open_terminal().map_err(failed)?;
    if let Some(container) = &mut spec.container {
        std::os::unix::fs::chown(&path, Some(container.user.uid), None).map_err(failed)?;
        container.devices.push(Device { host: path, target: PathBuf::from(CONSOLE) });
    }
    let end = || slave.try_clone().map(Some).map_err(failed);
    let own = [end()?, end()?, end()?];
    Ok(Opened { outputs: vec![Output::new(master, stream, log)], own, held_open: Some(slave) })
}

fn log(files: Option<&LogFiles>, stream: Stream) -> Result<Option<Writer>, Failed> {
    let Some(LogFiles { directory, task, max_files, max_file_size }) = files else { return Ok(None) };
    let rotation = Rotation { max_files: *max_files, max_file_size: *max_file_size };
    let opened = Writer::open(directory, task, stream, rotation);
    opened.map(Some).map_err(|error| Failed::path(Stage::Log, &error, directory))
}
