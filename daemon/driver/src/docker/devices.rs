//! Lists the host's devices for privileged containers, and identifies the devices that expose the host.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use nomadd_supervisor::container::Device;

/// Entries of `/dev` that a container has its own copy of, or that must not be shared with it.
const PER_CONTAINER: [&str; 11] =
    ["null", "zero", "full", "random", "urandom", "tty", "console", "ptmx", "pts", "shm", "mqueue"];

/// Name prefixes of character devices that bypass file systems: generic SCSI and NVMe interfaces, controllers and raw
/// flash.
const RAW_DEVICE_PREFIXES: [&str; 9] = ["bsg/", "megaraid", "mpt2ctl", "mpt3ctl", "mtd", "ng", "nvme", "raw/", "ubi"];

/// Entries of `/dev` that belong to the host's processes: terminals, shared memory and open file descriptors.
const HOST_PROCESS_ENTRIES: [&str; 5] = ["console", "fd", "mqueue", "pts", "shm"];

/// Whether write access to a device gives control of the host's disks, memory or I/O ports. Links are resolved, and a
/// directory counts if any device in it does.
pub fn exposes_host(path: &Path) -> bool {
    let canonical = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    is_host_sensitive(&canonical)
        || canonical.is_dir()
            && host_devices()
                .iter()
                .any(|device| device.host_path.starts_with(&canonical) && is_host_sensitive(&device.host_path))
}

fn is_host_sensitive(device: &Path) -> bool {
    let Ok(relative) = device.strip_prefix("/dev") else { return true };
    if relative.as_os_str().is_empty() || HOST_PROCESS_ENTRIES.iter().any(|shared| relative.starts_with(shared)) {
        return true;
    }
    let is_disk = fs::symlink_metadata(device).is_ok_and(|metadata| metadata.file_type().is_block_device());
    let name = relative.to_string_lossy();
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // Generic SCSI devices and the host's consoles, but not `sgx_enclave` or `ttyUSB0`.
    let is_scsi_or_console = ["sg", "tty"].iter().any(|kind| name.strip_prefix(kind).is_some_and(is_number));
    let is_raw = RAW_DEVICE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    // `vcs*` devices expose the consoles' screen contents.
    is_disk || is_scsi_or_console || is_raw || name.starts_with("vcs") || ["mem", "kmem", "port"].contains(&&*name)
}

/// Lists the host's shareable devices. As in Docker, symbolic links are left out.
pub fn host_devices() -> Vec<Device> {
    let mut devices = Vec::new();
    let mut directories = vec![PathBuf::from("/dev")];
    while let Some(directory) = directories.pop() {
        // A directory that has just been removed counts as empty.
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let (path, Ok(kind)) = (entry.path(), entry.file_type()) else { continue };
            let is_per_container =
                directory.as_os_str() == "/dev" && PER_CONTAINER.iter().any(|name| entry.file_name() == *name);
            if is_per_container {
                continue;
            }
            if kind.is_dir() {
                directories.push(path);
            } else if kind.is_char_device() || kind.is_block_device() {
                devices.push(Device { host_path: path.clone(), target: path });
            }
        }
    }
    devices.sort_by(|a, b| a.host_path.cmp(&b.host_path));
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_memory_and_terminals_expose_the_host() {
        for device in host_devices() {
            let is_disk = fs::metadata(&device.host_path).is_ok_and(|metadata| metadata.file_type().is_block_device());
            assert!(!is_disk || exposes_host(&device.host_path), "{device:?}");
        }
        for path in ["mem", "sg0", "bsg/0:0:0:0", "nvme0", "ng0n1", "mtd0", "mtd0ro", "pts/0", "shm", "fd/999", "."] {
            assert!(exposes_host(&Path::new("/dev").join(path)), "{path}");
        }
        for path in ["tty0", "tty63", "vcs", "vcsa1"] {
            assert!(exposes_host(&Path::new("/dev").join(path)), "{path}");
        }
        for path in ["zero", "net/tun", "sgx_enclave", "fuse", "tty", "ttyUSB0"] {
            assert!(!exposes_host(&Path::new("/dev").join(path)), "{path}");
        }
    }
}
