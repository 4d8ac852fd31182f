//! Loads custom seccomp profiles in Docker's JSON format (`security_opt = ["seccomp=FILE"]`).
//!
//! This module resolves system call names and the rules' capability and kernel conditions. `Filter::compile` compiles
//! the result to BPF.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nomadd_supervisor::container::Seccomp;
use nomadd_supervisor::container::seccomp::{Comparison, Condition, Filter, Rule};
use serde::Deserialize;

/// The size limit of a profile; Docker's default profile has 15 KB.
const MAX_PROFILE_BYTES: u64 = 1 << 20;

#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: &str = "amd64";
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: &str = "arm64";

/// A parsed profile. Its architecture list is ignored, because the filter denies all calls of non-native architectures.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    #[serde(default)]
    default_errno_ret: Option<u16>,
    #[serde(default)]
    listener_path: String,
    #[serde(default)]
    syscalls: Option<Vec<SyscallRule>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SyscallRule {
    #[serde(default)]
    names: Option<Vec<String>>,
    /// Older profiles have one rule for each call.
    #[serde(default)]
    name: String,
    action: String,
    #[serde(default)]
    errno_ret: Option<u16>,
    #[serde(default)]
    args: Option<Vec<Argument>>,
    #[serde(default)]
    includes: Option<RuleConditions>,
    #[serde(default)]
    excludes: Option<RuleConditions>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

/// The `includes` or `excludes` conditions of a rule.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuleConditions {
    #[serde(default)]
    caps: Option<Vec<String>>,
    #[serde(default)]
    arches: Option<Vec<String>>,
    #[serde(default)]
    min_kernel: Option<String>,
}

/// The container and kernel that a profile is compiled for.
#[derive(Debug, Clone, Copy)]
pub struct ProfileTarget<'a> {
    /// The container's capabilities, such as `CAP_CHOWN`.
    pub capabilities: &'a BTreeSet<String>,
    /// The host's kernel, such as `6.1.0-13-amd64`.
    pub kernel: &'a str,
}

/// Loads a profile from an absolute host path, or a path relative to the task's directories. Errors never quote the
/// file, because a job can name any file on the host.
pub fn load(path: &str, task_directory: &Path, target: ProfileTarget<'_>) -> Result<Seccomp, String> {
    let open = || match Path::new(path).is_absolute() {
        true => File::options().read(true).custom_flags(libc::O_PATH).open(path).and_then(super::reopen_regular_file),
        false => super::open_file(task_directory, path),
    };
    let reject = |reason: &dyn std::fmt::Display| format!("names the profile {path:?}, which cannot be used: {reason}");
    let file = open().map_err(|error| reject(&error))?;
    // Kernel files report a length of zero, and some never end: reading /proc/kmsg would block all task starts on the
    // node.
    if file.metadata().map_err(|error| reject(&error))?.len() == 0 {
        return Err(reject(&"it is empty"));
    }
    let text = nomadd_fs::read_text_from(file, path, MAX_PROFILE_BYTES).map_err(|error| reject(&error.kind))?;
    compile_profile(text.as_bytes(), target).map_err(|reason| reject(&reason))
}

fn compile_profile(text: &[u8], target: ProfileTarget<'_>) -> Result<Seccomp, String> {
    let profile: Profile = serde_json::from_slice(text).map_err(|error| {
        let position = format!("line {}, column {}", error.line(), error.column());
        format!("it is not a seccomp profile in Docker's format ({position})")
    })?;
    let Profile { default_action, default_errno_ret, listener_path, syscalls } = profile;
    if !listener_path.is_empty() {
        return Err("it has a listenerPath, but seccomp notification is not supported".to_owned());
    }
    let default = parse_action(&default_action, default_errno_ret)?;
    let mut rules = Vec::new();
    for syscall_rule in syscalls.unwrap_or_default() {
        let SyscallRule { names, name, action: action_name, errno_ret, args, includes, excludes } = syscall_rule;
        let action = parse_action(&action_name, errno_ret)?;
        let (includes, excludes) = (includes.unwrap_or_default(), excludes.unwrap_or_default());
        // Like Docker, skip rules whose action equals the default.
        if action == default || !includes.matches_all(target) || excludes.matches_any(target) {
            continue;
        }
        let conditions = args.unwrap_or_default().iter().map(Argument::condition).collect::<Result<Vec<_>, _>>()?;
        let mut indexes = BTreeSet::new();
        let has_repeated_argument = !conditions.iter().all(|condition| indexes.insert(condition.argument));
        let names = names.unwrap_or_default().into_iter().chain(Some(name).filter(|name| !name.is_empty()));
        for name in names {
            let Some(number) = syscall_number(&name) else {
                // Profiles list the calls of all architectures. An unknown name may be a newer call: an allow rule for
                // it can be skipped, but a deny rule must not be ignored.
                if is_known_syscall(&name) || action == libc::SECCOMP_RET_ALLOW {
                    continue;
                }
                return Err(format!("it denies the unknown system call {:?}", truncated(&name)));
            };
            match has_repeated_argument {
                // As in Docker, several conditions on one argument become separate rules.
                true => {
                    rules.extend(conditions.iter().map(|single| Rule { number, conditions: vec![*single], action }))
                }
                false => rules.push(Rule { number, conditions: conditions.clone(), action }),
            }
        }
    }
    Ok(Seccomp::Program(Filter { default, rules }.compile()?))
}

fn truncated(text: &str) -> String {
    text.chars().take(40).collect()
}

/// Converts an `SCMP_ACT_*` name to the filter's return value.
fn parse_action(action_name: &str, errno: Option<u16>) -> Result<u32, String> {
    let data = |default_value: i32| u32::from(errno.unwrap_or(default_value as u16));
    Ok(match action_name {
        "SCMP_ACT_ALLOW" => libc::SECCOMP_RET_ALLOW,
        "SCMP_ACT_ERRNO" => libc::SECCOMP_RET_ERRNO | data(libc::EPERM),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => libc::SECCOMP_RET_KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => libc::SECCOMP_RET_KILL_PROCESS,
        "SCMP_ACT_TRAP" => libc::SECCOMP_RET_TRAP,
        "SCMP_ACT_TRACE" => libc::SECCOMP_RET_TRACE | data(libc::EPERM),
        "SCMP_ACT_LOG" => libc::SECCOMP_RET_LOG,
        other => return Err(format!("it has the unsupported action {:?}", truncated(other))),
    })
}

fn syscall_number(name: &str) -> Option<u32> {
    name.parse::<syscalls::Sysno>().ok().map(|number| number.id() as u32)
}

/// Whether the system call exists on any architecture that profiles commonly cover.
fn is_known_syscall(name: &str) -> bool {
    name.parse::<syscalls::x86::Sysno>().is_ok()
        || name.parse::<syscalls::x86_64::Sysno>().is_ok()
        || name.parse::<syscalls::arm::Sysno>().is_ok()
        || name.parse::<syscalls::aarch64::Sysno>().is_ok()
}

impl Argument {
    fn condition(&self) -> Result<Condition, String> {
        let Self { index, value, value_two, op } = self;
        if *index > 5 {
            return Err(format!("it compares argument {index}, but the index must be between 0 and 5"));
        }
        let (comparison, mask, value) = match op.as_str() {
            "SCMP_CMP_NE" => (Comparison::NotEqual, u64::MAX, *value),
            "SCMP_CMP_LT" => (Comparison::Less, u64::MAX, *value),
            "SCMP_CMP_LE" => (Comparison::LessOrEqual, u64::MAX, *value),
            "SCMP_CMP_EQ" => (Comparison::Equal, u64::MAX, *value),
            "SCMP_CMP_GE" => (Comparison::GreaterOrEqual, u64::MAX, *value),
            "SCMP_CMP_GT" => (Comparison::Greater, u64::MAX, *value),
            "SCMP_CMP_MASKED_EQ" => (Comparison::Equal, *value, *value_two),
            other => return Err(format!("it has the unknown operator {:?}", truncated(other))),
        };
        Ok(Condition { argument: *index, comparison, mask, value })
    }
}

impl RuleConditions {
    fn matches_all(&self, target: ProfileTarget<'_>) -> bool {
        let Self { caps, arches, min_kernel } = self;
        caps.iter().flatten().all(|name| target.capabilities.contains(name))
            && arches.as_ref().is_none_or(|names| names.is_empty() || names.iter().any(|name| name == ARCHITECTURE))
            && min_kernel
                .as_ref()
                .is_none_or(|minimum| parse_kernel_version(target.kernel) >= parse_kernel_version(minimum))
    }

    fn matches_any(&self, target: ProfileTarget<'_>) -> bool {
        let Self { caps, arches, min_kernel } = self;
        caps.iter().flatten().any(|name| target.capabilities.contains(name))
            || arches.iter().flatten().any(|name| name == ARCHITECTURE)
            || min_kernel
                .as_ref()
                .is_some_and(|minimum| parse_kernel_version(target.kernel) >= parse_kernel_version(minimum))
    }
}

/// Parses the major and minor number of a kernel version.
fn parse_kernel_version(text: &str) -> (u32, u32) {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nomadd_supervisor::container::seccomp::interpret;
    use serde_json::{Value, json};

    fn compile(profile: &Value, capabilities: &[&str]) -> Result<Seccomp, String> {
        let capabilities = capabilities.iter().map(|name| (*name).to_owned()).collect();
        compile_profile(
            profile.to_string().as_bytes(),
            ProfileTarget { capabilities: &capabilities, kernel: "6.1.0-13-amd64" },
        )
    }

    /// Returns the filter's verdict for a system call.
    fn verdict(profile: &Value, capabilities: &[&str], call: libc::c_long, arguments: [u64; 6]) -> u32 {
        let Seccomp::Program(program) = compile(profile, capabilities).unwrap() else { panic!("no program") };
        interpret(&program, call as u32, arguments)
    }

    const RET_EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;

    #[test]
    fn rules_honor_capability_kernel_and_argument_conditions() {
        let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 1, "archMap": [], "syscalls": [
            {"names": ["read", "socketcall", "not_yet_known"], "action": "SCMP_ACT_ALLOW"},
            {"names": ["mount"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"names": ["clone"], "action": "SCMP_ACT_ALLOW", "excludes": {"caps": ["CAP_SYS_ADMIN"]},
                "args": [{"index": 0, "value": 2_114_060_288, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]},
            {"names": ["ptrace"], "action": "SCMP_ACT_ALLOW", "includes": {"minKernel": "4.8"}},
            {"names": ["bpf"], "action": "SCMP_ACT_ALLOW", "includes": {"minKernel": "99.1"}},
            {"names": ["write"], "action": "SCMP_ACT_ALLOW", "includes": {"arches": ["s390"]}},
            {"name": "clone3", "action": "SCMP_ACT_ERRNO", "errnoRet": 38, "args": null},
        ]});
        let verdict_for =
            |capabilities: &[&str], call, first| verdict(&profile, capabilities, call, [first, 0, 0, 0, 0, 0]);
        let allow = libc::SECCOMP_RET_ALLOW;
        assert_eq!(verdict_for(&[], libc::SYS_read, 0), allow);
        assert_eq!(
            (verdict_for(&[], libc::SYS_mount, 0), verdict_for(&["CAP_SYS_ADMIN"], libc::SYS_mount, 0)),
            (RET_EPERM, allow)
        );
        assert_eq!(verdict_for(&[], libc::SYS_clone, libc::SIGCHLD as u64), allow);
        assert_eq!(verdict_for(&[], libc::SYS_clone, libc::CLONE_NEWUSER as u64), RET_EPERM);
        assert_eq!(verdict_for(&["CAP_SYS_ADMIN"], libc::SYS_clone, libc::SIGCHLD as u64), RET_EPERM);
        assert_eq!((verdict_for(&[], libc::SYS_ptrace, 0), verdict_for(&[], libc::SYS_bpf, 0)), (allow, RET_EPERM));
        assert_eq!(verdict_for(&[], libc::SYS_write, 0), RET_EPERM);
        assert_eq!(verdict_for(&[], libc::SYS_clone3, 0), libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32);
    }

    #[test]
    fn an_invalid_profile_is_rejected_without_quoting_the_file() {
        let profile_with = |rule: Value| json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]});
        for (profile, reason) in [
            (json!({"secret": "word"}), "it is not a seccomp profile in Docker's format (line 1"),
            (json!("word"), "it is not a seccomp profile"),
            (json!({"defaultAction": "SCMP_ACT_NOTIFY"}), "unsupported action \"SCMP_ACT_NOTIFY\""),
            (
                profile_with(json!({"names": ["mkdri"], "action": "SCMP_ACT_ERRNO"})),
                "denies the unknown system call \"mkdri\"",
            ),
            (
                profile_with(
                    json!({"names": ["read"], "action": "SCMP_ACT_KILL", "args": [{"index": 6, "value": 0, "op": "SCMP_CMP_EQ"}]}),
                ),
                "compares argument 6",
            ),
        ] {
            let error = compile(&profile, &[]).unwrap_err();
            assert!(error.contains(reason) && !error.contains("word"), "{error}");
        }
        let capabilities = BTreeSet::new();
        let target = ProfileTarget { capabilities: &capabilities, kernel: "6.1" };
        for (path, reason) in [
            ("/dev/zero", "it is not a regular file"),
            ("/proc/version", "it is empty"),
            ("/no/such", "No such file"),
            ("../../etc/x", "cannot be used"),
        ] {
            let error = load(path, Path::new("/tmp"), target).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
