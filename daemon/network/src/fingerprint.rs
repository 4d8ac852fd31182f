//! Fingerprints the host's networking: CNI plugin versions and kernel bridge support.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use crate::plugin;

/// A plugin that does not report its version within this time counts as missing.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of plugins fingerprinted, over all directories.
const MAX_PLUGINS: usize = 64;

/// Returns each plugin's version. Debian builds plugins without one; the newest protocol version that they support is
/// then used as a lower bound.
pub async fn plugin_versions(plugins: &BTreeMap<String, PathBuf>) -> BTreeMap<String, String> {
    let mut versions = BTreeMap::new();
    for (name, path) in plugins {
        let mut command = Command::new(path);
        command.arg("--version");
        let Ok(output) = plugin::run(command, path, b"", TIMEOUT).await else { continue };
        let text = [output.stdout, output.stderr_prefix].concat();
        if let Some(version) = extract_version(&String::from_utf8_lossy(&text)) {
            versions.insert(name.clone(), version);
        }
    }
    versions
}

/// Lists the executables in the directories. The first one with a given name wins.
pub fn find_plugins(directories: &[PathBuf]) -> BTreeMap<String, PathBuf> {
    let mut plugins = BTreeMap::new();
    for entry in directories.iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten().flatten() {
        let is_executable = fs::metadata(entry.path())
            .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0);
        if let (true, Ok(name)) = (
            is_executable && plugins.len() < MAX_PLUGINS && !nomadd_fs::is_editor_or_os_file(entry.path()),
            entry.file_name().into_string(),
        ) {
            plugins.entry(name).or_insert_with(|| entry.path());
        }
    }
    plugins
}

/// Extracts the version from a plugin's output: `CNI bridge plugin v1.1.1`, or else the last protocol version.
fn extract_version(text: &str) -> Option<String> {
    let parse_version = |token: &str| {
        let trimmed = token.trim_matches(',').trim_start_matches('v');
        let is_version = trimmed.starts_with(|first: char| first.is_ascii_digit()) && trimmed.contains('.');
        is_version.then(|| trimmed.to_owned())
    };
    let version_line = text.lines().find(|line| line.starts_with("CNI ") && line.contains(" plugin "));
    let plugin_version = version_line.and_then(|line| parse_version(line.split_ascii_whitespace().last()?));
    plugin_version.or_else(|| {
        let line = text.lines().find(|line| line.contains("protocol versions supported"))?;
        parse_version(line.split_ascii_whitespace().last()?)
    })
}

/// Whether the kernel supports bridges, built in or as a module.
pub fn supports_bridges() -> bool {
    if Path::new("/sys/module/bridge").exists() || Path::new("/proc/sys/net/bridge").exists() {
        return true;
    }
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let is_listed_in = |file: &str| {
        let text = fs::read_to_string(format!("/lib/modules/{release}/{file}")).unwrap_or_default();
        text.lines().any(|line| line.split(':').next().is_some_and(|path| path.contains("/bridge.ko")))
    };
    is_listed_in("modules.builtin") || is_listed_in("modules.dep")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_version_falls_back_to_the_protocol_version() {
        for (text, expected) in [
            ("CNI bridge plugin v1.1.1\nCNI protocol versions supported: 0.1.0, 1.0.0\n", Some("1.1.1")),
            (
                "CNI bridge plugin version unknown\nCNI protocol versions supported: 0.1.0, 0.4.0, 1.0.0\n",
                Some("1.0.0"),
            ),
            ("CNI portmap plugin v0.8.6", Some("0.8.6")),
            ("usage: something else", None),
            ("", None),
        ] {
            assert_eq!(extract_version(text).as_deref(), expected, "{text}");
        }
    }
}
