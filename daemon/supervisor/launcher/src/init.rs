//! The container's first process, from the moment that libcontainer has given it namespaces and a root: it mounts the
//! volumes, drops its privileges and executes the task's program.
//!
//! The launcher is the program that calls libcontainer, and the executor is the task's monitor process, which started
//! the launcher. The `Executor` trait is libcontainer's and unrelated to it.

use std::convert::Infallible;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::rc::Rc;

use libcontainer::oci_spec::runtime::Spec;
use libcontainer::workload::{Executor, ExecutorError, ExecutorValidationError};
use nix::fcntl::OFlag;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nomadd_executor::container::{
    self, Access, CONSOLE, ContainerMountSource, ContainerSpec, DevSetup, NamespaceMode, Network, StdioMode,
};
use nomadd_executor::program::{self, SignalTarget};
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::Command;
use nomadd_executor::sys::mount::{self as mount_api, MountScope};
use nomadd_executor::sys::{self, security};
use nomadd_executor::{handshake, netns, privileges};

use crate::config::CgroupVersion;
use crate::paths::{self, FileKind, SymlinkPolicy};
use crate::scratch::NO_MOUNT_ARG;
use crate::volumes::Volumes;

/// The callback that libcontainer runs instead of executing the configured command.
#[derive(Clone)]
pub struct InitCallback(Rc<Task>);

struct Task {
    container: ContainerSpec,
    command: Command,
    volumes: Volumes,
    cgroup_version: CgroupVersion,
    socket: Rc<UnixStream>,
    /// The host's `/proc`, in which sysctls are not read-only.
    proc: OwnedFd,
    /// Standard output and error. libcontainer reopens them read-only if they are `/dev/null`.
    outputs: [OwnedFd; 2],
}

impl InitCallback {
    /// Opens the host resources that the process needs.
    pub fn new(
        container: ContainerSpec,
        command: Command,
        volumes: Volumes,
        cgroup_version: CgroupVersion,
        socket: Rc<UnixStream>,
    ) -> Result<Self, StartFailure> {
        let proc = paths::open_o_path(Path::new("/proc")).map_err(StartFailure::in_container_step("open /proc"))?;
        let outputs = [io::stdout().as_fd().try_clone_to_owned(), io::stderr().as_fd().try_clone_to_owned()];
        let [stdout, stderr] = outputs.map(|output| output.map_err(stdio_error));
        Ok(Self(Rc::new(Task {
            container,
            command,
            volumes,
            cgroup_version,
            socket,
            proc,
            outputs: [stdout?, stderr?],
        })))
    }
}

impl Executor for InitCallback {
    fn validate(&self, _: &Spec) -> Result<(), ExecutorValidationError> {
        // This is the last call before the process waits for the launcher, which dies with the executor.
        handshake::die_with_executor(&self.0.socket)
            .or_else(|failure| handshake::report_and_exit(&self.0.socket, &failure))
    }

    fn exec(&self, _: &Spec) -> Result<(), ExecutorError> {
        let Err(failure) = self.0.run();
        handshake::report_and_exit(&self.0.socket, &failure)
    }
}

impl Task {
    fn run(&self) -> Result<Infallible, StartFailure> {
        let Self { container, command, socket, .. } = self;
        handshake::await_start(socket)?;
        if container.namespaces.network == Network::None {
            security::loopback_up().map_err(StartFailure::in_container_step("bring up the loopback interface"))?;
            let proc = Path::new("/proc").join(paths::proc_fd_path(&self.proc));
            netns::set_default_sysctls(&proc, |name| container.sysctl.contains_key(name));
        }
        self.set_up_mounts()?;
        (1..).zip(&self.outputs).try_for_each(|(fd, output)| sys::duplicate_to(output, fd)).map_err(stdio_error)?;
        // Close the host descriptors, or the working directory could reach them through /proc/self/fd.
        sys::close_all_but(&**socket);
        if container.streams == StdioMode::Terminal {
            use_console().map_err(stdio_error)?;
        }
        program::apply_limits(command)?;
        privileges::switch_user(container, command)?;
        handshake::die_with_executor(socket)?;
        if container.init == container::Init::Minimal {
            fork_task(container)?;
        }
        if container.streams == StdioMode::Terminal {
            sys::set_controlling_terminal()
                .map_err(|error| StartFailure::from_io(StartStage::Terminal, &error, "controlling terminal"))?;
        }
        Err(program::execute(command, Some(container)))
    }

    fn set_up_mounts(&self) -> Result<(), StartFailure> {
        let container = &self.container;
        let root = paths::open_o_path(Path::new("/")).map_err(StartFailure::in_container_step("open the root"))?;
        restrict_dev(container.dev).map_err(StartFailure::in_container_step("set up /dev"))?;
        if self.cgroup_version == CgroupVersion::V1 && container.namespaces.cgroup != NamespaceMode::Host {
            for mount in container.mounts.iter().filter(|mount| mount.source == ContainerMountSource::Cgroup) {
                mount_cgroups_v1(&mount.target, mount.access)
                    .map_err(StartFailure::in_container_step("mount the cgroups"))?;
            }
        }
        let masks = self.make_masked_paths_writable(&root);
        self.volumes.install(&root, &self.proc)?;
        for mask in masks {
            mount_api::set_attributes(mask, mount_api::READ_ONLY, MountScope::Single)
                .map_err(StartFailure::in_container_step("make the masked paths read-only"))?;
        }
        // A failure is reported later, when the directory is entered.
        drop(paths::open_or_create(&root, &self.command.working_directory, FileKind::Directory));
        if container.root_access == Access::ReadOnly {
            mount_api::set_attributes(&root, mount_api::READ_ONLY, MountScope::Single)
                .map_err(StartFailure::in_container_step("make the root read-only"))?;
        }
        Ok(())
    }

    /// Makes masked directories (those that an empty mount hides from the container) writable if a volume needs a mount
    /// point below them.
    fn make_masked_paths_writable(&self, root: &OwnedFd) -> Vec<OwnedFd> {
        let has_volume_below =
            |mask: &&_| self.volumes.targets().any(|target| target.starts_with(mask) && target != *mask);
        let remount_writable = |path: &std::path::PathBuf| {
            let mask = paths::open_beneath(root, path, SymlinkPolicy::NoSymlinks).ok()?;
            let flags = MsFlags::MS_REMOUNT | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            let is_directory = paths::file_kind(&mask).ok()? == FileKind::Directory;
            (is_directory && mount(NO_MOUNT_ARG, path, NO_MOUNT_ARG, flags, NO_MOUNT_ARG).is_ok()).then_some(mask)
        };
        self.container.masked_paths.iter().filter(has_volume_below).filter_map(remount_writable).collect()
    }
}

/// Sets `nodev` on `/dev`, because the container could create any device node there. Bind mounts replace the nodes that
/// libcontainer created.
fn restrict_dev(dev: DevSetup) -> io::Result<()> {
    if dev == DevSetup::Unmanaged {
        return Ok(umount2("/dev", MntFlags::MNT_DETACH)?);
    }
    // This symlink points to a masked path.
    drop(fs::remove_file("/dev/kcore"));
    mount_api::set_attributes(paths::open_o_path(Path::new("/dev"))?, mount_api::NO_DEVICES, MountScope::Single)
}

/// Mounts each v1 hierarchy read-only. One that cannot be mounted is skipped, since programs tolerate a missing
/// hierarchy.
fn mount_cgroups_v1(mount_point: &Path, access: Access) -> io::Result<()> {
    let restricted = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let read_only = if access == Access::ReadOnly { MsFlags::MS_RDONLY } else { MsFlags::empty() };
    mount(Some("tmpfs"), mount_point, Some("tmpfs"), restricted, Some("mode=755,size=64k"))?;
    for controllers in fs::read_to_string("/proc/self/cgroup")?.lines().filter_map(|line| line.split(':').nth(1)) {
        let (name, kind, flags, options) = match controllers.strip_prefix("name=") {
            _ if controllers.is_empty() => ("unified", "cgroup2", read_only, String::new()),
            Some(name) => (name, "cgroup", MsFlags::MS_RDONLY, format!("none,{controllers}")),
            None => (controllers, "cgroup", MsFlags::MS_RDONLY, controllers.to_owned()),
        };
        fs::create_dir(mount_point.join(name))?;
        let is_mounted =
            mount(Some(kind), &mount_point.join(name), Some(kind), restricted | flags, Some(options.as_str())).is_ok();
        if is_mounted && name.contains(',') {
            name.split(',').try_for_each(|controller| symlink(name, mount_point.join(controller)))?;
        }
    }
    Ok(mount(
        NO_MOUNT_ARG,
        mount_point,
        NO_MOUNT_ARG,
        MsFlags::MS_REMOUNT | MsFlags::MS_BIND | restricted | read_only,
        NO_MOUNT_ARG,
    )?)
}

/// Reopens the terminal by its path in the container, so that `ttyname` works. If the job has mounted something else
/// there, the task keeps the unnamed terminal.
fn use_console() -> io::Result<()> {
    let terminal = io::stdin().as_fd().try_clone_to_owned().map(File::from)?.metadata()?;
    let is_task_terminal = |metadata: &Metadata| (metadata.dev(), metadata.ino()) == (terminal.dev(), terminal.ino());
    if !fs::symlink_metadata(CONSOLE).is_ok_and(|metadata| is_task_terminal(&metadata)) {
        return Ok(());
    }
    let flags = OFlag::O_NOCTTY | OFlag::O_NOFOLLOW;
    let console = File::options().read(true).write(true).custom_flags(flags.bits()).open(CONSOLE)?;
    if is_task_terminal(&console.metadata()?) {
        (0..3).try_for_each(|fd| sys::duplicate_to(&console, fd))
    } else {
        Ok(())
    }
}

/// Forks. The parent stays as PID 1 to reap and forward signals, and the child returns to become the task.
fn fork_task(container: &ContainerSpec) -> Result<(), StartFailure> {
    sys::block_signals();
    match sys::fork(None).map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "fork"))? {
        sys::Fork::Child => {
            sys::start_session();
            sys::die_with_parent()
                .map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "parent death signal"))
        }
        sys::Fork::Parent(child) => {
            let _ = nix::sys::prctl::set_name(c"nomadd-init");
            // The executor waits until the child's exec closes the last copy of the socket.
            sys::close_from(3);
            // A task that may trace others could act through this process, so it keeps almost no privileges.
            drop(privileges::install_init_seccomp_filter(container));
            drop(security::retain_only_cap_kill());
            security::set_undumpable();
            sys::exit_now(program::forward_signals_until_exit(child, SignalTarget::Child))
        }
    }
}

fn stdio_error(error: io::Error) -> StartFailure {
    StartFailure::from_io(StartStage::Fork, &error, "standard streams")
}
