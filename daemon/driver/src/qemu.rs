//! The `qemu` driver: runs a virtual machine with the host's emulator, isolated only by cgroups. The serial console is
//! the task's output, and QEMU's user networking forwards ports.

mod powerdown;

use std::ffi::OsString;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nomadd_supervisor::container::Access;
use nomadd_supervisor::{Handle, Limits, ProcessSpec, program};
use nomadd_taskconfig::qemu::{Hardware, KEYS, check, guest_port};

use crate::registry::PrepareError;
use crate::schema::{ConfigError, ConfigReader};
use crate::task::{TaskContext, TaskVolume};

/// The driver's name.
pub const NAME: &str = "qemu";

/// The default emulator.
const DEFAULT_EMULATOR: &str = "qemu-system-x86_64";
/// The emulator's flags that take no value.
const FLAGS_WITHOUT_VALUE: &str = "S audio-help daemonize enable-fips enable-kvm enable-sync-profile full-screen h help \
    mem-prealloc no-acpi no-fd-bootchk no-hpet no-quit no-reboot no-shutdown no-user-config nodefaults nographic \
    old-param only-migratable portrait preconfig s semihosting singlestep snapshot usb version win2k-hack xen-attach \
    xen-domid-restrict";
/// The monitor socket, in the task directory.
const MONITOR_SOCKET: &str = "qemu-monitor.sock";
/// The guest agent socket, in the task directory.
const GUEST_AGENT_SOCKET: &str = "qa.sock";
/// The maximum length of a 9p mount tag.
const MAX_TAG_BYTES: usize = 31;
/// The emulator's memory allowance on top of the guest's, in bytes.
const EMULATOR_OVERHEAD_BYTES: u64 = 256 << 20;
/// The additional allowance for translated guest code without KVM. Booting a typical distribution fills it.
const TCG_CACHE_BYTES: u64 = 1 << 30;

/// `plugin "qemu" { config { … } }` of the agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QemuConfig {
    /// Directories outside the allocation from which images may be used.
    pub image_paths: Vec<String>,
    /// The emulator flags that jobs may use, such as `-drive`; empty allows all.
    pub args_allowlist: Vec<String>,
    /// The emulators that jobs may use; empty allows every `qemu-system-*`.
    pub emulators_allowlist: Vec<String>,
}

/// The qemu driver.
#[derive(Debug)]
pub struct Qemu {
    config: QemuConfig,
    is_installed: bool,
}

impl Qemu {
    /// Detects the default emulator.
    pub fn new(config: &QemuConfig) -> Self {
        Self { config: config.clone(), is_installed: find_emulator(DEFAULT_EMULATOR).is_some() }
    }

    /// Whether the host has the emulator.
    pub fn is_installed(&self) -> bool {
        self.is_installed
    }

    /// Builds a task's process specification.
    pub fn prepare(&self, task: TaskContext) -> Result<ProcessSpec, PrepareError> {
        let TaskContext {
            id,
            labels,
            config,
            mut env,
            user,
            task_directory,
            shared_directory,
            volumes,
            image: _,
            network,
            limits,
            log,
            state_directory,
            kill_signal,
            kill_signal_origin: _,
            kill_timeout,
        } = task;
        let config = ConfigReader::from_interpolated(NAME, &KEYS, &config)?;
        let emulator = self.resolve_emulator(&config)?;
        let (image, format) = self.resolve_image(&config, &task_directory, &shared_directory)?;
        let mut arguments = {
            // QEMU listens on the mapped port in a group network, and on the host port otherwise. The variables with
            // these two prefixes keep port labels such as `http-api` unchanged in their names.
            let port_prefix = if network.namespace.is_some() { "NOMAD_ALLOC_PORT_" } else { "NOMAD_HOST_ADDR_" };
            let port = |label: &str| env.get(&format!("{port_prefix}{label}"))?.rsplit(':').next()?.parse().ok();
            emulator_arguments(&config, &image, format, &format!("{id}"), &limits, port)?
        };
        for volume in volumes {
            arguments.extend(["-virtfs".into(), virtfs_argument(volume)?]);
        }
        self.check_arguments(&config)?;
        arguments.extend(config.strings("args").into_iter().map(OsString::from));
        // The guest sees no variables, and ones such as LD_PRELOAD would let a job run its own code in the emulator.
        env.retain(|name, _| name == "PATH" || name.starts_with("NOMAD_"));
        // Remove a stale monitor socket from an earlier run.
        drop(fs::remove_file(task_directory.join(MONITOR_SOCKET)));
        let memory_max = memory_limit(&config, &limits);
        Ok(ProcessSpec {
            id,
            labels,
            argv: std::iter::once(emulator.clone().into_os_string()).chain(arguments).collect(),
            program: emulator,
            env,
            user: user.filter(|user| !user.is_empty()),
            working_directory: task_directory,
            container: None,
            mounts: Vec::new(),
            log,
            limits: Limits { memory_max_bytes: Some(memory_max), ..limits },
            network_namespace: None,
            cgroup_override: None,
            oom_score_adj: 0,
            rlimits: Vec::new(),
            umask: 0o022,
            state_directory,
            kill_signal,
            kill_timeout,
        })
    }

    fn resolve_emulator(&self, config: &ConfigReader<'_>) -> Result<PathBuf, ConfigError> {
        let name = match config.string("emulator") {
            name if name.is_empty() => DEFAULT_EMULATOR.to_owned(),
            name => name,
        };
        let allowed = &self.config.emulators_allowlist;
        let is_allowed = if allowed.is_empty() { name.starts_with("qemu-system-") } else { allowed.contains(&name) };
        if !is_allowed || name.contains('/') {
            return Err(config.error("emulator", &format!("is {name:?}, which the agent does not allow")));
        }
        find_emulator(&name)
            .ok_or_else(|| config.error("emulator", &format!("is {name:?}, which is not installed on this host")))
    }

    /// Returns the image's canonical path and its `format` option. The image must be in the task directory, the shared
    /// directory or the agent's `image_paths`.
    fn resolve_image(
        &self,
        config: &ConfigReader<'_>,
        task_directory: &Path,
        shared_directory: &Path,
    ) -> Result<(PathBuf, &'static str), ConfigError> {
        let configured = config.string("image_path");
        let open_error = |error: io::Error| {
            config.error("image_path", &format!("is {configured:?}, which cannot be opened: {error}"))
        };
        let canonical = fs::canonicalize(task_directory.join(&configured)).map_err(open_error)?;
        let is_in =
            |directory: &Path| fs::canonicalize(directory).is_ok_and(|directory| canonical.starts_with(directory));
        if self.config.image_paths.iter().any(|directory| is_in(Path::new(directory))) {
            return Ok((canonical, ""));
        }
        if is_in(task_directory) || is_in(shared_directory) {
            let reason = format!(
                "is {configured:?}, which refers to other files; only images in the agent's image_paths may do that"
            );
            let format = detect_format(&canonical).map_err(open_error)?;
            return format.map(|format| (canonical, format)).ok_or_else(|| config.error("image_path", &reason));
        }
        let reason = format!(
            "is {configured:?}, which is outside the task directory, the shared alloc directory and the agent's \
             image_paths"
        );
        Err(config.error("image_path", &reason))
    }

    fn check_arguments(&self, config: &ConfigReader<'_>) -> Result<(), ConfigError> {
        let allowed = &self.config.args_allowlist;
        if allowed.is_empty() {
            return Ok(());
        }
        // The emulator accepts both `-flag` and `--flag`.
        let flag_name = |flag: &str| flag.trim_start_matches('-').split('=').next().unwrap_or_default().to_owned();
        // The emulator treats an argument that is neither a flag nor a flag's value as another disk.
        let mut is_value = false;
        for argument in config.strings("args") {
            let name = flag_name(&argument);
            let is_allowed = match argument.starts_with('-') {
                true => allowed.iter().any(|allowed_flag| flag_name(allowed_flag) == name),
                false => is_value,
            };
            if !is_allowed {
                let reason = format!("contains {argument:?}, which the agent's args_allowlist does not include");
                return Err(config.error("args", &reason));
            }
            is_value = !is_value && FLAGS_WITHOUT_VALUE.split(' ').all(|flag| flag != name);
        }
        Ok(())
    }
}

/// Returns the `format` option for a job-supplied image, or `None` if it refers to other files, which the emulator
/// would open with its own privileges. The format is always explicit, because other formats can refer to files too.
fn detect_format(image: &Path) -> io::Result<Option<&'static str>> {
    // A container of the same group could have created a device node for the host's disk.
    if !fs::metadata(image)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut header = Vec::new();
    let file = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(image)?;
    file.take(80).read_to_end(&mut header)?;
    header.resize(80, 0);
    if !header.starts_with(b"QFI\xfb") {
        return Ok(Some(",format=raw"));
    }
    // The qcow2 header's backing file offset and, from version 3 on, the external data file bit.
    let refers_to_other_files = header[8..16] != [0_u8; 8] || (header[7] >= 3 && header[79] & 4 != 0);
    Ok((!refers_to_other_files).then_some(",format=qcow2"))
}

/// Returns the emulator's memory limit in bytes; 0 means unlimited.
fn memory_limit(config: &ConfigReader<'_>, limits: &Limits) -> u64 {
    let tcg_cache = if config.string("accelerator") == "kvm" { 0 } else { TCG_CACHE_BYTES };
    limits.hard_memory_limit().map_or(0, |guest| guest + EMULATOR_OVERHEAD_BYTES + tcg_cache)
}

/// Builds the emulator's arguments. The job's `args` are appended later.
fn emulator_arguments(
    config: &ConfigReader<'_>,
    image: &Path,
    format: &str,
    name: &str,
    limits: &Limits,
    port: impl Fn(&str) -> Option<u16>,
) -> Result<Vec<OsString>, ConfigError> {
    let Hardware { accelerator, machine_type, drive_interface } = check(config)?;
    // QEMU escapes a comma by doubling it.
    let image = image.to_string_lossy().replace(',', ",,");
    let memory = limits.memory_bytes.unwrap_or(512 << 20) >> 20;
    let mut args: Vec<String> = vec![
        "-machine".into(),
        format!("type={machine_type},accel={accelerator}"),
        "-name".into(),
        // The emulator would read the text before an equals sign as an option name.
        name.replace(',', ",,").replace('=', "_"),
        "-m".into(),
        format!("{memory}M"),
        "-drive".into(),
        format!("file={image}{format},if={drive_interface}"),
        "-nographic".into(),
    ];
    if config.is_true("graceful_shutdown") {
        args.extend(["-monitor".to_owned(), format!("unix:{MONITOR_SOCKET},server,nowait")]);
    }
    if config.is_true("guest_agent") {
        for (flag, value) in [
            ("-chardev", format!("socket,path={GUEST_AGENT_SOCKET},server=on,wait=off,id=qga0")),
            ("-device", "virtio-serial".to_owned()),
            ("-device", "virtserialport,chardev=qga0,name=org.qemu.guest_agent.0".to_owned()),
        ] {
            args.extend([flag.to_owned(), value]);
        }
    }
    let ports = config.map("port_map");
    if !ports.is_empty() {
        let mut network = "user,id=user.0".to_owned();
        for (label, guest) in &ports {
            let host = port(label).ok_or_else(|| {
                config.error("port_map", &format!("names {label:?}, which is not a port of the group"))
            })?;
            let guest = guest_port(config, label, guest)?;
            for protocol in ["udp", "tcp"] {
                network.push_str(&format!(",hostfwd={protocol}::{host}-:{guest}"));
            }
        }
        args.extend(["-netdev".into(), network, "-device".into(), "virtio-net,netdev=user.0".into()]);
    }
    if accelerator == "kvm" {
        args.extend(["-enable-kvm", "-cpu", "host"].map(str::to_owned));
    }
    Ok(args.into_iter().map(OsString::from).collect())
}

/// Builds the `-virtfs` value that shares a volume over 9p, with its destination as the mount tag.
fn virtfs_argument(volume: TaskVolume) -> Result<OsString, PrepareError> {
    // Propagation is fixed: the emulator sees all later host mounts, and the host sees none of the guest's.
    let TaskVolume { name, source, destination, access, propagation: _ } = volume;
    let tag = destination.to_string_lossy().replace(',', ",,");
    if destination.as_os_str().len() > MAX_TAG_BYTES {
        let reason = format!("is longer than the {MAX_TAG_BYTES} bytes that a 9p mount tag allows");
        return Err(PrepareError::Volume { name, destination, reason });
    }
    let readonly = if access == Access::ReadOnly { ",readonly=on" } else { "" };
    let source = source.to_string_lossy().replace(',', ",,");
    Ok(format!("local,path={source},mount_tag={tag},security_model=none,multidevs=remap{readonly}").into())
}

/// Wraps a handle so that a stop first requests a graceful guest shutdown, if the task enables one.
pub fn wrap_vm(handle: Handle, task_directory: &Path) -> Handle {
    Handle::new(powerdown::VmProcess::new(handle, task_directory.to_owned()))
}

fn find_emulator(name: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").ok();
    program::find(name, Path::new("/"), &[], path.as_deref()).ok()
}

#[cfg(test)]
mod tests {
    use nomadd_supervisor::container::Propagation;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::test_task_context;

    fn prepare(plugin_config: QemuConfig, config: Value) -> Result<Vec<String>, String> {
        prepare_in_netns(None, plugin_config, config)
    }

    fn prepare_in_netns(
        namespace: Option<&str>,
        plugin_config: QemuConfig,
        config: Value,
    ) -> Result<Vec<String>, String> {
        let config = config.as_object().unwrap().clone();
        // The test context's task directory is /usr, and any file in it will do as an image.
        let mut merged = serde_json::Map::from_iter([("image_path".to_owned(), json!("bin/env"))]);
        merged.extend(config);
        let mut task = test_task_context(Value::Object(merged));
        task.env.insert("NOMAD_HOST_ADDR_ssh-in".into(), "10.0.0.1:22000".into());
        task.env.insert("NOMAD_ALLOC_PORT_ssh-in".into(), "2200".into());
        task.network.namespace = namespace.map(Into::into);
        let driver = Qemu { config: plugin_config, is_installed: true };
        let spec = driver.prepare(task).map_err(|error| error.to_string())?;
        Ok(spec.argv.iter().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect())
    }

    fn volume(source: &str, destination: &str, access: Access) -> TaskVolume {
        let propagation = Propagation::Private;
        TaskVolume { name: "v".into(), source: source.into(), destination: destination.into(), access, propagation }
    }

    /// Returns true, and prints a notice, if the emulator is not installed.
    fn should_skip() -> bool {
        let missing = find_emulator(DEFAULT_EMULATOR).is_none();
        if missing {
            eprintln!("SKIPPED: no {DEFAULT_EMULATOR} (package qemu-system-x86)");
        }
        missing
    }

    #[test]
    fn builds_the_same_command_line_as_nomad() {
        if should_skip() {
            return;
        }
        let config = json!({"port_map": {"ssh-in": 22}, "graceful_shutdown": true, "args": ["-nodefaults"]});
        let line = prepare(QemuConfig::default(), config).unwrap().join(" ");
        let expected = "-machine type=pc,accel=tcg -name a/web -m 512M -drive \
            file=/usr/bin/env,format=raw,if=ide -nographic -monitor \
            unix:qemu-monitor.sock,server,nowait -netdev user,id=user.0,hostfwd=udp::22000-:22,hostfwd=tcp::22000-:22 \
            -device virtio-net,netdev=user.0 -nodefaults";
        assert_eq!(line, expected);
        let read_only = virtfs_argument(volume("/srv/a,b", "data", Access::ReadOnly)).unwrap();
        let expected = "local,path=/srv/a,,b,mount_tag=data,security_model=none,multidevs=remap,readonly=on";
        assert_eq!(read_only.to_string_lossy(), expected);
        let error = virtfs_argument(volume("/srv", &"d".repeat(32), Access::ReadWrite)).unwrap_err().to_string();
        assert!(error.contains("is longer than the 31 bytes that a 9p mount tag allows"), "{error}");
        let in_group_network =
            prepare_in_netns(Some("/run/netns/x"), QemuConfig::default(), json!({"port_map": {"ssh-in": 22}}));
        assert!(in_group_network.unwrap().join(" ").contains("hostfwd=tcp::2200-:22"));
        let config =
            json!({"machine_type": "q35", "drive_interface": "virtio", "accelerator": "kvm", "guest_agent": true});
        let line = prepare(QemuConfig::default(), config).unwrap().join(" ");
        for part in ["type=q35,accel=kvm", ",if=virtio", "-enable-kvm -cpu host", "name=org.qemu.guest_agent.0"] {
            assert!(line.contains(part), "no {part} in {line}");
        }
    }

    #[test]
    fn the_memory_limit_without_kvm_includes_the_translation_cache() {
        let guest = Limits { memory_bytes: Some(512 << 20), ..Limits::default() };
        let limit_mb = |accelerator: &str, limits: &Limits| {
            let config = json!({"image_path": "x", "accelerator": accelerator});
            memory_limit(&ConfigReader::from_interpolated(NAME, &KEYS, &config).unwrap(), limits) >> 20
        };
        assert_eq!((limit_mb("", &guest), limit_mb("kvm", &guest)), (512 + 256 + 1024, 512 + 256));
        assert_eq!(limit_mb("", &Limits { memory_max_bytes: Some(0), ..guest }), 0, "memory_max of 0 means unlimited");
    }

    #[test]
    fn an_image_must_be_a_regular_file() {
        use rustix::fs::{CWD, FileType, Mode, mknodat};
        let path = std::env::temp_dir().join(format!("nomadd-qemu-{}.pipe", std::process::id()));
        mknodat(CWD, &path, FileType::Fifo, Mode::from(0o600), 0).unwrap();
        assert_eq!(detect_format(&path).unwrap_err().to_string(), "it is not a regular file");
        fs::remove_file(path).unwrap();
    }

    #[test]
    fn job_environment_does_not_reach_the_emulator() {
        if should_skip() {
            return;
        }
        let mut task = test_task_context(json!({"image_path": "bin/env"}));
        task.env.extend(["LD_PRELOAD", "NOMAD_ALLOC_ID"].map(|name| (name.to_owned(), "x".to_owned())));
        let driver = Qemu { config: QemuConfig::default(), is_installed: true };
        let names: Vec<String> = driver.prepare(task).unwrap().env.into_keys().collect();
        assert_eq!(names, ["NOMAD_ALLOC_ID", "PATH"]);
    }

    #[test]
    fn images_emulators_and_arguments_outside_the_allowlists_are_rejected() {
        if should_skip() {
            return;
        }
        let check = |plugin_config: QemuConfig, config: Value, expected: &str| {
            let error = prepare(plugin_config, config).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        let defaults = QemuConfig::default;
        check(
            defaults(),
            json!({"image_path": "/etc/passwd"}),
            "outside the task directory, the shared alloc directory and the agent's image_paths",
        );
        check(defaults(), json!({"image_path": "../etc/passwd"}), "outside the task directory");
        check(defaults(), json!({"image_path": "no/such"}), "which cannot be opened");
        check(defaults(), json!({"emulator": "sh"}), "\"emulator\" of driver \"qemu\" is \"sh\"");
        let arm_only = QemuConfig { emulators_allowlist: vec!["qemu-system-arm".into()], ..defaults() };
        check(arm_only, json!({}), "is \"qemu-system-x86_64\", which the agent does not allow");
        check(defaults(), json!({"accelerator": "tcg,x=y"}), "must be one word");
        check(defaults(), json!({"drive_interface": "usb"}), "must be one of");
        check(defaults(), json!({"port_map": {"web": 80}}), "names \"web\", which is not a port of the group");
        let plugin_config = QemuConfig { args_allowlist: vec!["-smp".into(), "-usb".into()], ..defaults() };
        assert!(prepare(plugin_config.clone(), json!({"args": ["--smp", "2"]})).is_ok());
        for preceding_args in ["", "-smp 2", "-usb", "-smp -smp"] {
            let args: Vec<&str> = preceding_args.split_whitespace().chain(["/dev/sda"]).collect();
            check(
                plugin_config.clone(),
                json!({"args": args}),
                "contains \"/dev/sda\", which the agent's args_allowlist",
            );
        }
        check(
            plugin_config,
            json!({"args": ["-drive=x"]}),
            "contains \"-drive=x\", which the agent's args_allowlist does not include",
        );
        let plugin_config = QemuConfig { image_paths: vec!["/etc".into()], ..defaults() };
        assert!(prepare(plugin_config, json!({"image_path": "/etc/passwd"})).is_ok());
        // The context's shared directory is /tmp.
        let shared = format!("/tmp/nomadd-qemu-{}.img", std::process::id());
        fs::write(&shared, "").unwrap();
        assert!(prepare(defaults(), json!({"image_path": format!("..{shared}")})).is_ok());
        // A backing file, and an external data file.
        for (offset, byte) in [(15, 104), (79, 4)] {
            let mut disk = b"QFI\xfb\0\0\0\x03".to_vec();
            disk.resize(104, 0);
            disk[offset] = byte;
            fs::write(&shared, disk).unwrap();
            check(defaults(), json!({"image_path": format!("..{shared}")}), "which refers to other files");
        }
        std::os::unix::fs::symlink("/etc/passwd", format!("{shared}.link")).unwrap();
        check(defaults(), json!({"image_path": format!("{shared}.link")}), "outside the task directory");
        fs::remove_file(format!("{shared}.link")).unwrap();
        fs::remove_file(shared).unwrap();
    }
}
