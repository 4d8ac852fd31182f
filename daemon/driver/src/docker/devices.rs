//! The host's devices, which a privileged container has all of.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use nomadd_supervisor::container::Device;

/// What a container has of its own below `/dev`, and the host's terminals and memory, which are not devices to share.
const OWN: [&str; 11] = ["null", "zero", "full", "random", "urandom", "tty", "console", "ptmx", "pts", "shm", "mqueue"];

/// Character devices that reach disks and flash memory below their file systems, by how their names begin: the generic
/// interfaces of SCSI and NVMe, controllers, raw flash.
const RAW: [&str; 9] = ["bsg/", "megaraid", "mpt2ctl", "mpt3ctl", "mtd", "ng", "nvme", "raw/", "ubi"];

/// What is below `/dev` and not for others: terminals, what programs of the host share, and what a program has open.
const SHARED: [&str; 5] = ["console", "fd", "mqueue", "pts", "shm"];

/// Whether who may write to a device has the whole host: its disks, its memory, its ports. With a folder a task has all that is
/// in it, and a link may lead to anything.
pub fn exposes_host(path: &Path) -> bool {
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    is_host(&real) || real.is_dir() && all().iter().any(|one| one.host.starts_with(&real) && is_host(&one.host))
}

fn is_host(device: &Path) -> bool {
    let Ok(inside) = device.strip_prefix("/dev") else { return true };
    if inside.as_os_str().is_empty() || SHARED.iter().any(|shared| inside.starts_with(shared)) {
        return true;
    }
    let is_disk = fs::symlink_metadata(device).is_ok_and(|found| found.file_type().is_block_device());
    let name = inside.to_string_lossy();
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // The generic interfaces of SCSI and the host's consoles; `sgx_enclave` and `ttyUSB0` are something else.
    let is_numbered = ["sg", "tty"].iter().any(|kind| name.strip_prefix(kind).is_some_and(is_number));
    let is_raw = RAW.iter().any(|beginning| name.starts_with(beginning));
    // `vcs…` is what the consoles show.
    is_disk || is_numbered || is_raw || name.starts_with("vcs") || ["mem", "kmem", "port"].contains(&&*name)
}

/// All others, at their own paths. Links to them are left out, as in Docker.
pub fn all() -> Vec<Device> {
    let mut devices = Vec::new();
    let mut directories = vec![PathBuf::from("/dev")];
    while let Some(directory) = directories.pop() {
        // One that has just gone has no devices.
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let (path, Ok(kind)) = (entry.path(), entry.file_type()) else { continue };
            let is_own = directory.as_os_str() == "/dev" && OWN.iter().any(|name| entry.file_name() == *name);
            if is_own {
                continue;
            }
            if kind.is_dir() {
                directories.push(path);
            } else if kind.is_char_device() || kind.is_block_device() {
                devices.push(Device { host: path.clone(), target: path });
            }
        }
    }
    devices.sort_by(|one, other| one.host.cmp(&other.host));
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_memory_and_terminals_expose_the_host() {
        for device in all() {
            let is_disk = fs::metadata(&device.host).is_ok_and(|found| found.file_type().is_block_device());
            assert!(!is_disk || exposes_host(&device.host), "{device:?}");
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
