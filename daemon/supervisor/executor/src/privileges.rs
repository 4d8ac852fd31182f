//! Drops from root to the container's user: capabilities, user and working directory, ordered so that each step keeps
//! the privileges that the next needs. The seccomp filter is installed last, just before exec.
//!
//! A container's first process and its exec sessions take the same steps, so a session never has more privileges than
//! the task.

use std::collections::BTreeSet;

use crate::container::{
    BpfInstruction, CAPABILITIES, ContainerSpec, ContainerUser, NewPrivileges, PrivilegeMode, Seccomp,
    capability_number,
};
use crate::report::{StartFailure, StartStage};
use crate::spec::Command;

use crate::seccomp;
use crate::sys::{self, security};

/// Switches to the container's user, capabilities and working directory.
pub fn switch_user(container: &ContainerSpec, command: &Command) -> Result<(), StartFailure> {
    let ContainerUser { uid, gid, groups, is_dynamic: _ } = &container.user;
    let mut bounding = capability_numbers(&container.capabilities)?;
    if container.privileged == PrivilegeMode::Privileged {
        // Root may itself lack capabilities, in a container or under a restricted systemd unit.
        let available =
            security::permitted_capabilities().map_err(StartFailure::in_container_step("read capabilities"))?;
        bounding.retain(|number| available >> number & 1 == 1);
    }
    let ambient = if *uid == 0 { BTreeSet::new() } else { capability_numbers(&container.ambient_capabilities)? };
    // Installing a filter without `no_new_privs` needs `CAP_SYS_ADMIN`. The bounding set removes it at exec.
    let filter_needs_sys_admin = container.new_privileges == NewPrivileges::Allow && container.seccomp != Seccomp::Off;
    let filter_capabilities = if filter_needs_sys_admin { 1_u64 << seccomp::CAP_SYS_ADMIN } else { 0 };
    for number in (0..CAPABILITIES.len() as u32).filter(|number| !bounding.contains(number)) {
        security::drop_from_bounding(number)
            .map_err(StartFailure::in_container_step(format_args!("drop {}", CAPABILITIES[number as usize])))?;
    }
    if filter_needs_sys_admin || !ambient.is_empty() {
        security::keep_capabilities().map_err(StartFailure::in_container_step("keep capabilities"))?;
    }
    sys::set_user(*uid, *gid, groups)
        .map_err(|error| StartFailure::from_io(StartStage::User, &error, format_args!("uid {uid}, gid {gid}")))?;
    let to_mask = |numbers: &BTreeSet<u32>| numbers.iter().fold(0_u64, |mask, number| mask | 1 << number);
    let (permitted, inheritable) =
        if *uid == 0 { (to_mask(&bounding), 0) } else { (to_mask(&ambient), to_mask(&ambient)) };
    security::set_capabilities(permitted | filter_capabilities, inheritable)
        .map_err(StartFailure::in_container_step("set capabilities"))?;
    for number in ambient {
        security::raise_ambient(number)
            .map_err(StartFailure::in_container_step(format_args!("keep {}", CAPABILITIES[number as usize])))?;
    }
    // A /proc symlink can lead outside the root, where the working directory has no valid path.
    std::env::set_current_dir(&command.working_directory).and_then(|()| std::env::current_dir()).map_err(|error| {
        StartFailure::from_io_at_path(StartStage::WorkingDirectory, &error, &command.working_directory)
    })?;
    sys::set_umask(command.umask);
    if container.new_privileges == NewPrivileges::Deny {
        security::set_no_new_privs().map_err(StartFailure::in_container_step("set no_new_privs"))?;
    }
    Ok(())
}

/// Installs the container's seccomp filter. Only exec may follow, because a job's filter could make any other step fail
/// or falsely succeed.
pub fn install_seccomp_filter(container: &ContainerSpec) -> Result<(), StartFailure> {
    let program = match &container.seccomp {
        Seccomp::Off => return Ok(()),
        Seccomp::Default => default_program(&capability_numbers(&container.capabilities)?)?,
        Seccomp::Program(instructions) => to_sock_filters(instructions),
    };
    security::install_seccomp_filter(&program).map_err(StartFailure::in_container_step("install the seccomp filter"))
}

/// Installs the default filter for the init process of a container that uses seccomp, because a job's filter may block
/// calls that init needs.
pub fn install_init_seccomp_filter(container: &ContainerSpec) -> Result<(), StartFailure> {
    match container.seccomp {
        Seccomp::Off => Ok(()),
        _ => security::install_seccomp_filter(&default_program(&BTreeSet::new())?)
            .map_err(StartFailure::in_container_step("install the seccomp filter of the init process")),
    }
}

fn default_program(capabilities: &BTreeSet<u32>) -> Result<Vec<libc::sock_filter>, StartFailure> {
    let compiled = seccomp::default_filter(capabilities).compile().map_err(std::io::Error::other);
    Ok(to_sock_filters(&compiled.map_err(StartFailure::in_container_step("compile the default seccomp filter"))?))
}

fn to_sock_filters(instructions: &[BpfInstruction]) -> Vec<libc::sock_filter> {
    let convert = |&BpfInstruction { code, jump_true, jump_false, value }| libc::sock_filter {
        code,
        jt: jump_true,
        jf: jump_false,
        k: value,
    };
    instructions.iter().map(convert).collect()
}

fn capability_numbers(names: &BTreeSet<String>) -> Result<BTreeSet<u32>, StartFailure> {
    let number = |name: &String| {
        capability_number(name).ok_or_else(|| StartFailure {
            stage: StartStage::Container,
            errno: libc::EINVAL,
            context: format!("grant the unknown capability {name:?}"),
        })
    };
    names.iter().map(number).collect()
}
