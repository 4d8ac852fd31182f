//! The host's name, its kernel and its distribution.

use nomadd_model::{Node, SharedStr};

use crate::config::ClientConfig;

/// Adds the hostname, kernel and OS attributes.
pub fn fingerprint(node: &mut Node, config: &ClientConfig) {
    let system = rustix::system::uname();
    let text = |value: &std::ffi::CStr| value.to_string_lossy().into_owned();
    let hostname = text(system.nodename());
    node.name = SharedStr::from(if config.name.is_empty() { &hostname } else { &config.name });
    super::set_attribute(node, "unique.hostname", &hostname);
    super::set_attribute(node, "kernel.name", text(system.sysname()).to_lowercase());
    super::set_attribute(node, "kernel.version", text(system.release()));
    super::set_attribute(node, "kernel.arch", text(system.machine()));
    if let Some(version) = nomadd_supervisor::landlock_version() {
        super::set_attribute(node, "kernel.landlock", format!("v{version}"));
    }
    let release = super::read_trimmed("/etc/os-release");
    let field = |key: &str| {
        let mut lines = release.lines();
        lines.find_map(|line| Some(line.strip_prefix(key)?.strip_prefix('=')?.trim_matches('"').to_owned()))
    };
    super::set_attribute(node, "os.name", nomad_distribution_name(field("ID").as_deref().unwrap_or("linux")));
    // Only this file has Debian's point release.
    let debian = super::read_trimmed("/etc/debian_version");
    let has_point_release =
        debian.bytes().next().is_some_and(|byte| byte.is_ascii_digit()) && field("ID").as_deref() == Some("debian");
    super::set_attribute(
        node,
        "os.version",
        if has_point_release { debian } else { field("VERSION_ID").unwrap_or_default() },
    );
}

/// Nomad's name for the distribution with this `ID` in os-release, which job constraints use.
fn nomad_distribution_name(id: &str) -> &str {
    match id {
        "rhel" => "redhat",
        "amzn" => "amazon",
        "ol" => "oracle",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::nomad_distribution_name;

    #[test]
    fn distributions_have_nomads_names() {
        let names = ["rhel", "amzn", "ol", "rocky", "debian"].map(nomad_distribution_name);
        assert_eq!(names, ["redhat", "amazon", "oracle", "rocky", "debian"]);
    }
}
