//! Builds a container's process specification from the task's `config` and the image's defaults.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use nomadd_oci::{ImageConfig, ImageStore};
use nomadd_supervisor::container::{
    Access, ContainerMountSource, ContainerSpec, ContainerUser, DEFAULT_APPARMOR_PROFILE, Device, Init, Mount,
    NamespaceMode, Network, NewPrivileges, PrivilegeMode, Propagation, Recursion, Seccomp, StdioMode,
    is_apparmor_profile_loaded, task_mounts,
};
use nomadd_supervisor::{Limits, ProcessSpec, Rlimit, signals};
use nomadd_taskconfig::docker::mounts::{MountConfig, MountSource, read as read_mounts};
use nomadd_taskconfig::docker::options::{self, NetworkMode, SysctlNamespace};
use nomadd_taskconfig::docker::{keys, podman};
use nomadd_taskconfig::isolation::is_normal_absolute;
use nomadd_taskconfig::resources;

use super::files::{self, NameResolution};
use super::lifecycle::{self, ImageLifecycle};
use super::mounts::{self, MountSources};
use super::settings::DockerConfig;
use super::{capability, devices, filesystem_mounts, seccomp, user, volume};
use crate::isolation::{self, sort_outermost_first, volume_mounts};
use crate::registry::PrepareError;
use crate::schema::ConfigReader;
use crate::task::{KillSignalOrigin, TaskContext};

/// The default `PATH`, if neither the image nor the task sets one.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The capability to listen on ports below 1024.
const NET_BIND_SERVICE: &str = "CAP_NET_BIND_SERVICE";
/// VPN images create this device with mknod, but such a node cannot be opened here, so the host's is passed in.
const TUN_DEVICE: &str = "/dev/net/tun";

/// The inputs of a container's process specification.
pub struct SpecInputs<'a> {
    pub plugin_config: &'a DockerConfig,
    pub store: &'a ImageStore,
    pub image_helper: &'a Path,
    pub config: &'a ConfigReader<'a>,
    pub image: &'a ImageConfig,
    pub rootfs: &'a Path,
}

impl SpecInputs<'_> {
    /// Builds the process specification, and stores the image's lifecycle settings next to the root file system.
    pub fn build(&self, task: TaskContext) -> Result<ProcessSpec, PrepareError> {
        let TaskContext {
            id,
            labels,
            config: _,
            mut env,
            user,
            task_directory,
            shared_directory,
            volumes,
            network,
            image: _,
            mut limits,
            mut log,
            state_directory,
            kill_signal,
            kill_signal_origin,
            kill_timeout,
        } = task;
        let config = self.config;
        let requested_user = user
            .filter(|user| !user.is_empty())
            .or(podman::keep_id_user(config)?)
            .unwrap_or_else(|| self.image.user.clone());
        let resolved_user = user::lookup(self.rootfs, &requested_user, &config.strings("group_add"))
            .map_err(|reason| PrepareError::User { user: requested_user.clone(), reason })?;

        let mut container = ContainerSpec::new(self.rootfs);
        self.apply_namespaces(&mut container, network.namespace.clone())?;
        let host_network = container.namespaces.network == Network::Host;
        self.check_ports(&env, host_network)?;
        let hostname = self.hostname(network.hostname, host_network, &labels.job)?;
        if container.namespaces.uts == NamespaceMode::Private {
            container.hostname = Some(hostname.clone());
        }
        self.apply_privileges(&mut container, &task_directory)?;
        container.streams = match (config.is_true("tty"), config.is_true("interactive")) {
            (true, _) => StdioMode::Terminal,
            (false, true) => StdioMode::StdinOpen,
            (false, false) => StdioMode::Logged,
        };
        container.sysctl = self.sysctl(&container)?;
        container.devices = self.devices(&container)?;
        container.apparmor = self.apparmor()?;
        if let Some(size) = options::positive_size(config, "shm_size")? {
            container.shm_size = size;
        }
        container.root_access = if config.is_true("readonly_rootfs") { Access::ReadOnly } else { Access::ReadWrite };
        container.init = if config.is_true("init") { Init::Minimal } else { Init::Task };
        container.user = ContainerUser {
            uid: resolved_user.uid,
            gid: resolved_user.gid,
            groups: resolved_user.groups,
            is_dynamic: false,
        };

        let allocation_dir = shared_directory.parent().unwrap_or(&shared_directory);
        let mut all_mounts = task_mounts(allocation_dir, &task_directory, &shared_directory);
        let container_directory = self.rootfs.parent().unwrap_or(self.rootfs);
        let name_resolution = NameResolution::read(config, files::host_gateway(&network.files, host_network))?
            .with_default_servers(&self.plugin_config.dns_servers);
        let address = (!host_network).then_some(network.address.as_str());
        let files = name_resolution.write(container_directory, &network.files, &hostname, address);
        let files = files.map_err(|error| self.local_io_error("write /etc/hosts for", &error))?;
        let sources = MountSources {
            allocation_dir,
            task_directory: &task_directory,
            shared_directory: &shared_directory,
            volumes_enabled: self.plugin_config.volumes_enabled,
        };
        let mut requested_mounts = Vec::new();
        for (number, (key, requested)) in read_mounts(config)?.into_iter().enumerate() {
            requested_mounts.push(self.resolve_mount(key, &requested, &sources, (&id.cgroup_name(), number))?);
        }
        requested_mounts.extend(volume_mounts(volumes)?);
        // As in Docker, the generated files are mounted over those of a mounted /etc, unless that is read-only and may
        // lack the mount points.
        if !requested_mounts.iter().any(|mount| mount.target == Path::new("/etc") && mount.access == Access::ReadOnly) {
            all_mounts.extend(files);
        }
        all_mounts.extend(requested_mounts);
        self.add_image_volumes(&container, &mut all_mounts, container_directory)?;
        sort_outermost_first(&mut all_mounts);
        container.mounts.extend(all_mounts);

        let default_env = self.default_env(resolved_user.home.as_deref(), &hostname);
        lifecycle::add_env_defaults(&mut env, &default_env);
        let argv = self.argv()?;
        let working_directory = self.working_directory();
        let program = program_path(&argv, &working_directory);
        self.apply_limits(&mut limits)?;
        self.apply_cpu_limit(&mut limits)?;
        self.apply_logging(&mut log)?;
        self.write_labels(container_directory, &labels)?;
        let lifecycle = self.lifecycle(kill_signal_origin, default_env)?;
        lifecycle
            .write(container_directory)
            .map_err(|error| self.local_io_error("save the health check of", &error))?;
        Ok(ProcessSpec {
            id,
            labels,
            program,
            argv,
            env,
            user: None,
            working_directory,
            rlimits: self.rlimits()?,
            oom_score_adj: self.oom_score_adj()?,
            container: Some(Box::new(container)),
            mounts: Vec::new(),
            network_namespace: None,
            log,
            limits,
            cgroup_override: None,
            umask: 0o022,
            state_directory,
            kill_signal: lifecycle.stop_signal.unwrap_or(kill_signal),
            kill_timeout,
        })
    }

    /// Collects the image settings that apply while the container runs.
    fn lifecycle(&self, signal_origin: KillSignalOrigin, env: Vec<String>) -> Result<ImageLifecycle, PrepareError> {
        let (config, image) = (self.config, self.image);
        let image_signal = Some(image.stop_signal.as_str())
            .filter(|name| !name.is_empty() && signal_origin == KillSignalOrigin::Driver);
        let parse_signal = |name: &str| {
            signals::parse_signal(name).ok_or_else(|| PrepareError::Image {
                operation: "use",
                image: config.string("image"),
                reason: format!("its STOPSIGNAL {name:?} is not a valid signal; set the task's kill_signal"),
                recoverable: false,
            })
        };
        let mut disabled = false;
        for block in config.blocks("healthchecks", &keys::HEALTHCHECKS)? {
            disabled |= block.is_true("disable");
        }
        Ok(ImageLifecycle {
            image: config.string("image"),
            stop_signal: image_signal.map(parse_signal).transpose()?,
            healthcheck: image.healthcheck.clone().filter(|_| !disabled),
            env,
        })
    }

    /// Applies `cpu_hard_limit`, which caps the task at its `cpu`.
    fn apply_cpu_limit(&self, limits: &mut Limits) -> Result<(), PrepareError> {
        let config = self.config;
        let period = options::cpu_period(config)?;
        if config.is_true("cpu_hard_limit") {
            let reason = "needs cpu in the task's resources, and a host with a known CPU frequency";
            let quota = limits.quota_from_shares().ok_or_else(|| config.error("cpu_hard_limit", reason))?;
            (limits.cpu_quota, limits.cpu_period) = (Some(quota), period);
        }
        Ok(())
    }

    /// Builds the argument list as Docker does: a task's `entrypoint` also discards the image's `CMD`.
    fn argv(&self) -> Result<Vec<OsString>, PrepareError> {
        let (config, image) = (self.config, self.image);
        let (command, args) = (config.string("command"), config.strings("args"));
        let mut task_argv: Vec<String> = if command.is_empty() { Vec::new() } else { vec![command] };
        task_argv.extend(args);
        let entrypoint = config.strings("entrypoint");
        let argv = match (&entrypoint[..], task_argv.is_empty()) {
            ([], true) => [image.entrypoint.clone(), image.cmd.clone()].concat(),
            ([], false) => [image.entrypoint.clone(), task_argv].concat(),
            // `entrypoint = [""]` clears the image's entrypoint.
            ([only], _) if only.is_empty() => task_argv,
            _ => [entrypoint, task_argv].concat(),
        };
        if argv.first().is_none_or(String::is_empty) {
            return Err(config.error("command", "must be set: the image has no ENTRYPOINT or CMD").into());
        }
        Ok(argv.into_iter().map(OsString::from).collect())
    }

    fn working_directory(&self) -> PathBuf {
        let candidates =
            [self.config.string("work_dir"), self.config.string("working_dir"), self.image.working_dir.clone()];
        let path_in_image = candidates.into_iter().find(|path| !path.is_empty()).unwrap_or_default();
        Path::new("/").join(path_in_image)
    }

    /// Returns the defaults that the task's variables override: the image's, then `PATH`, `HOME` and `HOSTNAME`.
    fn default_env(&self, home: Option<&str>, hostname: &str) -> Vec<String> {
        let defaults = [("PATH", DEFAULT_PATH), ("HOME", home.unwrap_or("/")), ("HOSTNAME", hostname)];
        let defaults = defaults.map(|(name, value)| format!("{name}={value}"));
        lifecycle::dedup_env(self.image.env.iter().cloned().chain(defaults))
    }

    fn apply_namespaces(
        &self,
        container: &mut ContainerSpec,
        group_netns: Option<PathBuf>,
    ) -> Result<(), PrepareError> {
        let config = self.config;
        let checked_mode = |key: &'static str, allowed_modes_key: &str| {
            let requested = isolation::to_supervisor_mode(options::namespace_mode(config, key)?);
            let allowed = self.plugin_config.allowed_modes.get(allowed_modes_key);
            if requested == NamespaceMode::Host
                && allowed.is_some_and(|allowed| !allowed.iter().any(|mode| mode == "host"))
            {
                return Err(config.error(key, "is \"host\", which the agent's allowed_modes does not allow"));
            }
            Ok(requested)
        };
        container.namespaces.pid = checked_mode("pid_mode", "pid")?;
        container.namespaces.ipc = checked_mode("ipc_mode", "ipc")?;
        container.namespaces.uts = checked_mode("uts_mode", "uts")?;
        // Containers always share the host's user namespace, so only the check against `allowed_modes` matters.
        checked_mode("userns_mode", "userns")?;
        container.namespaces.cgroup = checked_mode("cgroupns", "cgroup")?;
        container.namespaces.network = match (options::network_mode(config)?, group_netns) {
            (NetworkMode::Default | NetworkMode::Host, None) => Network::Host,
            (NetworkMode::None, None) => Network::None,
            (NetworkMode::Default, Some(path)) => Network::Path(path),
            (_, Some(_)) => {
                let mode = config.string("network_mode");
                let reason = format!("is {mode:?}, but the group has its own network: remove one of them");
                return Err(config.error("network_mode", &reason).into());
            }
        };
        Ok(())
    }

    /// Checks `ports` and `port_map` against the network. Host networking cannot remap a port; in a group network `to`
    /// does.
    fn check_ports(&self, env: &BTreeMap<String, String>, host_network: bool) -> Result<(), PrepareError> {
        let config = self.config;
        let port = |kind: &str, label: &str| {
            let name = format!("{kind}_{}", label.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
            env.get(&name).or_else(|| env.get(&format!("{kind}_{label}"))).cloned()
        };
        for label in config.strings("ports") {
            if port("NOMAD_HOST_PORT", &label).is_none() {
                let reason = format!("names {label:?}, but the group's network has no such port");
                return Err(config.error("ports", &reason).into());
            }
        }
        for (label, container_port) in config.map("port_map") {
            let Some(host_port) = port("NOMAD_HOST_PORT", &label) else {
                let reason = format!("names {label:?}, but neither the task's nor the group's network has such a port");
                return Err(config.error("port_map", &reason).into());
            };
            if host_network && host_port != container_port {
                let reason = format!(
                    "maps {label:?} to {container_port}, but in the host's network the port is {host_port}: use network {{ \
                     mode = \"bridge\" }} with to = {container_port} in the group"
                );
                return Err(config.error("port_map", &reason).into());
            }
            let mapped = port("NOMAD_PORT", &label).filter(|mapped| *mapped != container_port);
            if let Some(mapped) = mapped.filter(|_| !host_network) {
                let reason = format!(
                    "maps {label:?} to {container_port}, but the group's network maps it to {mapped}: set to = {container_port} in the \
                     group's port {label:?}"
                );
                return Err(config.error("port_map", &reason).into());
            }
        }
        Ok(())
    }

    fn hostname(
        &self,
        network_hostname: Option<String>,
        host_network: bool,
        job: &str,
    ) -> Result<String, PrepareError> {
        let configured = options::hostname(self.config)?;
        let host_hostname = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let sanitize = |c| if options::is_hostname_char(c) { c } else { '-' };
        let from_job_name = || job.chars().map(sanitize).take(63).collect::<String>();
        Ok(match (configured.is_empty(), network_hostname) {
            (false, _) => configured,
            (true, Some(network_hostname)) => network_hostname,
            (true, None) if host_network => host_hostname(),
            (true, None) => from_job_name(),
        })
    }

    /// Sets the capabilities, the seccomp filter, `no_new_privs` and privileged mode.
    fn apply_privileges(&self, container: &mut ContainerSpec, task_directory: &Path) -> Result<(), PrepareError> {
        let config = self.config;
        let options: Vec<_> =
            config.strings("security_opt").iter().map(|option| option.replacen(':', "=", 1)).collect();
        let has_option = |expected: &str| options.iter().any(|option| option == expected);
        let allow_new_privileges = has_option("no-new-privileges=false");
        container.new_privileges = if allow_new_privileges { NewPrivileges::Allow } else { NewPrivileges::Deny };
        let granted = capability::resolve(
            &self.plugin_config.allow_caps,
            &config.strings("cap_add"),
            &config.strings("cap_drop"),
        );
        container.capabilities = granted.map_err(|reason| config.error("cap_add", &reason))?;
        // In Docker's default network any user can bind any port, and images rely on that: haproxy serves port 80
        // without root.
        let replaces_docker_bridge =
            container.namespaces.network == Network::Host && options::network_mode(config)? == NetworkMode::Default;
        if replaces_docker_bridge && container.capabilities.contains(NET_BIND_SERVICE) {
            container.ambient_capabilities.insert(NET_BIND_SERVICE.to_owned());
        }
        let mut filter = Seccomp::Default;
        if config.is_true("privileged") {
            if !self.plugin_config.allow_privileged {
                let reason = "is true, which the agent does not allow: set allow_privileged = true in its plugin \"docker\" \
                     block";
                return Err(config.error("privileged", reason).into());
            }
            container.privileged = PrivilegeMode::Privileged;
            container.capabilities = capability::all_names();
            filter = Seccomp::Off;
            container.new_privileges = NewPrivileges::Allow;
            container.masked_paths.clear();
            container.readonly_paths.clear();
            for mount in &mut container.mounts {
                mount.access = Access::ReadWrite;
            }
        }
        let profile = options.iter().rev().find_map(|option| option.strip_prefix("seccomp="));
        container.seccomp = match profile {
            None => filter,
            Some("unconfined") => Seccomp::Off,
            Some(path) => {
                let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
                let target = seccomp::ProfileTarget { capabilities: &container.capabilities, kernel: &kernel };
                let loaded = seccomp::load(path, task_directory, target);
                loaded.map_err(|reason| config.error("security_opt", &reason))?
            }
        };
        Ok(())
    }

    /// Returns the sysctls, rejecting those of namespaces that the container shares with the host.
    fn sysctl(&self, container: &ContainerSpec) -> Result<BTreeMap<String, String>, PrepareError> {
        let is_private = |namespace| match namespace {
            SysctlNamespace::Network => container.namespaces.network != Network::Host,
            SysctlNamespace::Ipc => container.namespaces.ipc == NamespaceMode::Private,
        };
        let checked =
            options::sysctl(self.config)?.into_iter().map(|(name, (value, namespace))| match is_private(namespace) {
                true => Ok((name, value)),
                false => Err(options::host_sysctl_error(self.config, &name).into()),
            });
        checked.collect()
    }

    /// Returns the task's AppArmor profile, or else the one that nomadd's packages install, if the host has loaded it.
    fn apparmor(&self) -> Result<Option<String>, PrepareError> {
        match options::apparmor_profile(self.config) {
            Some(name) if name == "unconfined" => Ok(None),
            Some(name) if is_apparmor_profile_loaded(&name) => Ok(Some(name)),
            Some(name) => {
                let key = if self.config.has("apparmor_profile") { "apparmor_profile" } else { "security_opt" };
                let reason = format!(
                    "names the AppArmor profile {name:?}, which this host has not loaded: load it with apparmor_parser"
                );
                Err(self.config.error(key, &reason).into())
            }
            None if self.config.is_true("privileged") => Ok(None),
            None => {
                Ok(is_apparmor_profile_loaded(DEFAULT_APPARMOR_PROFILE).then(|| DEFAULT_APPARMOR_PROFILE.to_owned()))
            }
        }
    }

    fn devices(&self, container: &ContainerSpec) -> Result<Vec<Device>, PrepareError> {
        let device = |(host, target): (String, String)| Device { host_path: host.into(), target: target.into() };
        let mut devices: Vec<_> = options::devices(self.config)?.into_iter().map(device).collect();
        let manages_own_network =
            container.capabilities.contains("CAP_NET_ADMIN") && container.namespaces.network != Network::Host;
        let has_tun = devices.iter().any(|device| Path::new(TUN_DEVICE).starts_with(&device.target));
        if manages_own_network && !has_tun && Path::new(TUN_DEVICE).exists() {
            devices.push(Device { host_path: TUN_DEVICE.into(), target: TUN_DEVICE.into() });
        }
        for device in &mut devices {
            // Resolve links now, so that the program that creates the container opens the device that was checked.
            // Tasks can change links in the host's /dev/shm.
            device.host_path = std::fs::canonicalize(&device.host_path).map_err(|_| {
                let reason = format!("names {:?}, which this host does not have", device.host_path);
                self.config.error("devices", &reason)
            })?;
        }
        if let Some(sensitive) = devices.iter().find(|device| devices::exposes_host(&device.host_path))
            && !self.plugin_config.allow_privileged
        {
            let reason = format!(
                "names {:?}, which exposes the host's files, memory or terminals; to allow that, set \
                 allow_privileged = true in the agent's plugin \"docker\" block",
                sensitive.host_path
            );
            return Err(self.config.error("devices", &reason).into());
        }
        if self.config.is_true("privileged") {
            let host_devices = devices::host_devices().into_iter();
            let host_devices: Vec<_> = host_devices
                .filter(|candidate| !devices.iter().any(|configured| configured.target == candidate.target))
                .collect();
            devices.extend(host_devices);
        }
        Ok(devices)
    }

    /// Resolves the `number`th mount of the container `id`, creating its volume if necessary.
    fn resolve_mount(
        &self,
        key: &str,
        mount_config: &MountConfig,
        sources: &MountSources<'_>,
        (id, number): (&str, usize),
    ) -> Result<Mount, PrepareError> {
        let reject = |reason: String| self.config.error(key, &reason);
        let copy_from = |copy_image_files: bool| copy_image_files.then_some(mount_config.container_path.as_path());
        let bind = |path: std::io::Result<PathBuf>| match path {
            Ok(path) => Ok(ContainerMountSource::Bind { path, recursion: Recursion::Recursive }),
            Err(error) => Err(self.local_io_error("create a volume for", &error)),
        };
        let source = match &mount_config.source {
            MountSource::Tmpfs(options) => mounts::tmpfs_source(*options),
            MountSource::Path(path) => sources.resolve(path).map_err(reject)?,
            MountSource::Volume { name: Some(name), copy_image_files } => {
                sources.require_volumes_enabled(&format!("the volume {name:?}")).map_err(reject)?;
                bind(volume::open_named(
                    self.store,
                    name,
                    self.rootfs,
                    copy_from(*copy_image_files),
                    self.image_helper,
                ))?
            }
            MountSource::Volume { name: None, copy_image_files } => {
                let path = self.rootfs.with_file_name(format!("mount.{number}"));
                bind(
                    volume::create_anonymous(&path, self.rootfs, copy_from(*copy_image_files), self.image_helper)
                        .map(|()| path),
                )?
            }
            MountSource::Filesystem { filesystem, copy_image_files } => {
                sources.require_volumes_enabled(&format!("the file system {:?}", filesystem.device)).map_err(reject)?;
                let copy_from = copy_from(*copy_image_files && !mount_config.readonly);
                let mounted = filesystem_mounts::mount(self.store, id, number, filesystem);
                bind(mounted.and_then(|path| {
                    volume::fill_if_empty(&path, self.rootfs, copy_from, self.image_helper).map(|()| path)
                }))?
            }
        };
        let mount = mounts::build_mount(mount_config, source);
        // A volume may be on a separate disk that is not mounted.
        if let ContainerMountSource::Bind { path, .. } = &mount.source
            && let Some(missing) = nomadd_runtime::mounts::missing_mount_error(path)
        {
            return Err(PrepareError::NotMounted(missing));
        }
        Ok(mount)
    }

    /// Adds anonymous volumes for the image's `VOLUME`s where the root file system is not enough. They must stay
    /// writable under a read-only root, and Docker-in-Docker mounts overlays there, which the kernel rejects on top of
    /// another overlay.
    fn add_image_volumes(
        &self,
        container: &ContainerSpec,
        extra_mounts: &mut Vec<Mount>,
        container_directory: &Path,
    ) -> Result<(), PrepareError> {
        if container.root_access == Access::ReadWrite && container.privileged == PrivilegeMode::Unprivileged {
            return Ok(());
        }
        for (number, target) in self.image.volumes.iter().enumerate().take(64) {
            let target = Path::new("/").join(target);
            let is_mounted = container.mounts.iter().chain(extra_mounts.iter()).any(|mount| mount.target == target);
            if is_mounted || !is_normal_absolute(&target) {
                continue;
            }
            let path = container_directory.join(format!("volume.{number}"));
            let created = volume::create_anonymous(&path, self.rootfs, Some(&target), self.image_helper);
            created.map_err(|error| self.local_io_error("create a VOLUME of", &error))?;
            let source = ContainerMountSource::Bind { path, recursion: Recursion::NonRecursive };
            let propagation = Propagation::Private;
            extra_mounts.push(Mount {
                target,
                source,
                access: Access::ReadWrite,
                propagation,
                flags: Default::default(),
            });
        }
        Ok(())
    }

    fn rlimits(&self) -> Result<Vec<Rlimit>, PrepareError> {
        let limits = resources::ulimit(self.config)?;
        let may_raise_priority =
            self.plugin_config.allow_caps.contains("CAP_SYS_NICE") || self.config.is_true("privileged");
        if !may_raise_priority && limits.iter().any(resources::raises_priority) {
            let reason = format!(
                "{}, but the agent's allow_caps does not include CAP_SYS_NICE",
                resources::RAISES_PRIORITY_REASON
            );
            return Err(self.config.error("ulimit", &reason).into());
        }
        Ok(crate::resources::rlimits(limits))
    }

    fn apply_limits(&self, limits: &mut Limits) -> Result<(), PrepareError> {
        let config = self.config;
        if let Some(hard) = options::positive_size(config, "memory_hard_limit")? {
            limits.memory_max_bytes = Some(hard << 20);
        }
        if let Some(reserved) = options::positive_size(config, "memory_reservation")? {
            // This lowers the task's reservation and leaves the hard limit unchanged.
            limits.memory_max_bytes = Some(limits.hard_memory_limit().unwrap_or(0));
            limits.memory_bytes = Some(limits.memory_bytes.map_or(reserved, |requested| requested.min(reserved)));
        }
        if let Some(cores) = options::cpuset_cpus(config)? {
            if limits.cores.is_some() {
                let reason = "cannot be combined with cores in the task's resources";
                return Err(config.error("cpuset_cpus", reason).into());
            }
            limits.cores = Some(cores);
        }
        let max = Some(self.plugin_config.pids_limit).filter(|max| *max > 0);
        limits.pids = options::pids_limit(config)?.or(max);
        if let (Some(max), Some(requested_pids)) =
            (max, limits.pids.filter(|requested_pids| Some(*requested_pids) > max))
        {
            let reason = format!("is {requested_pids}, but the agent's pids_limit is {max}");
            return Err(config.error("pids_limit", &reason).into());
        }
        Ok(())
    }

    fn apply_logging(&self, log: &mut nomadd_supervisor::LogSpec) -> Result<(), PrepareError> {
        log.disabled |= self.plugin_config.disable_log_collection;
        for logging in self.config.blocks("logging", &keys::LOGGING)? {
            log.disabled |= logging.string("type") == "none" || logging.string("driver") == "none";
        }
        Ok(())
    }

    fn oom_score_adj(&self) -> Result<i32, PrepareError> {
        let requested = options::oom_score_adj(self.config)?.unwrap_or(self.plugin_config.oom_score_adj);
        let valid = i32::try_from(requested).ok().filter(|score| (0..=1000).contains(score));
        let reason = || format!("must be between 0 and 1000, but the agent's plugin block sets {requested}");
        Ok(valid.ok_or_else(|| self.config.error("oom_score_adj", &reason()))?)
    }

    /// Writes the labels next to the root file system for external tools. The agent never reads them.
    fn write_labels(
        &self,
        container_directory: &Path,
        labels: &nomadd_supervisor::TaskLabels,
    ) -> Result<(), PrepareError> {
        let mut merged = self.image.labels.clone();
        merged.extend(self.config.map("labels"));
        let extra = [
            ("job_id", "com.hashicorp.nomad.job_id", &labels.job),
            ("job_name", "com.hashicorp.nomad.job_name", &labels.job),
            ("task_group_name", "com.hashicorp.nomad.task_group_name", &labels.group),
            ("namespace", "com.hashicorp.nomad.namespace", &labels.namespace),
            ("node_id", "com.hashicorp.nomad.node_id", &labels.node_id),
        ];
        for (name, label, value) in extra {
            if self.plugin_config.extra_labels.iter().any(|enabled| enabled == name || enabled == "*") {
                merged.insert(label.to_owned(), value.clone());
            }
        }
        let text = serde_json::to_vec(&merged).unwrap_or_default();
        let result = std::fs::write(container_directory.join("labels.json"), text);
        result.map_err(|error| self.local_io_error("save the labels of", &error))
    }

    fn local_io_error(&self, operation: &'static str, error: &std::io::Error) -> PrepareError {
        PrepareError::Image {
            operation,
            image: self.config.string("image"),
            reason: nomadd_text::error_chain(error),
            recoverable: true,
        }
    }
}

/// Returns the program to execute. A relative path is joined to the working directory; a bare name is looked up in the
/// container later.
fn program_path(argv: &[OsString], working_directory: &Path) -> PathBuf {
    let first = argv.first().map(PathBuf::from).unwrap_or_default();
    match first.components().count() > 1 && first.is_relative() {
        true => working_directory.join(first),
        false => first,
    }
}

#[cfg(test)]
mod tests;
