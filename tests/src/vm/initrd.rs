//! Builds an initramfs: a cpio archive in "newc" format, with BusyBox for the init script. Programs are added with
//! their shared libraries.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::Kernel;

/// The statically linked BusyBox.
const BUSYBOX: &str = "/bin/busybox";

/// The modules for disks and network, in dependency order.
const MODULES: &[&str] = &[
    "virtio_ring",
    "virtio",
    "virtio_pci_modern_dev",
    "virtio_pci_legacy_dev",
    "virtio_pci",
    "virtio_blk",
    "failover",
    "net_failover",
    "virtio_net",
];

/// The start of the init script: kernel file systems, modules, network.
const PRELUDE: &str = "#!/bin/busybox sh
busybox=/bin/busybox
$busybox mount -t devtmpfs dev /dev
$busybox mount -t proc proc /proc
$busybox mount -t sysfs sys /sys
$busybox --install -s /bin
ip link set lo up
for module in $(cat /modules/order); do insmod /modules/$module.ko; done
ip addr add 10.0.2.15/24 dev eth0
ip link set eth0 up
ip route add default via 10.0.2.2
";

const DIRECTORY_MODE: u32 = 0o040_755;
const EXECUTABLE_MODE: u32 = 0o100_755;

/// An initramfs under construction.
pub struct Initrd {
    archive: Vec<u8>,
    directories: BTreeSet<PathBuf>,
    files: BTreeSet<PathBuf>,
}

impl Initrd {
    /// An initramfs whose init sets up disks and network, and then runs `script` in BusyBox's shell.
    pub fn new(kernel: &Kernel, script: &str) -> Self {
        let mut initrd = Self { archive: Vec::new(), directories: BTreeSet::new(), files: BTreeSet::new() };
        for directory in ["dev", "proc", "sys", "tmp"] {
            initrd.add_directory(Path::new(directory));
        }
        initrd.add_file("bin/busybox", &std::fs::read(BUSYBOX).expect("BusyBox is readable: install busybox-static"));
        for name in MODULES {
            initrd.add_module(kernel, name);
        }
        initrd.add_file("modules/order", MODULES.join(" ").as_bytes());
        // When PID 1 exits, the kernel panics and the machine powers off.
        initrd.add_file("init", format!("{PRELUDE}{script}\n").as_bytes());
        initrd
    }

    /// Adds a kernel module as `/modules/NAME.ko`, for the script to load.
    pub fn add_module(&mut self, kernel: &Kernel, name: &str) {
        self.add_file(&format!("modules/{name}.ko"), &std::fs::read(kernel.module(name)).expect("a module is read"));
    }

    /// Adds an executable file.
    pub fn add_file(&mut self, path: &str, content: &[u8]) {
        let path = Path::new(path);
        if self.files.insert(path.to_owned()) {
            self.add_directory(path.parent().expect("a path of a file"));
            self.add_entry(path, EXECUTABLE_MODE, content);
        }
    }

    /// Adds a stripped program or library, and the libraries that it links to.
    pub fn add_binary(&mut self, path: &str, from: &Path) {
        let stripped = tempfile::NamedTempFile::new().expect("a temporary file");
        let status = Command::new("strip").arg("-o").arg(stripped.path()).arg(from).status();
        assert!(status.expect("strip runs: install binutils").success(), "strip {}", from.display());
        self.add_file(path, &std::fs::read(stripped.path()).expect("the program is read"));
        let ldd_output = Command::new("ldd").arg(from).output().expect("ldd runs");
        assert!(ldd_output.status.success(), "ldd {}", from.display());
        // "libm.so.6 => /lib/x86_64-linux-gnu/libm.so.6 (0x…)", and the loader: "/lib64/ld-linux-x86-64.so.2 (0x…)"
        let text = String::from_utf8_lossy(&ldd_output.stdout);
        for library in text.split_whitespace().filter(|word| word.starts_with('/')) {
            self.add_file(library.trim_start_matches('/'), &std::fs::read(library).expect("a library is read"));
        }
    }

    /// Writes the archive.
    pub fn write(mut self, path: &Path) {
        self.add_entry(Path::new("TRAILER!!!"), 0, &[]);
        std::fs::write(path, self.archive).expect("the archive is written");
    }

    fn add_directory(&mut self, path: &Path) {
        let mut missing: Vec<PathBuf> = path.ancestors().map(Path::to_owned).collect();
        missing.retain(|directory| !directory.as_os_str().is_empty() && !self.directories.contains(directory));
        for directory in missing.into_iter().rev() {
            self.add_entry(&directory, DIRECTORY_MODE, &[]);
            self.directories.insert(directory);
        }
    }

    fn add_entry(&mut self, path: &Path, mode: u32, content: &[u8]) {
        let name = path.to_str().expect("a UTF-8 name");
        // Inode, mode, uid, gid, link count, mtime, size, dev (major, minor), rdev (major, minor), name length,
        // checksum. Inodes may be equal as long as nothing has two links.
        let fields = [0, mode as usize, 0, 0, 1, 0, content.len(), 0, 0, 0, 0, name.len() + 1, 0];
        let mut header = String::from("070701");
        for field in fields {
            let _written = write!(header, "{field:08x}");
        }
        self.archive.extend_from_slice(header.as_bytes());
        self.archive.extend_from_slice(name.as_bytes());
        self.archive.push(0);
        self.pad();
        self.archive.extend_from_slice(content);
        self.pad();
    }

    fn pad(&mut self) {
        self.archive.resize(self.archive.len().next_multiple_of(4), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_contains_each_directory_and_file_once() {
        let mut initrd = Initrd { archive: Vec::new(), directories: BTreeSet::new(), files: BTreeSet::new() };
        initrd.add_file("lib/a/one", b"1");
        initrd.add_file("lib/a/one", b"1");
        initrd.add_file("lib/two", b"22");
        let text = String::from_utf8_lossy(&initrd.archive);
        for (name, times) in [("lib\0", 1), ("lib/a\0", 1), ("lib/a/one\0", 1), ("lib/two\0", 1)] {
            assert_eq!(text.matches(name).count(), times, "{name:?} in {text:?}");
        }
        assert_eq!(initrd.archive.len() % 4, 0);
    }
}
