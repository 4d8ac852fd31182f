//! Tests of the process specification. An empty directory stands in for the image.

use std::path::PathBuf;

use nomadd_supervisor::container::DEFAULT_SHM_SIZE;
use serde_json::{Value, json};

use super::*;
use crate::testing::test_task_context;

struct Fixture {
    config: Value,
    image: ImageConfig,
    plugin_config: DockerConfig,
    customize_task: Box<dyn Fn(&mut TaskContext)>,
}

fn with_config(config: Value) -> Fixture {
    Fixture {
        config,
        image: ImageConfig::default(),
        plugin_config: DockerConfig::default(),
        customize_task: Box::new(|_| ()),
    }
}

impl Fixture {
    fn build_spec(mut self) -> Result<ProcessSpec, String> {
        let temp_dir = std::env::temp_dir().join(format!("nomadd-spec-{}-{:p}", std::process::id(), &self));
        let root = temp_dir.join("root");
        std::fs::create_dir_all(&root).unwrap();
        self.config["image"] = json!("x");
        if self.config.get("command").is_none() && self.image.cmd.is_empty() {
            self.config["command"] = json!("/bin/true");
        }
        let config = ConfigReader::from_interpolated("docker", &keys::KEYS, &self.config).unwrap();
        keys::reject_unsupported(&config).map_err(|error| error.to_string())?;
        let store = ImageStore::from_existing(&temp_dir);
        let mut task = test_task_context(Value::Null);
        (self.customize_task)(&mut task);
        let image_helper = Path::new("/no/helper");
        let inputs = SpecInputs {
            plugin_config: &self.plugin_config,
            store: &store,
            image_helper,
            config: &config,
            image: &self.image,
            rootfs: &root,
        };
        let process = inputs.build(task).map_err(|error| error.to_string());
        std::fs::remove_dir_all(&temp_dir).unwrap();
        process
    }

    fn container(self) -> ContainerSpec {
        *self.build_spec().unwrap().container.unwrap()
    }
}

#[test]
fn entrypoint_command_and_args_combine_as_in_docker() {
    let image = |entrypoint: &[&str], cmd: &[&str]| ImageConfig {
        entrypoint: entrypoint.iter().map(|word| (*word).to_owned()).collect(),
        cmd: cmd.iter().map(|word| (*word).to_owned()).collect(),
        ..ImageConfig::default()
    };
    let check = |config: Value, image_config: ImageConfig, expected: &[&str]| {
        let spec = Fixture { image: image_config, ..with_config(config) }.build_spec().unwrap();
        assert_eq!(spec.argv, expected.iter().map(OsString::from).collect::<Vec<_>>());
    };
    check(json!({}), image(&["/entry"], &["a", "b"]), &["/entry", "a", "b"]);
    check(json!({"args": ["c"]}), image(&["/entry"], &["a"]), &["/entry", "c"]);
    check(json!({"command": "d", "args": ["c"]}), image(&["/entry"], &["a"]), &["/entry", "d", "c"]);
    check(json!({"entrypoint": ["/own", "x"]}), image(&["/entry"], &["a"]), &["/own", "x"]);
    check(json!({"command": "d"}), image(&[], &["a"]), &["d"]);
    check(json!({"entrypoint": [""], "command": "d", "args": ["c"]}), image(&["/entry"], &["a"]), &["d", "c"]);
}

#[test]
fn user_working_directory_and_env_default_to_the_images() {
    let image = ImageConfig {
        user: "33:34".into(),
        env: vec!["PATH=/image".into(), "A=image".into(), "KIND=image".into()],
        working_dir: "/srv".into(),
        cmd: vec!["./run".into()],
        ..ImageConfig::default()
    };
    let spec = Fixture { image: image.clone(), ..with_config(json!({})) }.build_spec().unwrap();
    assert_eq!((spec.program, spec.working_directory), (PathBuf::from("/srv/./run"), PathBuf::from("/srv")));
    assert_eq!((spec.env["A"].as_str(), spec.env["KIND"].as_str(), spec.env["HOME"].as_str()), ("b", "image", "/"));
    let user = spec.container.unwrap().user;
    assert_eq!((user.uid, user.gid), (33, 34));
    let customize_task = Box::new(|task: &mut TaskContext| task.user = Some("7".into()));
    let spec = Fixture { image, customize_task, ..with_config(json!({"work_dir": "/x", "group_add": ["50"]})) }
        .build_spec()
        .unwrap();
    assert_eq!(spec.working_directory, PathBuf::from("/x"));
    let user = spec.container.unwrap().user;
    assert_eq!((user.uid, user.gid, user.groups), (7, 0, vec![50]));
}

#[test]
fn container_is_confined_by_default() {
    let defaults = with_config(json!({})).container();
    assert_eq!((defaults.seccomp, defaults.new_privileges), (Seccomp::Default, NewPrivileges::Deny));
    assert!(
        defaults.masked_paths.len() > 5 && defaults.shm_size == DEFAULT_SHM_SIZE && defaults.capabilities.len() == 13
    );
    let unconfined =
        with_config(json!({"security_opt": ["seccomp=unconfined", "no-new-privileges:false"], "cap_drop": ["all"]}));
    let unconfined = unconfined.container();
    assert_eq!((unconfined.seccomp, unconfined.new_privileges), (Seccomp::Off, NewPrivileges::Allow));
    assert!(unconfined.capabilities.is_empty());
    let plugin_config = DockerConfig { allow_privileged: true, ..DockerConfig::default() };
    let privileged = Fixture { plugin_config, ..with_config(json!({"privileged": true})) }.container();
    assert!(
        privileged.privileged == PrivilegeMode::Privileged
            && privileged.capabilities.len() == 41
            && privileged.masked_paths.is_empty()
    );
    let has_host_device =
        |name: &str| privileged.devices.iter().any(|device| device.target == Path::new("/dev").join(name));
    assert_eq!(has_host_device("fuse"), Path::new("/dev/fuse").exists());
    assert!(!has_host_device("null") && !has_host_device("console") && !has_host_device("pts/0"));
    let shared = with_config(json!({"pid_mode": "host", "ipc_mode": "host", "network_mode": "none", "hostname": "me"}));
    let shared = shared.container();
    assert_eq!((shared.namespaces.pid, shared.namespaces.ipc), (NamespaceMode::Host, NamespaceMode::Host));
    assert_eq!((shared.namespaces.network, shared.hostname.as_deref()), (Network::None, Some("me")));
}

#[test]
fn any_user_can_bind_low_ports_by_default() {
    let ambient_capabilities =
        |config: Value| with_config(config).container().ambient_capabilities.into_iter().collect::<Vec<_>>();
    assert_eq!(ambient_capabilities(json!({})), ["CAP_NET_BIND_SERVICE"]);
    for config in [json!({"network_mode": "host"}), json!({"network_mode": "none"}), json!({"cap_drop": ["all"]})] {
        assert!(ambient_capabilities(config.clone()).is_empty(), "{config}");
    }
}

#[test]
fn mounts_are_ordered_outermost_first_and_task_directories_follow_no_links() {
    let customize_task = Box::new(|task: &mut TaskContext| {
        task.volumes = vec![crate::task::TaskVolume {
            name: "data".into(),
            source: "/srv".into(),
            destination: "/data".into(),
            access: Access::ReadWrite,
            propagation: Propagation::Private,
        }];
    });
    let inner = json!({"mount": {"type": "tmpfs", "target": "/data/inner"}});
    let mounts = Fixture { customize_task, ..with_config(inner) }.container().mounts;
    let index_of = |target: &str| mounts.iter().position(|mount| mount.target == Path::new(target)).unwrap();
    assert!(index_of("/data") < index_of("/data/inner"));
    // In the test context the allocation directory is /, the shared directory /tmp and the task directory /usr.
    for (target, path) in [("/alloc", "tmp"), ("/local", "usr/local"), ("/secrets", "usr/secrets")] {
        let source = ContainerMountSource::BindBeneath { directory: "/".into(), path: path.into() };
        assert_eq!(mounts[index_of(target)].source, source);
    }
}

#[test]
fn a_read_only_etc_mount_keeps_its_own_files() {
    let etc_targets = |config: Value| {
        let targets = with_config(config).container().mounts.into_iter().map(|mount| mount.target);
        targets.filter(|target| target.starts_with("/etc")).collect::<Vec<_>>()
    };
    let files = ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"].map(PathBuf::from);
    assert_eq!(etc_targets(json!({})), files);
    let etc = |readonly: bool| etc_targets(json!({"mount": {"type": "tmpfs", "target": "/etc", "readonly": readonly}}));
    assert_eq!(etc(false), [&[PathBuf::from("/etc")][..], &files].concat());
    assert_eq!(etc(true), [PathBuf::from("/etc")]);
}

#[test]
fn an_image_volume_cannot_name_a_host_path() {
    let volumes = ["/data", "up/../etc", "x\0rw\0private\0\0bind\0/\0below"];
    let volumes = volumes.map(str::to_owned).into();
    let image = ImageConfig { volumes, ..ImageConfig::default() };
    let volume_targets = |config: Value| {
        let plugin_config = DockerConfig { allow_privileged: true, ..DockerConfig::default() };
        let mounts = Fixture { image: image.clone(), plugin_config, ..with_config(config) }.container().mounts;
        let is_volume = |mount: &Mount| {
            matches!(mount.source, ContainerMountSource::Bind { recursion: Recursion::NonRecursive, .. })
        };
        mounts.into_iter().filter(is_volume).map(|mount| mount.target).collect::<Vec<_>>()
    };
    assert_eq!(volume_targets(json!({"readonly_rootfs": true})), [PathBuf::from("/data")]);
    assert_eq!(volume_targets(json!({"privileged": true})), [PathBuf::from("/data")], "overlays cannot be nested");
    assert!(volume_targets(json!({})).is_empty());
}

#[test]
fn applies_task_limits_and_options() {
    let config = json!({"ulimit": {"nofile": "10:20", "core": "0"}, "pids_limit": 50, "memory_hard_limit": 64,
        "cpuset_cpus": "0-1", "oom_score_adj": 5, "init": true, "readonly_rootfs": true, "shm_size": 1000,
        "logging": {"type": "none"}, "devices": [{"host_path": "/dev/zero", "container_path": "/dev/nothing"}]});
    let spec = with_config(config).build_spec().unwrap();
    let limits: Vec<_> = spec.rlimits.iter().map(|limit| (limit.resource, limit.soft, limit.hard)).collect();
    assert_eq!(limits, [(libc::RLIMIT_CORE, 0, 0), (libc::RLIMIT_NOFILE, 10, 20)]);
    assert_eq!((spec.limits.pids, spec.limits.memory_max_bytes), (Some(50), Some(64 << 20)));
    assert_eq!((spec.limits.cores.as_deref(), spec.oom_score_adj, spec.log.disabled), (Some("0-1"), 5, true));
    let container = spec.container.unwrap();
    assert_eq!((container.init, container.root_access, container.shm_size), (Init::Minimal, Access::ReadOnly, 1000));
    assert_eq!(container.devices[0].target, PathBuf::from("/dev/nothing"));
}

#[test]
fn a_ulimit_that_raises_priority_needs_cap_sys_nice() {
    let with_rtprio = || with_config(json!({"ulimit": {"rtprio": "99"}}));
    let error = with_rtprio().build_spec().unwrap_err();
    assert!(error.contains("preempt all other processes, but the agent's allow_caps"), "{error}");
    let plugin_config = DockerConfig { allow_caps: ["CAP_SYS_NICE"].into(), ..DockerConfig::default() };
    assert_eq!(Fixture { plugin_config, ..with_rtprio() }.build_spec().unwrap().rlimits[0].hard, 99);
}

#[test]
fn cpu_hard_limit_caps_a_task_at_its_cpu() {
    let process = |config: Value, mhz: u64| {
        let customize_task = Box::new(move |task: &mut TaskContext| task.limits.cpu_shares = mhz);
        Fixture { customize_task, ..with_config(config) }.build_spec()
    };
    let quota = |config, mhz| process(config, mhz).map(|spec| (spec.limits.cpu_quota, spec.limits.cpu_period)).unwrap();
    // The test context has 2000 MHz cores.
    assert_eq!(quota(json!({"cpu_hard_limit": true}), 500), (Some(250_000), None));
    let config = json!({"cpu_hard_limit": true, "cpu_cfs_period": 50_000});
    assert_eq!(quota(config, 3000), (Some(1_500_000), Some(50_000)));
    assert_eq!(quota(json!({"cpu_cfs_period": 50_000}), 500), (None, None));
    assert!(process(json!({"cpu_hard_limit": true}), 0).unwrap_err().contains("needs cpu in the task's resources"));
    assert!(process(json!({"cpu_cfs_period": 10}), 500).unwrap_err().contains("must be between 1000 and 1000000"));
}

#[test]
fn image_stop_signal_applies_unless_the_job_sets_kill_signal() {
    let signal = |stop_signal: &str, signal_source| {
        let image = ImageConfig { stop_signal: stop_signal.to_owned(), ..ImageConfig::default() };
        let customize_task = Box::new(move |task: &mut TaskContext| task.kill_signal_origin = signal_source);
        Fixture { image, customize_task, ..with_config(json!({})) }.build_spec().map(|spec| spec.kill_signal)
    };
    assert_eq!(signal("SIGQUIT", KillSignalOrigin::Driver), Ok(libc::SIGQUIT));
    assert_eq!(signal("SIGRTMIN+3", KillSignalOrigin::Driver), Ok(37));
    assert_eq!((signal("SIGQUIT", KillSignalOrigin::Job), signal("", KillSignalOrigin::Driver)), (Ok(2), Ok(2)));
    assert!(
        signal("SIGNOPE", KillSignalOrigin::Driver)
            .unwrap_err()
            .contains("its STOPSIGNAL \"SIGNOPE\" is not a valid signal")
    );
}

#[test]
fn unsupported_configurations_are_rejected_with_the_reason() {
    let ports = |env: &'static [(&'static str, &'static str)]| {
        Box::new(move |task: &mut TaskContext| {
            task.env.extend(env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        })
    };
    for (config, reason) in [
        (json!({"privileged": true}), "set allow_privileged = true"),
        (json!({"cap_add": ["sys_admin"]}), "which the agent's allow_caps does not include"),
        (json!({"pid_mode": "container:x"}), "use \"host\" or \"private\""),
        (json!({"network_mode": "container:x"}), "a group network"),
        (json!({"mount": {"type": "volume", "source": "db", "target": "/db"}}), "set volumes { enabled = true }"),
        (json!({"sysctl": {"net.core.somaxconn": "1"}}), "which would affect the whole host"),
        (json!({"sysctl": {"net/../../x": "1"}}), "which would affect the whole host"),
        (json!({"ulimit": {"files": "1"}}), "there is no such limit"),
        (json!({"ulimit": {"nofile": "2:1"}}), "the soft limit is above the hard one"),
        (json!({"devices": [{"host_path": "/etc/shadow"}]}), "both must be below /dev"),
        (json!({"devices": [{"host_path": "/dev/no-such"}]}), "which this host does not have"),
        (json!({"hostname": "a b"}), "a hostname has up to 64"),
        (json!({"ports": ["http"]}), "the group's network has no such port"),
        (json!({"pids_limit": -2}), "must not be negative"),
        (json!({"devices": [{"host_path": "/dev/zero", "cgroup_permissions": "r"}]}), "only rw and rwm are supported"),
        (json!({"runtime": "kata"}), "this agent runs containers itself"),
        (json!({"storage_opt": {"size": "1G"}}), "root file systems are overlays"),
        (json!({"security_opt": ["seccomp=/no/such.json"]}), "names the profile \"/no/such.json\""),
        (json!({"security_opt": ["apparmor=mine"]}), "which this host has not loaded"),
        (json!({"security_opt": ["label=type:x"]}), "supported are no-new-privileges"),
        (json!({"logging": {"type": "syslog"}}), "names the log driver \"syslog\""),
        (json!({"mac_address": "x"}), "remove"),
    ] {
        let error = with_config(config).build_spec().unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    let mapped = |container_port: i32| {
        let customize_task = ports(&[("NOMAD_HOST_PORT_db", "3306")]);
        Fixture { customize_task, ..with_config(json!({"port_map": {"db": container_port}})) }.build_spec()
    };
    assert!(mapped(3306).is_ok());
    assert!(mapped(80).unwrap_err().contains("use network { mode = \"bridge\" } with to = 80"));
    let in_group_network = |mapped_port: &'static str| Fixture {
        customize_task: Box::new(move |task| {
            task.network.namespace = Some("/run/netns/x".into());
            task.env.insert("NOMAD_HOST_PORT_db".into(), "3306".into());
            task.env.insert("NOMAD_PORT_db".into(), mapped_port.into());
        }),
        ..with_config(json!({"port_map": {"db": 80}, "sysctl": {"net.core.somaxconn": "1"}}))
    };
    assert_eq!(in_group_network("80").container().namespaces.network, Network::Path("/run/netns/x".into()));
    assert!(in_group_network("3306").build_spec().unwrap_err().contains("set to = 80 in"));
}
