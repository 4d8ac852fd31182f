//! The CPU fingerprint: core count, frequency and usable compute. It also works in virtual machines without cpufreq.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use nomadd_model::Node;
use serde_json::{Map, Value, json};

use crate::config::ClientConfig;
use crate::fingerprint::{FingerprintError, read_trimmed, set_attribute, smbios};

/// The MHz of a core whose frequency cannot be detected.
const FALLBACK_MHZ: u64 = 1000;

/// Adds cores, speed, totals and topology.
pub fn fingerprint(node: &mut Node, config: &ClientConfig) -> Result<(), FingerprintError> {
    let cpuinfo = read_trimmed("/proc/cpuinfo");
    let online = parse_core_list(&read_trimmed("/sys/devices/system/cpu/online")).unwrap_or_default();
    let cpuinfo_count = cpuinfo.lines().filter(|line| line.starts_with("processor")).count().max(1);
    let cores: BTreeSet<u16> =
        if online.is_empty() { (0..u16::try_from(cpuinfo_count).unwrap_or(u16::MAX)).collect() } else { online };
    let core_mhz = detect_mhz(&cpuinfo).unwrap_or_else(|| {
        if config.cpu_total_compute.is_none() {
            tracing::warn!(
                "cannot detect the CPU frequency, so each core counts as {FALLBACK_MHZ} MHz: set \
                 client.cpu_total_compute to the total MHz of all cores"
            );
        }
        FALLBACK_MHZ
    });
    let reservable = match &config.reservable_cores {
        Some(text) => parse_configured_cores("client.reservable_cores", text, &cores)?,
        None => cores.clone(),
    };
    let reserved = parse_configured_cores("client.reserved.cores", &config.reserved.cores, &cores)?;
    let cgroup_allowed =
        cgroup_cores(Path::new("/sys/fs/cgroup"), &config.cgroup_parent).unwrap_or_else(|| cores.clone());
    let usable: Vec<u16> =
        reservable.difference(&reserved).copied().filter(|core| cgroup_allowed.contains(core)).collect();
    let core_count = cores.len() as u64;
    let total_mhz = config.cpu_total_compute.unwrap_or(core_count * core_mhz);
    let mhz_per_core = total_mhz.checked_div(core_count).unwrap_or(0);
    let reserved_mhz = if reserved.is_empty() { config.reserved.cpu } else { reserved.len() as u64 * mhz_per_core };

    set_attribute(node, "cpu.arch", go_architecture(std::env::consts::ARCH));
    set_attribute(node, "cpu.modelname", cpuinfo_field(&cpuinfo, "model name").unwrap_or_default());
    set_attribute(node, "cpu.numcores", core_count);
    set_attribute(node, "cpu.frequency", core_mhz);
    set_attribute(node, "cpu.reservablecores", usable.len());
    set_attribute(node, "cpu.totalcompute", total_mhz);
    set_attribute(node, "cpu.usablecompute", total_mhz.saturating_sub(reserved_mhz));
    let numa_core_lists = numa_nodes();
    set_attribute(node, "numa.node.count", numa_core_lists.len().max(1));
    for (id, cores) in &numa_core_lists {
        set_attribute(node, &format!("numa.node{id}.cores"), cores);
    }
    let resources = &mut node.node_resources.cpu;
    resources.cpu_shares = i64::try_from(total_mhz).unwrap_or(i64::MAX);
    resources.total_cpu_cores = core_count;
    resources.reservable_cpu_cores = usable;
    node.reserved_resources.cpu.cpu_shares = reserved_mhz;
    node.reserved_resources.cpu.reserved_cpu_cores = reserved.iter().copied().collect();
    node.node_resources.processors =
        Some(topology(&cores, &reserved, core_mhz, config.cpu_total_compute, reserved_mhz));
    Ok(())
}

/// The topology in the API's form.
fn topology(
    cores: &BTreeSet<u16>,
    disabled: &BTreeSet<u16>,
    speed: u64,
    total_override: Option<u64>,
    reserved_mhz: u64,
) -> Map<String, Value> {
    let core = |id: &u16| {
        json!({
            "BaseSpeed": speed, "Disable": disabled.contains(id), "Grade": true, "GuessSpeed": 0, "ID": id,
            "MaxSpeed": 0, "NodeID": 0, "SocketID": 0,
        })
    };
    let topology = json!({
        "Cores": cores.iter().map(core).collect::<Vec<_>>(),
        "Distances": null,
        "Nodes": [0],
        "OverrideTotalCompute": total_override.unwrap_or(0),
        "OverrideWitholdCompute": reserved_mhz,
    });
    Map::from_iter([("Topology".to_owned(), topology)])
}

/// The cores that the tasks' cgroup may use, which can be a subset of the host's, as in a container. A task that
/// reserved another core would fail to start or run on all of them.
fn cgroup_cores(cgroups: &Path, parent: &str) -> Option<BTreeSet<u16>> {
    let parent_path = Path::new(parent.trim_matches('/'));
    let cgroup_v2_files = [parent_path, Path::new("")].map(|path| cgroups.join(path).join("cpuset.cpus.effective"));
    let cgroup_v1_files =
        [parent_path, Path::new("")].map(|path| cgroups.join("cpuset").join(path).join("cpuset.effective_cpus"));
    let lists = cgroup_v2_files.into_iter().chain(cgroup_v1_files).filter_map(|file| fs::read_to_string(file).ok());
    lists.filter_map(|list| parse_core_list(&list)).find(|cores| !cores.is_empty())
}

/// The frequency of a core in MHz: from cpufreq, else from `bogomips`, the model name or the firmware.
fn detect_mhz(cpuinfo: &str) -> Option<u64> {
    let cpufreq = ["base_frequency", "cpuinfo_max_freq"].into_iter().find_map(|file| {
        let kilohertz: u64 = read_trimmed(&format!("/sys/devices/system/cpu/cpu0/cpufreq/{file}")).parse().ok()?;
        (kilohertz > 0).then_some(kilohertz / 1000)
    });
    let firmware = || smbios::processor_speed(&fs::read("/sys/firmware/dmi/tables/DMI").ok()?);
    cpufreq.or_else(|| mhz_from_cpuinfo(cpuinfo)).or_else(firmware)
}

/// `cpu MHz` is not used: it can be the current frequency, and a node that shrinks at an agent restart is
/// overcommitted. On x86, `bogomips` is twice the clock rate.
fn mhz_from_cpuinfo(cpuinfo: &str) -> Option<u64> {
    let bogomips = cpuinfo_field(cpuinfo, "bogomips")
        .and_then(|text| text.parse::<f64>().ok())
        .filter(|bogomips| *bogomips >= 2.0);
    let from_model_name = || {
        let (_, ghz) = cpuinfo_field(cpuinfo, "model name")?.rsplit_once('@')?;
        ghz.trim().strip_suffix("GHz")?.trim().parse::<f64>().ok().map(|ghz| ghz * 1000.0)
    };
    bogomips.map(|bogomips| bogomips / 2.0).or_else(from_model_name).map(|mhz| mhz.round() as u64)
}

fn cpuinfo_field<'a>(cpuinfo: &'a str, key: &str) -> Option<&'a str> {
    cpuinfo.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        (name.trim() == key).then(|| value.trim())
    })
}

/// Maps to Go's architecture names, which job constraints use.
fn go_architecture(rust_arch: &str) -> &str {
    match rust_arch {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

fn numa_nodes() -> Vec<(u32, String)> {
    let entries = fs::read_dir("/sys/devices/system/node");
    let names = entries.into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let ids = names.filter_map(|name| name.strip_prefix("node")?.parse().ok());
    let mut nodes: Vec<(u32, String)> =
        ids.map(|id| (id, read_trimmed(&format!("/sys/devices/system/node/node{id}/cpulist")))).collect();
    nodes.sort();
    nodes
}

fn parse_configured_cores(
    key: &'static str,
    text: &str,
    host_cores: &BTreeSet<u16>,
) -> Result<BTreeSet<u16>, FingerprintError> {
    let cores = parse_core_list(text).filter(|cores| cores.is_subset(host_cores));
    cores.ok_or_else(|| FingerprintError::Cores { key, value: text.to_owned() })
}

/// A list such as `0-2,7`; "" is empty.
pub fn parse_core_list(text: &str) -> Option<BTreeSet<u16>> {
    let mut cores = BTreeSet::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        if first > last {
            return None;
        }
        cores.extend(first..=last);
    }
    Some(cores)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_frequency_without_cpufreq() {
        let cpuinfo = "processor\t: 0\nmodel name\t: AMD EPYC\ncpu MHz\t\t: 2596.000\nbogomips\t: 5192.00\n";
        assert_eq!((mhz_from_cpuinfo(cpuinfo), cpuinfo_field(cpuinfo, "model name")), (Some(2596), Some("AMD EPYC")));
        assert_eq!(mhz_from_cpuinfo("model name\t: Intel(R) Xeon(R) CPU @ 2.20GHz\ncpu MHz : 0.000\n"), Some(2200));
        assert_eq!(mhz_from_cpuinfo("BogoMIPS : 38.40\nHardware : BCM2835"), None);
    }

    #[test]
    fn detected_frequency_is_stable_across_restarts() {
        // One host when idle, when busy, and after a boot that calibrated its clock slightly differently.
        for (current_mhz, bogomips) in [("1200.000", "4999.99"), ("3400.012", "4999.99"), ("2500.002", "5000.01")] {
            assert_eq!(
                mhz_from_cpuinfo(&format!("cpu MHz\t\t: {current_mhz}\nbogomips\t: {bogomips}\n")),
                Some(2500),
                "{current_mhz} {bogomips}"
            );
        }
    }

    #[test]
    fn reservable_cores_are_limited_by_the_cgroup() {
        let temp_dir = crate::testing::TempDir::new("cores");
        let cgroups = temp_dir.path();
        let cgroup_allowed = || cgroup_cores(cgroups, "/nomad.slice");
        let write = |file: &str, text: &str| {
            let file = cgroups.join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        assert_eq!(cgroup_allowed(), None, "no cpuset file exists");
        write("cpuset/cpuset.effective_cpus", "2-3\n");
        assert_eq!(cgroup_allowed(), Some([2, 3].into()), "a container");
        write("cpuset/nomad.slice/cpuset.effective_cpus", "\n");
        assert_eq!(cgroup_allowed(), Some([2, 3].into()), "a new cgroup has none of its own yet");
        write("cpuset.cpus.effective", "0-7\n");
        write("nomad.slice/cpuset.cpus.effective", "4-7\n");
        assert_eq!(cgroup_allowed(), Some([4, 5, 6, 7].into()), "cgroup v2 with a restricted parent cgroup");
    }

    #[test]
    fn parses_core_lists() {
        assert_eq!(parse_core_list("0-2,7"), Some([0, 1, 2, 7].into()));
        assert_eq!(parse_core_list(""), Some([].into()));
        for bad in ["a", "3-1", "1-"] {
            assert_eq!(parse_core_list(bad), None, "{bad}");
        }
    }
}
