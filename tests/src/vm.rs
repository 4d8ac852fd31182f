//! Virtual machines: QEMU with Debian's cloud kernel, in software emulation, so neither KVM nor root is needed. A
//! [`Disk`] can lose power. The init process comes from an initramfs ([`Initrd`]) or a root file system.
//!
//! A VM is killed when the thread that booted it exits. x86-64 only; `make deps` installs what it needs.

mod debian;
mod disk;
mod initrd;
mod nbd;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nomadd_api::Client;

use crate::agent::binary_path;

pub use debian::debian_vm_config;
pub use disk::{Disk, PowerCut, SECTOR_SIZE, splitmix64};
pub use initrd::Initrd;

/// The emulator.
const QEMU: &str = "qemu-system-x86_64";

/// How many lines of the console a failing test prints.
const CONSOLE_TAIL_LINES: usize = 60;

/// Whether VMs can be emulated here. If not, the calling test is reported as skipped.
///
/// # Panics
/// In CI, if they cannot.
pub fn can_run_vms() -> bool {
    let found = std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|directory| directory.join(QEMU).is_file()));
    assert!(found || std::env::var("CI").is_err(), "{QEMU} is missing; run make deps");
    if !found {
        eprintln!("skipped: {QEMU} is not installed");
    }
    found
}

/// Debian's kernel and its modules, in a directory next to this build's binaries.
#[derive(Clone, Debug)]
pub struct Kernel(PathBuf);

impl Kernel {
    /// Finds the kernel, or downloads it.
    ///
    /// # Panics
    /// When neither succeeds.
    pub fn find() -> Self {
        // target/release/nomadd → target/kernel
        let directory = binary_path("nomadd").ancestors().nth(2).expect("a directory of binaries").join("kernel");
        if !directory.exists() {
            let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/fetch-kernel");
            let fetched = Command::new(script).arg(&directory).status().expect("the packaging script runs");
            assert!(fetched.success(), "there is no kernel for VMs; `make deps` downloads it");
        }
        Self(directory)
    }

    /// The file to boot.
    pub fn image(&self) -> PathBuf {
        self.0.join("vmlinuz")
    }
    /// The module of this name.
    ///
    /// # Panics
    /// When the kernel has none.
    pub fn module(&self, name: &str) -> PathBuf {
        let mut pending = vec![self.0.join("modules/kernel")];
        let file = format!("{name}.ko");
        while let Some(directory) = pending.pop() {
            for path in
                std::fs::read_dir(&directory).expect("a directory of modules").flatten().map(|entry| entry.path())
            {
                if path.is_dir() {
                    pending.push(path);
                } else if path.file_name().is_some_and(|found| *found == *file) {
                    return path;
                }
            }
        }
        panic!("the kernel has no module {name}");
    }
}

/// The configuration of a virtual machine.
#[derive(Clone, Debug)]
pub struct VmConfig {
    /// The kernel image.
    pub kernel: PathBuf,
    /// The initramfs.
    pub initrd: PathBuf,
    /// Additional kernel parameters, which init can read in /proc/cmdline.
    pub kernel_args: String,
    /// Memory, in MiB.
    pub memory_mib: u32,
    /// Sockets on which disks are served over NBD ([`Disk::attach`]): /dev/vda and so on.
    pub disk_sockets: Vec<PathBuf>,
    /// Further disk images. Writes go to a temporary overlay that is discarded at power-off.
    pub disk_images: Vec<PathBuf>,
    /// How many processors it has.
    pub processors: u32,
    /// The effect of a reboot.
    pub on_reboot: OnReboot,
    /// Forwarded ports, as pairs of a local loopback port and a guest port. The guest is 10.0.2.15 and sees this host
    /// as 10.0.2.2.
    pub port_forwards: Vec<(u16, u16)>,
}

/// The effect of a guest reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnReboot {
    /// It powers off.
    PowerOff,
    /// It boots again with the same disks.
    Restart,
}

/// A running VM. Dropping it cuts its power.
pub struct Vm {
    qemu: Child,
    console: PathBuf,
}

impl Vm {
    /// Powers the machine on. Its serial console is appended to a file.
    pub fn boot(config: &VmConfig, console: &Path) -> Self {
        let tsc_arg = tsc_parameter();
        let VmConfig {
            kernel,
            initrd,
            kernel_args,
            memory_mib,
            disk_sockets,
            disk_images,
            processors,
            on_reboot,
            port_forwards,
        } = config;
        let threads = if *processors > 1 { "multi" } else { "single" };
        let mut qemu = Command::new("setpriv");
        qemu.args(["--pdeathsig", "KILL", "--", QEMU, "-nodefaults", "-no-user-config"])
            .args((*on_reboot == OnReboot::PowerOff).then_some("-no-reboot"))
            .args(["-display", "none", "-machine", "pc", "-accel", &format!("tcg,thread={threads}"), "-cpu", "max"])
            .args(["-smp", &processors.to_string(), "-m", &memory_mib.to_string()])
            .args(["-chardev", &format!("file,id=console,append=on,path={}", console.display())])
            .args(["-serial", "chardev:console"])
            .arg("-kernel")
            .arg(kernel)
            .arg("-initrd")
            .arg(initrd)
            // The kernel cannot calibrate its clock on a busy host, so it is given the rate and told to trust it.
            .args([
                "-append",
                &format!("console=ttyS0 quiet panic=-1 tsc=reliable {tsc_arg} no_timer_check {kernel_args}"),
            ]);
        for (number, socket) in disk_sockets.iter().enumerate() {
            let socket = socket.display();
            qemu.args([
                "-blockdev",
                &format!("driver=nbd,node-name=disk{number},server.type=unix,server.path={socket}"),
                "-device",
                &format!(
                    "virtio-blk-pci,drive=disk{number},write-cache=on,logical_block_size={SECTOR_SIZE},physical_block_size={SECTOR_SIZE}"
                ),
            ]);
        }
        for image in disk_images {
            qemu.args(["-drive", &format!("file={},format=raw,if=virtio,snapshot=on", image.display())]);
        }
        let forward_option =
            |(host_port, guest_port): &(u16, u16)| format!(",hostfwd=tcp:127.0.0.1:{host_port}-:{guest_port}");
        let forward_options: String = port_forwards.iter().map(forward_option).collect();
        // The guest cannot open outgoing connections.
        qemu.args([
            "-netdev",
            &format!("user,id=net,restrict=on{forward_options}"),
            "-device",
            "virtio-net-pci,netdev=net,romfile=",
        ]);
        let log = std::fs::File::options().create(true).append(true).open(console).expect("the console's file opens");
        let child = qemu
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log handle is cloned"))
            .stderr(log)
            .spawn()
            .expect("setpriv starts: install util-linux");
        Self { qemu: child, console: console.to_owned() }
    }

    /// Kills the emulator with SIGKILL, and with it everything that was in the machine's memory.
    pub fn kill(&mut self) {
        self.qemu.kill().expect("the child process is killed");
        self.qemu.wait().expect("the process is reaped");
    }
    /// Whether the emulator runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.qemu.try_wait(), Ok(None))
    }
    /// The PID of the emulator.
    pub fn pid(&self) -> u32 {
        self.qemu.id()
    }
    /// The console output of all boots that used the same file.
    pub fn console(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.console).unwrap_or_default()).into_owned()
    }
    /// The last lines of the console.
    pub fn console_tail(&self) -> String {
        let text = self.console();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(CONSOLE_TAIL_LINES)..].join("\n")
    }
}

/// A client of the HTTP API behind a forwarded loopback port.
pub fn api_client(port: u16) -> Client {
    Client::new(format!("http://127.0.0.1:{port}").parse().expect("a valid address"))
}

impl Drop for Vm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- the end of the VM's console:\n{}", self.console_tail());
        }
        let _ignored = self.qemu.kill();
        let _status = self.qemu.wait();
    }
}

/// The kernel parameter with the rate of the guest's time stamp counter, which in emulation is the host's.
///
/// A guest that calibrates it while starved of CPU can get a clock that runs many times too fast, so that its timeouts
/// expire.
#[cfg(target_arch = "x86_64")]
fn tsc_parameter() -> String {
    // SAFETY: every x86-64 processor has RDTSC, and it accesses no memory.
    let sample = || (std::time::Instant::now(), unsafe { std::arch::x86_64::_rdtsc() });
    let (start, first) = sample();
    std::thread::sleep(std::time::Duration::from_millis(500));
    let (end, last) = sample();
    format!("tsc_early_khz={}", u128::from(last - first) * 1000 / (end - start).as_micros())
}

#[cfg(not(target_arch = "x86_64"))]
fn tsc_parameter() -> String {
    String::new()
}
