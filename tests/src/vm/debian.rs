//! A Debian virtual machine with systemd and cgroup v2. A second disk, mounted at `/steps`, has the script `run` with
//! the test's steps, which is started as a service at each boot and writes to the console.

use std::path::Path;
use std::process::Command;

use super::{Initrd, Kernel, OnReboot, VmConfig};
use crate::agent::binary_path;

/// Modules that containers and systemd need, and that the guest cannot load on demand.
const MODULES: &[&str] = &["overlay", "autofs4"];

/// Mounts the root disk, installs the service, and execs systemd.
const INIT_SCRIPT: &str = r#"for module in overlay autofs4; do insmod /modules/$module.ko; done
mkdir -p /new
mount -t ext4 /dev/vda /new || exit 1
units=/new/etc/systemd/system
mkdir -p /new/steps $units/multi-user.target.wants
cat >$units/steps.service <<END
[Unit]
Description=What this machine is for
After=multi-user.target
[Service]
ExecStartPre=/bin/mount -o ro /dev/vdb /steps
ExecStart=/bin/bash /steps/run
StandardOutput=tty
StandardError=tty
TTYPath=/dev/ttyS0
END
ln -sf ../steps.service $units/multi-user.target.wants/steps.service
ln -sf /dev/null $units/serial-getty@ttyS0.service
umount /proc /sys
exec switch_root /new /sbin/init"#;

/// The memory, in MiB.
const MEMORY_MIB: u32 = 1536;

/// The configuration of a VM whose second disk holds the contents of `files`. Generated images go into the working
/// directory.
pub fn debian_vm_config(files: &Path, work_dir: &Path) -> VmConfig {
    let kernel = Kernel::find();
    let root_image = binary_path("nomadd").ancestors().nth(2).expect("a directory of binaries").join("debian.img");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/fetch-root");
    let status = Command::new(script).arg(&root_image).status().expect("the packaging script runs");
    assert!(status.success(), "the Debian image could not be fetched");
    let (steps_image, initrd) = (work_dir.join("steps.img"), work_dir.join("initrd"));
    let mut mkfs = Command::new("mke2fs");
    mkfs.args(["-q", "-t", "ext4", "-O", "^has_journal", "-d"]).arg(files).arg(&steps_image).arg("1G");
    assert!(mkfs.output().expect("mke2fs runs: install e2fsprogs").status.success(), "mke2fs failed");
    let mut archive = Initrd::new(&kernel, INIT_SCRIPT);
    for module in MODULES {
        archive.add_module(&kernel, module);
    }
    archive.write(&initrd);
    VmConfig {
        kernel: kernel.image(),
        initrd,
        kernel_args: String::new(),
        memory_mib: MEMORY_MIB,
        disk_sockets: Vec::new(),
        disk_images: vec![root_image, steps_image],
        processors: 2,
        on_reboot: OnReboot::Restart,
        port_forwards: Vec::new(),
    }
}
