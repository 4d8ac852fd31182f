//! Writes a task's limits into its own cgroups with cgroups-rs, on version 1 and 2.
//!
//! Controllers are addressed by directory. `cgroups_rs::fs::Cgroup` assumes one version for the whole host, and enables
//! controllers from the root down when it creates a cgroup.

use std::error::Error as _;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cgroups_rs::fs::blkio::BlkIoController;
use cgroups_rs::fs::cpu::CpuController;
use cgroups_rs::fs::cpuset::CpuSetController;
use cgroups_rs::fs::error::{Error, ErrorKind};
use cgroups_rs::fs::memory::MemController;
use cgroups_rs::fs::pid::PidController;
use cgroups_rs::fs::{Controller as _, MaxValue, Resources};

use super::Controller;
use super::plan::{bfq_weight, quota_and_period, shares_to_weight};
use crate::spec::{DiskLimitKind, Limits};
use crate::start::StartError;

/// One controller of one cgroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupController {
    pub controller: Controller,
    /// The root of the hierarchy.
    pub root: PathBuf,
    /// The cgroup's directory.
    pub directory: PathBuf,
    pub is_v2: bool,
}

impl CgroupController {
    /// Writes the limits of this controller.
    pub fn apply(&self, limits: &Limits) -> Result<(), StartError> {
        let (directory, root, v2) = (self.directory.clone(), self.root.clone(), self.is_v2);
        let result = match self.controller {
            Controller::Memory => apply_memory(&MemController::new(directory, root, v2), limits),
            Controller::Cpu => apply_cpu(&CpuController::new(directory, root, v2), limits),
            Controller::Cpuset => apply_cpuset(&CpuSetController::new(directory, root, v2), limits),
            Controller::Io => apply_io(&BlkIoController::new(directory, root, v2), limits),
            Controller::Pids => limits.pids.map_or(Ok(()), |pids| {
                PidController::new(directory, root, v2).set_pid_max(MaxValue::Value(saturating_i64(pids)))
            }),
        };
        result.map_err(|error| start_error(&self.directory, &error))
    }
}

fn apply_memory(controller: &MemController, limits: &Limits) -> Result<(), Error> {
    if let Some(hard) = limits.hard_memory_limit() {
        controller.set_limit(saturating_i64(hard))?;
        // Swap would let a task exceed its memory. Version 1 limits the sum of both; a kernel without swap accounting
        // has no such file.
        drop(controller.set_memswap_limit(if controller.v2() { 0 } else { saturating_i64(hard) }));
        drop(controller.set_swappiness(0));
    }
    if let Some(reserved) = limits.memory_bytes.filter(|reserved| limits.hard_memory_limit() != Some(*reserved)) {
        drop(controller.set_soft_limit(saturating_i64(reserved)));
    }
    Ok(())
}

fn apply_cpu(controller: &CpuController, limits: &Limits) -> Result<(), Error> {
    // cgroups-rs leaves the conversion of shares into a weight to its caller.
    match limits.cpu_shares {
        0 => {}
        shares if controller.v2() => controller.set_shares(shares_to_weight(shares))?,
        shares => controller.set_shares(shares.clamp(2, 262_144))?,
    }
    if let Some((quota, period)) = quota_and_period(limits) {
        // The period comes first, since the kernel checks a quota against the parent's by their ratio.
        controller.set_cfs_period(period)?;
        controller.set_cfs_quota(saturating_i64(quota))?;
    }
    Ok(())
}

fn apply_cpuset(controller: &CpuSetController, limits: &Limits) -> Result<(), Error> {
    let Some(cores) = &limits.cores else { return Ok(()) };
    controller.set_cpus(cores)?;
    if controller.v2() {
        return Ok(());
    }
    // A new v1 cpuset has no memory nodes, and accepts no process until it has one.
    let inherited = fs::read_to_string(controller.path().with_file_name("cpuset.mems")).unwrap_or_default();
    controller.set_mems(Some(inherited.trim()).filter(|nodes| !nodes.is_empty()).unwrap_or("0"))
}

fn apply_io(controller: &BlkIoController, limits: &Limits) -> Result<(), Error> {
    if let Some(weight) = limits.io_weight {
        // Which of these files exist depends on the disks' schedulers, and `apply` skips those that do not.
        let files: &[_] = match controller.v2() {
            true => &[("io.weight", weight), ("io.bfq.weight", bfq_weight(weight))],
            false => &[("blkio.bfq.weight", bfq_weight(weight))],
        };
        let mut resources = Resources::default();
        resources.blkio.attrs.extend(files.iter().map(|(file, value)| ((*file).to_owned(), value.to_string())));
        controller.apply(&resources)?;
    }
    for limit in &limits.io {
        let throttle = match limit.kind {
            DiskLimitKind::ReadBytes => BlkIoController::throttle_read_bps_for_device,
            DiskLimitKind::WriteBytes => BlkIoController::throttle_write_bps_for_device,
            DiskLimitKind::ReadOps => BlkIoController::throttle_read_iops_for_device,
            DiskLimitKind::WriteOps => BlkIoController::throttle_write_iops_for_device,
        };
        throttle(controller, limit.disk.0.into(), limit.disk.1.into(), limit.max)?;
    }
    Ok(())
}

fn saturating_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn start_error(directory: &Path, error: &Error) -> StartError {
    let setting = match error.kind() {
        ErrorKind::WriteFailed(file, value) => format!("{} = {value}", directory.join(file).display()),
        _ => directory.display().to_string(),
    };
    let errno = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()).and_then(io::Error::raw_os_error);
    let source = errno.map_or_else(|| io::Error::other(error.to_string()), io::Error::from_raw_os_error);
    StartError::Cgroup { setting, source }
}
