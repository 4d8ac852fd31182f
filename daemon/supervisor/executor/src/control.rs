//! The control socket of the executor (the per-task monitor process): its connections from the agent and their
//! requests. `run.rs` acts on the requests. Each message is a `KeyValueRecord`, a list of `key value` lines.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use nomadd_executor::record::{KeyValueRecord, RecordError};
use nomadd_executor::sys;
use nomadd_executor::{EXIT_FILE, SOCKET_FILE, STATE_FILE};

/// The connection limit. At the limit, a new connection replaces an old one, which is probably stuck.
const MAX_CONNECTIONS: usize = 8;

/// A request from the agent. Its `id` is echoed in the `ok` or `error` response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlRequest {
    /// Send a signal to the task.
    Signal(i32),
    /// Send a signal, and kill the task if it still runs after `timeout_ms`.
    Stop { signal: i32, timeout_ms: u64 },
    /// Kill the task and all its processes.
    Kill,
}

impl ControlRequest {
    /// Reads a request and its id.
    pub fn from_record(record: &KeyValueRecord) -> Result<(u64, Self), RecordError> {
        let id = record.require("id")?;
        let request = match record.kind().as_str() {
            "signal" => Self::Signal(record.require("signal")?),
            "stop" => Self::Stop { signal: record.require("signal")?, timeout_ms: record.require("timeout_ms")? },
            "kill" => Self::Kill,
            other => return Err(RecordError::Invalid("kind", other.to_owned())),
        };
        Ok((id, request))
    }
}

/// A connection from the agent.
pub struct Connection {
    stream: UnixStream,
    buffer: Vec<u8>,
}

impl Connection {
    pub fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, buffer: Vec::new() })
    }

    /// Sends a record. An agent that does not read is disconnected; the state files hold the same information.
    pub fn send(&mut self, record: &KeyValueRecord) -> io::Result<()> {
        self.stream.write_all(&record.encode_frame())
    }

    /// Reads available data and returns the complete records. An error ends the connection.
    pub fn receive(&mut self) -> io::Result<Vec<KeyValueRecord>> {
        let mut chunk = [0; 4096];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.buffer.extend_from_slice(&chunk[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let mut records = Vec::new();
        while let Some(record) = KeyValueRecord::take_frame(&mut self.buffer)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
        {
            records.push(record);
        }
        Ok(records)
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// The state directory, with the socket, the state file (which describes the running task) and the exit file (its exit
/// status).
pub struct StateDirectory {
    directory: File,
    listener: UnixListener,
}

impl StateDirectory {
    /// Opens the directory, removes an earlier run's files and starts listening.
    pub fn open(path: &Path) -> io::Result<Self> {
        let directory = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?;
        for name in [EXIT_FILE, STATE_FILE, SOCKET_FILE] {
            match fs::remove_file(proc_fd_path(&directory, name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        // Allocate the exit file's blocks now, so that a full disk cannot lose the exit status.
        let reserved = open_temp_file(&directory, EXIT_FILE)?;
        reserved.write_all_at(&[b'\n'; 1024], 0)?;
        let listener = UnixListener::bind(proc_fd_path(&directory, SOCKET_FILE))?;
        listener.set_nonblocking(true)?;
        Ok(Self { directory, listener })
    }

    /// Writes a file atomically.
    pub fn write(&self, name: &str, record: &KeyValueRecord) -> io::Result<()> {
        let bytes = record.encode();
        let file = open_temp_file(&self.directory, name)?;
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)?;
        fs::rename(proc_fd_path(&self.directory, &format!("{name}.new")), proc_fd_path(&self.directory, name))
    }

    /// Accepts pending connections from processes of the same user.
    pub fn accept(&self, connections: &mut Vec<Connection>, greeting: &KeyValueRecord) {
        while let Ok((stream, _)) = self.listener.accept() {
            if sys::peer_uid(&stream).ok() != Some(sys::effective_uid()) {
                continue;
            }
            if let Ok(mut connection) = Connection::new(stream)
                && connection.send(greeting).is_ok()
            {
                if connections.len() >= MAX_CONNECTIONS {
                    connections.remove(0);
                }
                connections.push(connection);
            }
        }
    }

    /// Removes the socket, so that the agent reads the exit file instead.
    pub fn close(&self) {
        drop(fs::remove_file(proc_fd_path(&self.directory, SOCKET_FILE)));
    }
}

impl AsFd for StateDirectory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// Opens the temporary file for `name` without truncating it.
fn open_temp_file(directory: &File, name: &str) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(proc_fd_path(directory, &format!("{name}.new")))
}

/// Returns a short /proc path to a name in an open directory, because a socket address is limited to 107 bytes.
fn proc_fd_path(directory: &File, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", directory.as_raw_fd())
}
