//! Container specifications for drivers, and the state file from which a restarted agent finds a running task's Linux
//! namespaces. The file holds one `KeyValueRecord`, a list of keys and values.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nomadd_executor::CONTAINER_FILE;
use nomadd_executor::record::KeyValueRecord;
use nomadd_executor::report::StartReport;
use nomadd_executor::spec::ExecTarget;

pub use nomadd_executor::container::*;
pub use nomadd_executor::seccomp;

use crate::spec::ProcessSpec;

/// The default AppArmor profile for containers. nomadd's distribution packages install it.
pub const DEFAULT_APPARMOR_PROFILE: &str = "nomadd-default";

const RECORD_KIND: &str = "container";

/// Whether the kernel has an AppArmor profile of this name.
pub fn is_apparmor_profile_loaded(name: &str) -> bool {
    let profiles = fs::read_to_string("/sys/kernel/security/apparmor/profiles").unwrap_or_default();
    profiles.lines().any(|line| line.rsplit_once(" (").is_some_and(|(loaded, _)| loaded == name))
}

/// Persists a task's private namespaces. Writes nothing if it uses the host's.
pub(crate) fn persist_namespaces(spec: &ProcessSpec) -> io::Result<()> {
    let path = spec.state_directory.join(CONTAINER_FILE);
    if spec.container.is_none() && spec.mounts.is_empty() {
        return match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    }
    let mut record = KeyValueRecord::new(RECORD_KIND);
    record.push_bytes("cwd", spec.working_directory.as_os_str().as_bytes());
    if let Some(container) = &spec.container {
        container.push_to(&mut record);
    }
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(&record.encode())
}

/// Reads a running task's private namespaces and its working directory inside them. Returns `None` if it uses the
/// host's.
pub(crate) fn read_namespaces(
    start_report: &StartReport,
    state_directory: &Path,
) -> io::Result<Option<(ExecTarget, PathBuf)>> {
    let bytes = match fs::read(state_directory.join(CONTAINER_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let invalid_data = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let record = KeyValueRecord::decode(&bytes).map_err(invalid_data)?;
    let container = ContainerSpec::from_record(&record).map_err(invalid_data)?;
    let directory = record.get_bytes("cwd").unwrap_or(b"/").to_vec();
    let StartReport { pid, start_ticks, .. } = start_report;
    let target = ExecTarget { pid: *pid, start_ticks: *start_ticks, container: container.map(Box::new) };
    Ok(Some((target, OsString::from_vec(directory).into())))
}
