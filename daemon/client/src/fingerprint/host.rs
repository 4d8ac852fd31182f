//! The host's name, its kernel and its distribution.

use nomadd_model::{Node, Text};

use crate::config::ClientConfig;

/// Adds the hostname, kernel and OS attributes.
pub fn fingerprint(node: &mut Node, config: &ClientConfig) {
    let system = rustix::system::uname();
    let text = |value: &std::ffi::CStr| value.to_string_lossy().into_owned();
    let hostname = text(system.nodename());
    node.name = Text::from(if config.name.is_empty() { &hostname } else { &config.name });
    super::set(node, "unique.hostname", &hostname);
    super::set(node, "kernel.name", text(system.sysname()).to_lowercase());
    super::set(node, "kernel.version", text(system.release()));
    super::set(node, "kernel.arch", text(system.machine()));
    if let Some(version) = nomadd_supervisor::landlock_version() {
        super::set(node, "kernel.landlock", format!("v{version}"));
    }
    let release = super::read("/etc/os-release");
    let field = |key: &str| {
        let mut lines = release.lines();
        lines.find_map(|line| Some(line.strip_prefix(key)?.strip_prefix('=')?.trim_matches('"').to_owned()))
    };
    super::set(node, "os.name", distribution(field("ID").as_deref().unwrap_or("linux")));
    // Only this file has Debian's point release.
    let debian = super::read("/etc/debian_version");
    let point =
        debian.bytes().next().is_some_and(|byte| byte.is_ascii_digit()) && field("ID").as_deref() == Some("debian");
    super::set(node, "os.version", if point { debian } else { field("VERSION_ID").unwrap_or_default() });
}

/// Nomad's name for the distribution with this `ID` in os-release, which job constraints use.
fn distribution(id: &str) -> &str {
    match id {
        "rhel" => "redhat",
        "amzn" => "amazon",
        "ol" => "oracle",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::distribution;

    #[test]
    fn distributions_have_nomads_names() {
        let names = ["rhel", "amzn", "ol", "rocky", "debian"].map(distribution);
        assert_eq!(names, ["redhat", "amazon", "oracle", "rocky", "debian"]);
    }
}
