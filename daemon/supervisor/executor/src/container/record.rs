//! Encodes a container specification in a `KeyValueRecord`, a list of `key value` lines: one line per item, with fields
//! separated by NUL, which no path or name contains.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::{
    Access, BpfInstruction, ContainerMountSource, ContainerSpec, ContainerUser, DevSetup, Device, Init, Mount,
    MountFlags, NamespaceMode, Namespaces, Network, NewPrivileges, PrivilegeMode, Propagation, Recursion, RootSwitch,
    Seccomp, StdioMode,
};
use crate::record::{KeyValueRecord, RecordError};

/// The key that is present only for a dynamic user, an ID that is reserved for one running task.
const DYNAMIC_USER: &str = "container_user_own";
const ACCESS: [(Access, &str); 2] = [(Access::ReadWrite, "rw"), (Access::ReadOnly, "ro")];
const PROPAGATION: [(Propagation, &str); 3] = [
    (Propagation::Private, "private"),
    (Propagation::HostToTask, "host-to-task"),
    (Propagation::Bidirectional, "bidirectional"),
];
const RECURSION: [(Recursion, &str); 2] = [(Recursion::NonRecursive, "only"), (Recursion::Recursive, "below")];
const NEW_PRIVILEGES: [(NewPrivileges, &str); 2] = [(NewPrivileges::Allow, "allow"), (NewPrivileges::Deny, "deny")];
const SECCOMP: [(Seccomp, &str); 2] = [(Seccomp::Off, "off"), (Seccomp::Default, "default")];
const STREAMS: [(StdioMode, &str); 3] =
    [(StdioMode::Logged, "logged"), (StdioMode::StdinOpen, "open"), (StdioMode::Terminal, "terminal")];
const DEV: [(DevSetup, &str); 2] = [(DevSetup::Standard, "own"), (DevSetup::Unmanaged, "mounted")];
const PRIVILEGED: [(PrivilegeMode, &str); 2] =
    [(PrivilegeMode::Unprivileged, "no"), (PrivilegeMode::Privileged, "yes")];
const INIT: [(Init, &str); 2] = [(Init::Task, "task"), (Init::Minimal, "small")];
const ROOT_SWITCH: [(RootSwitch, &str); 2] = [(RootSwitch::PivotRoot, "root"), (RootSwitch::Chroot, "chroot")];

fn keyword_for<T: PartialEq>(keywords: &[(T, &'static str)], value: &T) -> &'static str {
    keywords.iter().find(|(known, _)| known == value).map_or("", |(_, keyword)| keyword)
}

/// Adds one line. A NUL inside a field could inject later fields, such as a mount's host path, so such a line is
/// written empty and every reader rejects it.
fn push_fields(record: &mut KeyValueRecord, key: &str, fields: &[&[u8]]) {
    let are_nul_free = fields.iter().all(|field| !field.contains(&0));
    record.push_bytes(key, &if are_nul_free { fields.join(&0) } else { Vec::new() });
}

fn path_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(OsString::from_vec(bytes.to_vec()))
}

/// A cursor over the fields of one line.
struct FieldCursor<'a> {
    key: &'static str,
    fields: Vec<&'a [u8]>,
}

impl<'a> FieldCursor<'a> {
    fn new(key: &'static str, value: &'a [u8]) -> Self {
        Self { key, fields: value.split(|byte| *byte == 0).rev().collect() }
    }

    fn invalid(&self, value: &[u8]) -> RecordError {
        RecordError::Invalid(self.key, String::from_utf8_lossy(value).into_owned())
    }

    fn next(&mut self) -> Result<&'a [u8], RecordError> {
        self.fields.pop().ok_or_else(|| self.invalid(b"(too short)"))
    }

    fn path(&mut self) -> Result<PathBuf, RecordError> {
        self.next().map(path)
    }

    fn text(&mut self) -> Result<String, RecordError> {
        self.next().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    fn number<T: std::str::FromStr>(&mut self) -> Result<T, RecordError> {
        let text = self.text()?;
        text.parse().map_err(|_| self.invalid(text.as_bytes()))
    }

    fn keyword<T: Clone>(&mut self, keywords: &[(T, &'static str)]) -> Result<T, RecordError> {
        let bytes = self.next()?;
        keywords
            .iter()
            .find(|(_, keyword)| keyword.as_bytes() == bytes)
            .map(|(value, _)| value.clone())
            .ok_or_else(|| self.invalid(bytes))
    }
}

fn require<'a>(record: &'a KeyValueRecord, key: &'static str) -> Result<FieldCursor<'a>, RecordError> {
    record.get_bytes(key).map(|value| FieldCursor::new(key, value)).ok_or(RecordError::Missing(key))
}

fn paths(record: &KeyValueRecord, key: &str) -> Vec<PathBuf> {
    record.get_all(key).map(path).collect()
}

impl Mount {
    /// Adds the mount to a record, under the given key.
    pub fn push_to(&self, record: &mut KeyValueRecord, key: &str) {
        let Self { target, source, access, propagation, flags } = self;
        let MountFlags { nosuid, noexec } = flags;
        let flags = format!("{}{}", if *nosuid { "s" } else { "" }, if *noexec { "x" } else { "" });
        let (access, propagation) = (keyword_for(&ACCESS, access), keyword_for(&PROPAGATION, propagation));
        let mut fields: Vec<&[u8]> =
            vec![path_bytes(target), access.as_bytes(), propagation.as_bytes(), flags.as_bytes()];
        let numbers: [String; 4];
        match source {
            ContainerMountSource::Bind { path, recursion } => {
                fields.extend([b"bind".as_slice(), path_bytes(path), keyword_for(&RECURSION, recursion).as_bytes()]);
            }
            ContainerMountSource::BindBeneath { directory, path } => {
                fields.extend([b"beneath".as_slice(), path_bytes(directory), path_bytes(path)]);
            }
            ContainerMountSource::Tmpfs { size, mode, uid, gid } => {
                let size = size.map_or(String::new(), |size| size.to_string());
                numbers = [size, mode.to_string(), uid.to_string(), gid.to_string()];
                fields.push(b"tmpfs");
                fields.extend(numbers.iter().map(|number| number.as_bytes()));
            }
            ContainerMountSource::Proc => fields.push(b"proc"),
            ContainerMountSource::Sysfs => fields.push(b"sysfs"),
            ContainerMountSource::Cgroup => fields.push(b"cgroup"),
        }
        push_fields(record, key, &fields);
    }

    /// Reads every mount of a record under the given key.
    pub fn all_from_record(record: &KeyValueRecord, key: &'static str) -> Result<Vec<Self>, RecordError> {
        record.get_all(key).map(|value| Self::from_fields(FieldCursor::new(key, value))).collect()
    }

    fn from_fields(mut fields: FieldCursor<'_>) -> Result<Self, RecordError> {
        let target = fields.path()?;
        let access = fields.keyword(&ACCESS)?;
        let propagation = fields.keyword(&PROPAGATION)?;
        let flags = fields.next()?;
        let flags = MountFlags { nosuid: flags.contains(&b's'), noexec: flags.contains(&b'x') };
        let source = match fields.next()? {
            b"bind" => ContainerMountSource::Bind { path: fields.path()?, recursion: fields.keyword(&RECURSION)? },
            b"beneath" => ContainerMountSource::BindBeneath { directory: fields.path()?, path: fields.path()? },
            b"tmpfs" => {
                let size = fields.text()?;
                let size = if size.is_empty() {
                    None
                } else {
                    Some(size.parse().map_err(|_| fields.invalid(size.as_bytes()))?)
                };
                ContainerMountSource::Tmpfs {
                    size,
                    mode: fields.number()?,
                    uid: fields.number()?,
                    gid: fields.number()?,
                }
            }
            b"proc" => ContainerMountSource::Proc,
            b"sysfs" => ContainerMountSource::Sysfs,
            b"cgroup" => ContainerMountSource::Cgroup,
            other => return Err(fields.invalid(other)),
        };
        Ok(Self { target, source, access, propagation, flags })
    }
}

impl NamespaceMode {
    fn push_to(&self, record: &mut KeyValueRecord, key: &str) {
        match self {
            Self::Private => record.push(key, "own"),
            Self::Host => record.push(key, "host"),
            Self::Path(path) => push_fields(record, key, &[b"path", path_bytes(path)]),
        }
    }

    fn from_record(record: &KeyValueRecord, key: &'static str) -> Result<Self, RecordError> {
        let mut fields = require(record, key)?;
        match fields.next()? {
            b"own" => Ok(Self::Private),
            b"host" => Ok(Self::Host),
            b"path" => fields.path().map(Self::Path),
            other => Err(fields.invalid(other)),
        }
    }
}

impl Network {
    fn push_to(&self, record: &mut KeyValueRecord) {
        let key = "container_network";
        match self {
            Self::Host => record.push(key, "host"),
            Self::None => record.push(key, "none"),
            Self::Path(path) => push_fields(record, key, &[b"path", path_bytes(path)]),
        }
    }

    fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        let mut fields = require(record, "container_network")?;
        match fields.next()? {
            b"host" => Ok(Self::Host),
            b"none" => Ok(Self::None),
            b"path" => fields.path().map(Self::Path),
            other => Err(fields.invalid(other)),
        }
    }
}

impl ContainerUser {
    fn push_to(&self, record: &mut KeyValueRecord) {
        let Self { uid, gid, groups, is_dynamic } = self;
        let numbers: Vec<String> = [uid, gid].into_iter().chain(groups).map(u32::to_string).collect();
        record.push("container_user", numbers.join(" "));
        if *is_dynamic {
            record.push(DYNAMIC_USER, "yes");
        }
    }

    fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        let key = "container_user";
        let text = record.get_text(key).ok_or(RecordError::Missing(key))?;
        let numbers: Option<Vec<u32>> = text.split(' ').map(|number| number.parse().ok()).collect();
        match numbers.as_deref() {
            Some([uid, gid, groups @ ..]) => Ok(Self {
                uid: *uid,
                gid: *gid,
                groups: groups.to_vec(),
                is_dynamic: record.get_text(DYNAMIC_USER).is_some(),
            }),
            _ => Err(RecordError::Invalid(key, text)),
        }
    }
}

impl Seccomp {
    /// Releases without custom filters do not recognize this keyword and so reject exec sessions in the task. With a
    /// different filter, a session could do more than the task.
    fn push_to(&self, record: &mut KeyValueRecord) {
        let Self::Program(program) = self else { return record.push("container_seccomp", keyword_for(&SECCOMP, self)) };
        record.push("container_seccomp", "program");
        let bytes = |instruction: &BpfInstruction| {
            let BpfInstruction { code, jump_true, jump_false, value } = *instruction;
            let ([a, b], [c, d, e, f]) = (code.to_le_bytes(), value.to_le_bytes());
            [a, b, jump_true, jump_false, c, d, e, f]
        };
        record.push_bytes("container_filter", &program.iter().flat_map(bytes).collect::<Vec<_>>());
    }

    fn from_record(record: &KeyValueRecord) -> Result<Self, RecordError> {
        let key = "container_filter";
        let Some(bytes) = record.get_bytes(key) else { return require(record, "container_seccomp")?.keyword(&SECCOMP) };
        let (chunks, rest) = bytes.as_chunks::<8>();
        if !rest.is_empty() || chunks.is_empty() {
            return Err(RecordError::Invalid(key, format!("{} bytes", bytes.len())));
        }
        let instruction = |[a, b, jump_true, jump_false, c, d, e, f]: &[u8; 8]| BpfInstruction {
            code: u16::from_le_bytes([*a, *b]),
            jump_true: *jump_true,
            jump_false: *jump_false,
            value: u32::from_le_bytes([*c, *d, *e, *f]),
        };
        Ok(Self::Program(chunks.iter().map(instruction).collect()))
    }
}

impl ContainerSpec {
    /// Adds the container to a record.
    pub fn push_to(&self, record: &mut KeyValueRecord) {
        let Self {
            root,
            root_access,
            mounts,
            namespaces: Namespaces { pid, ipc, uts, cgroup, network },
            hostname,
            user,
            capabilities,
            ambient_capabilities,
            new_privileges,
            seccomp,
            masked_paths,
            readonly_paths,
            sysctl,
            dev,
            devices,
            shm_size,
            privileged,
            init,
            streams,
            search_dirs,
            root_switch,
            apparmor,
        } = self;
        record.push_bytes("container", path_bytes(root));
        record.push("container_access", keyword_for(&ACCESS, root_access));
        for mount in mounts {
            mount.push_to(record, "container_mount");
        }
        for (mode, key) in
            [(pid, "container_pid"), (ipc, "container_ipc"), (uts, "container_uts"), (cgroup, "container_cgroup")]
        {
            mode.push_to(record, key);
        }
        network.push_to(record);
        record.push_if_some("container_hostname", hostname.as_deref());
        user.push_to(record);
        for (list, key) in [(capabilities, "container_capability"), (ambient_capabilities, "container_ambient")] {
            for name in list {
                record.push(key, name);
            }
        }
        record.push("container_new_privileges", keyword_for(&NEW_PRIVILEGES, new_privileges));
        seccomp.push_to(record);
        let lists = [
            (masked_paths, "container_masked"),
            (readonly_paths, "container_readonly"),
            (search_dirs, "container_search"),
        ];
        for (list, key) in lists {
            for path in list {
                record.push_bytes(key, path_bytes(path));
            }
        }
        for (name, value) in sysctl {
            push_fields(record, "container_sysctl", &[name.as_bytes(), value.as_bytes()]);
        }
        record.push("container_dev", keyword_for(&DEV, dev));
        for Device { host_path, target } in devices {
            push_fields(record, "container_device", &[path_bytes(host_path), path_bytes(target)]);
        }
        record.push("container_shm", shm_size);
        record.push("container_privileged", keyword_for(&PRIVILEGED, privileged));
        record.push("container_init", keyword_for(&INIT, init));
        if *streams != StdioMode::default() {
            record.push("container_streams", keyword_for(&STREAMS, streams));
        }
        record.push("container_pivot", keyword_for(&ROOT_SWITCH, root_switch));
        record.push_if_some("container_apparmor", apparmor.as_deref());
    }

    /// Reads the container of a record, if it has one.
    pub fn from_record(record: &KeyValueRecord) -> Result<Option<Self>, RecordError> {
        let Some(root) = record.get_bytes("container") else { return Ok(None) };
        let names = |key| record.get_all(key).map(|name| String::from_utf8_lossy(name).into_owned()).collect();
        let mut sysctl = std::collections::BTreeMap::new();
        for value in record.get_all("container_sysctl") {
            let mut fields = FieldCursor::new("container_sysctl", value);
            sysctl.insert(fields.text()?, fields.text()?);
        }
        let mut devices = Vec::new();
        for value in record.get_all("container_device") {
            let mut fields = FieldCursor::new("container_device", value);
            devices.push(Device { host_path: fields.path()?, target: fields.path()? });
        }
        Ok(Some(Self {
            root: path(root),
            root_access: require(record, "container_access")?.keyword(&ACCESS)?,
            mounts: Mount::all_from_record(record, "container_mount")?,
            namespaces: Namespaces {
                pid: NamespaceMode::from_record(record, "container_pid")?,
                ipc: NamespaceMode::from_record(record, "container_ipc")?,
                uts: NamespaceMode::from_record(record, "container_uts")?,
                cgroup: NamespaceMode::from_record(record, "container_cgroup")?,
                network: Network::from_record(record)?,
            },
            hostname: record.get_text("container_hostname"),
            user: ContainerUser::from_record(record)?,
            capabilities: names("container_capability"),
            ambient_capabilities: names("container_ambient"),
            new_privileges: require(record, "container_new_privileges")?.keyword(&NEW_PRIVILEGES)?,
            seccomp: Seccomp::from_record(record)?,
            masked_paths: paths(record, "container_masked"),
            readonly_paths: paths(record, "container_readonly"),
            sysctl,
            dev: require(record, "container_dev")?.keyword(&DEV)?,
            devices,
            shm_size: record.require("container_shm")?,
            privileged: require(record, "container_privileged")?.keyword(&PRIVILEGED)?,
            init: require(record, "container_init")?.keyword(&INIT)?,
            streams: match record.get_bytes("container_streams") {
                None => StdioMode::default(),
                Some(value) => FieldCursor::new("container_streams", value).keyword(&STREAMS)?,
            },
            search_dirs: paths(record, "container_search"),
            root_switch: require(record, "container_pivot")?.keyword(&ROOT_SWITCH)?,
            apparmor: record.get_text("container_apparmor"),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_round_trips() {
        let mut spec = ContainerSpec::new("/r o o t");
        spec.mounts.push(Mount::bind("/a\nb", "/c", Access::ReadOnly));
        let tmpfs = ContainerMountSource::Tmpfs { size: Some(5), mode: 0o1777, uid: 1, gid: 2 };
        spec.mounts.push(Mount {
            propagation: Propagation::Bidirectional,
            ..Mount::kernel_fs(tmpfs, "/t", Access::ReadWrite)
        });
        let source = ContainerMountSource::BindBeneath { directory: "/d".into(), path: "x".into() };
        spec.mounts.push(Mount { source, ..Mount::bind("", "/t", Access::ReadWrite) });
        spec.namespaces.ipc = NamespaceMode::Path("/proc/1/ns/ipc".into());
        spec.namespaces.network = Network::Path("/run/netns/x".into());
        spec.hostname = Some("h".into());
        spec.apparmor = Some("p".into());
        spec.user = ContainerUser { uid: 1, gid: 2, groups: vec![3, 4], is_dynamic: true };
        spec.ambient_capabilities.insert("CAP_CHOWN".into());
        spec.sysctl.insert("net.core.somaxconn".into(), "1 2".into());
        spec.devices.push(Device { host_path: "/dev/fuse".into(), target: "/dev/f".into() });
        spec.search_dirs = vec!["/local".into()];
        (spec.init, spec.root_switch, spec.seccomp) = (Init::Minimal, RootSwitch::Chroot, Seccomp::Default);
        let round_trip = |spec: &ContainerSpec| {
            let mut record = KeyValueRecord::new("x");
            spec.push_to(&mut record);
            ContainerSpec::from_record(&KeyValueRecord::decode(&record.encode()).unwrap()).unwrap()
        };
        assert_eq!(round_trip(&spec), Some(spec.clone()));
        let instruction = BpfInstruction { code: 0x15, jump_true: 10, jump_false: 92, value: 0x0a5c_0000 };
        (spec.streams, spec.seccomp) = (StdioMode::Terminal, Seccomp::Program(vec![instruction; 3]));
        assert_eq!(round_trip(&spec), Some(spec));
        assert_eq!(ContainerSpec::from_record(&KeyValueRecord::new("x")), Ok(None));
    }

    #[test]
    fn a_field_with_a_nul_byte_is_rejected_and_cannot_inject_fields() {
        let changes: [fn(&mut ContainerSpec); 5] = [
            |spec| spec.mounts.push(Mount::bind("/a", "/x\0rw\0private\0\0bind\0/\0below", Access::ReadOnly)),
            |spec| spec.devices.push(Device { host_path: "/dev/a\0/b".into(), target: "/c".into() }),
            |spec| spec.namespaces.ipc = NamespaceMode::Path("/a\0b".into()),
            |spec| spec.namespaces.network = Network::Path("/a\0b".into()),
            |spec| drop(spec.sysctl.insert("a\0b".into(), "c".into())),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let (mut spec, mut record) = (ContainerSpec::new("/r"), KeyValueRecord::new("x"));
            change(&mut spec);
            spec.push_to(&mut record);
            assert!(ContainerSpec::from_record(&record).is_err(), "{index}");
        }
    }

    #[test]
    fn rejects_an_unknown_keyword() {
        let mut record = KeyValueRecord::new("x");
        record.push("m", "/t\0rw\0private\0\0magic");
        assert_eq!(Mount::all_from_record(&record, "m"), Err(RecordError::Invalid("m", "magic".into())));
    }
}
