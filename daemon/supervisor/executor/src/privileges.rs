//! Drops from root to the container's user: capabilities, user and working directory, ordered so that each step keeps
//! the privileges that the next needs. The seccomp filter is installed last, just before exec.
//!
//! A container's first process and its exec sessions take the same steps, so a session never has more privileges than
//! the task.

use std::collections::BTreeSet;

use crate::container::{
    CAPABILITIES, ContainerSpec, ContainerUser, Instruction, NewPrivileges, Privileged, Seccomp, capability_number,
};
use crate::report::{Failed, Stage};
use crate::spec::Command;

use crate::seccomp;
use crate::sys::{self, security as kernel};

/// Switches to the container's user, capabilities and working directory.
pub fn switch_user(container: &ContainerSpec, command: &Command) -> Result<(), Failed> {
    let ContainerUser { uid, gid, groups, is_dynamic: _ } = &container.user;
    let mut bounding = numbers(&container.capabilities)?;
    if container.privileged == Privileged::Yes {
        // Root may itself lack capabilities, in a container or under a restricted unit.
        let available = kernel::permitted().map_err(Failed::step("read capabilities"))?;
        bounding.retain(|number| available >> number & 1 == 1);
    }
    let ambient = if *uid == 0 { BTreeSet::new() } else { numbers(&container.ambient)? };
    // Installing a filter without `no_new_privs` needs `CAP_SYS_ADMIN`. The bounding set removes it at exec.
    let filter_needs_sys_admin = container.new_privileges == NewPrivileges::Allow && container.seccomp != Seccomp::Off;
    let for_filter = if filter_needs_sys_admin { 1_u64 << seccomp::CAP_SYS_ADMIN } else { 0 };
    for number in (0..CAPABILITIES.len() as u32).filter(|number| !bounding.contains(number)) {
        kernel::drop_from_bounding(number)
            .map_err(Failed::step(format_args!("drop {}", CAPABILITIES[number as usize])))?;
    }
    if filter_needs_sys_admin || !ambient.is_empty() {
        kernel::keep_capabilities().map_err(Failed::step("keep capabilities"))?;
    }
    sys::set_user(*uid, *gid, groups)
        .map_err(|error| Failed::system(Stage::User, &error, format_args!("uid {uid}, gid {gid}")))?;
    let bits = |numbers: &BTreeSet<u32>| numbers.iter().fold(0_u64, |bits, number| bits | 1 << number);
    let (permitted, inheritable) = if *uid == 0 { (bits(&bounding), 0) } else { (bits(&ambient), bits(&ambient)) };
    kernel::set_capabilities(permitted | for_filter, inheritable).map_err(Failed::step("set capabilities"))?;
    for number in ambient {
        kernel::raise_ambient(number).map_err(Failed::step(format_args!("keep {}", CAPABILITIES[number as usize])))?;
    }
    // A /proc symlink can lead outside the root, where the working directory has no valid path.
    std::env::set_current_dir(&command.working_directory)
        .and_then(|()| std::env::current_dir())
        .map_err(|error| Failed::path(Stage::WorkingDirectory, &error, &command.working_directory))?;
    sys::set_umask(command.umask);
    if container.new_privileges == NewPrivileges::Deny {
        kernel::no_new_privileges().map_err(Failed::step("set no_new_privs"))?;
    }
    Ok(())
}

/// Installs the container's seccomp filter. Only exec may follow, because a job's filter could make any other step fail
/// or falsely succeed.
pub fn restrict(container: &ContainerSpec) -> Result<(), Failed> {
    let program = match &container.seccomp {
        Seccomp::Off => return Ok(()),
        Seccomp::Default => default_program(&numbers(&container.capabilities)?)?,
        Seccomp::Program(instructions) => to_sock_filters(instructions),
    };
    kernel::filter(&program).map_err(Failed::step("install the seccomp filter"))
}

/// Installs the default filter for the init of a filtered container, because a job's filter may block calls that init
/// needs.
pub fn restrict_init(container: &ContainerSpec) -> Result<(), Failed> {
    match container.seccomp {
        Seccomp::Off => Ok(()),
        _ => kernel::filter(&default_program(&BTreeSet::new())?)
            .map_err(Failed::step("install the seccomp filter of the init process")),
    }
}

fn default_program(capabilities: &BTreeSet<u32>) -> Result<Vec<libc::sock_filter>, Failed> {
    let compiled = seccomp::default_filter(capabilities).compile().map_err(std::io::Error::other);
    Ok(to_sock_filters(&compiled.map_err(Failed::step("compile the default seccomp filter"))?))
}

fn to_sock_filters(instructions: &[Instruction]) -> Vec<libc::sock_filter> {
    let convert = |&Instruction { code, yes, no, value }| libc::sock_filter { code, jt: yes, jf: no, k: value };
    instructions.iter().map(convert).collect()
}

fn numbers(names: &BTreeSet<String>) -> Result<BTreeSet<u32>, Failed> {
    let number = |name: &String| {
        capability_number(name).ok_or_else(|| Failed {
            stage: Stage::Container,
            errno: libc::EINVAL,
            what: format!("grant the unknown capability {name:?}"),
        })
    };
    names.iter().map(number).collect()
}
