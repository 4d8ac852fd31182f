//! Lists the host paths that a container bind-mounts. The client must not replace such a file by renaming.

use std::path::{Component, Path, PathBuf};

use serde_json::Value;

/// The sources of the bind mounts in an interpolated `config` block, as absolute paths without `.` and `..`.
pub fn bind_sources(config: &Value, task_directory: &Path) -> Vec<PathBuf> {
    let volume_sources = as_list(&config["volumes"]).iter().filter_map(|volume| volume.as_str()?.split(':').next());
    let blocks = as_list(&config["mount"]).iter().chain(as_list(&config["mounts"]));
    let mount_sources = blocks.filter(|mount| mount["type"] == "bind").filter_map(|mount| mount["source"].as_str());
    volume_sources.chain(mount_sources).map(|source| normalize(&task_directory.join(source))).collect()
}

fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Resolves `..` lexically: `web/../alloc` becomes `alloc`, even if `web` is a link.
pub(super) fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(part);
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_bind_mounts_are_listed_as_host_paths() {
        let config = serde_json::json!({
            "volumes": ["./local/x.yml:/etc/x.yml:ro", "../alloc/y:/y"],
            "mount": [{"type": "bind", "source": "secrets/z", "target": "/z"}, {"type": "volume", "source": "data"}],
        });
        let expected = ["/a/web/local/x.yml", "/a/alloc/y", "/a/web/secrets/z"].map(PathBuf::from);
        assert_eq!(bind_sources(&config, Path::new("/a/web")), expected);
    }
}
