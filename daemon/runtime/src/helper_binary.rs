//! Finds the agent's helper binaries: `nomadd-executor` (monitors one task), `nomadd-launcher` (creates containers) and
//! `nomadd-image` (handles container images).
//!
//! Helpers run with the agent's privileges, so a file that another user could replace is never used.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Finds a helper at the path `configured`, or else near the running binary. The error lists the paths searched.
pub fn find(name: &str, configured: Option<PathBuf>) -> Result<PathBuf, Vec<PathBuf>> {
    let candidates = match configured {
        Some(configured) => vec![configured],
        None => search_paths(&env::current_exe().unwrap_or_default(), name),
    };
    match candidates.iter().find(|path| path.is_file() && writable_by_others(path).is_none()) {
        Some(found) => Ok(std::path::absolute(found).unwrap_or_else(|_| found.clone())),
        None => Err(candidates),
    }
}

/// The error message for a helper that [`find`] did not find in `paths`, with installation advice.
pub fn not_found_message(name: &str, paths: &[PathBuf]) -> String {
    let describe = |candidate: &PathBuf| match writable_by_others(candidate).filter(|_| candidate.is_file()) {
        Some(writable) => {
            format!("{} (ignored, because other users can write to {})", candidate.display(), writable.display())
        }
        None => candidate.display().to_string(),
    };
    format!(
        "the binary {name} is missing; looked for {}; reinstall the nomadd package, or run `cargo install --locked --git {} \
         nomadd nomadctl nomadd-executor nomadd-launcher nomadd-image`",
        paths.iter().map(describe).collect::<Vec<_>>().join(", "),
        env!("CARGO_PKG_REPOSITORY"),
    )
}

/// The candidate paths: next to the binary, above cargo's `deps/` for test binaries only, and the package directories.
fn search_paths(binary: &Path, name: &str) -> Vec<PathBuf> {
    let directory = binary.parent().unwrap_or(Path::new("/"));
    let parent_directory = directory.parent().unwrap_or(Path::new("/"));
    let build_tree = directory.ends_with("deps").then(|| parent_directory.join(name));
    let packaged = ["libexec/nomadd", "lib/nomadd"].map(|candidate| parent_directory.join(candidate).join(name));
    [directory.join(name)].into_iter().chain(build_tree).chain(packaged).collect()
}

/// The file or directory through which another user could replace the helper at `path`, or the link that leads to it.
fn writable_by_others(path: &Path) -> Option<PathBuf> {
    // The owner of the agent's own binary already decides what the agent runs, as after `sudo ~/.cargo/bin/nomadd`.
    let owner = |path: &str| fs::metadata(path).map_or(0, |found| found.uid());
    let trusted = [0, owner("/proc/self"), owner("/proc/self/exe")];
    let is_writable_by_others = |path: &Path, sticky_protects: bool| {
        let Ok(found) = fs::metadata(path) else { return false };
        // A group whose gid equals the owner's uid is that user's private group.
        let other_write_bits = if found.gid() == found.uid() { 0o002 } else { 0o022 };
        let is_protected = sticky_protects && found.mode() & 0o1000 != 0;
        !trusted.contains(&found.uid()) || found.mode() & other_write_bits != 0 && !is_protected
    };
    let entry = path.parent().and_then(|parent| fs::canonicalize(parent).ok()).zip(path.file_name());
    let paths = entry.map(|(directory, name)| directory.join(name)).into_iter().chain(fs::canonicalize(path).ok());
    // The sticky bit of /tmp protects a directory in it, but any user may have put a file there first. A higher
    // ancestor that also contains the agent adds no risk: whoever can write to it can already replace the agent.
    let agent = env::current_exe().unwrap_or_default();
    let is_risk = |(depth, path): &(usize, &Path)| {
        !(*depth > 1 && agent.starts_with(path)) && is_writable_by_others(path, *depth > 1)
    };
    let first_writable = |path: PathBuf| path.ancestors().enumerate().find(is_risk).map(|(_, path)| path.to_owned());
    paths.filter_map(first_writable).next()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn package_and_build_directories_are_searched() {
        let paths = search_paths(Path::new("/usr/bin/nomadd"), "nomadd-executor");
        assert!(paths.contains(&"/usr/bin/nomadd-executor".into()));
        assert!(paths.contains(&"/usr/libexec/nomadd/nomadd-executor".into()));
        assert!(!paths.contains(&"/usr/nomadd-executor".into()));
        assert!(search_paths(Path::new("/t/debug/deps/x-1"), "nomadd-image").contains(&"/t/debug/nomadd-image".into()));
    }

    #[test]
    fn configured_path_is_the_only_candidate() {
        let missing = PathBuf::from("/nowhere/nomadd-executor");
        assert_eq!(find("nomadd-executor", Some(missing.clone())), Err(vec![missing]));
        assert_eq!(find("x", Some("/proc/self/exe".into())), Ok("/proc/self/exe".into()));
    }

    #[test]
    fn helper_writable_by_others_is_ignored_with_an_explanation() {
        let root = env::temp_dir().join(format!("nomadd-program-{}", std::process::id()));
        let (directory, helper) = (root.join("bin"), root.join("bin/helper"));
        fs::create_dir_all(&directory).unwrap();
        fs::write(&helper, "").unwrap();
        let chmod = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        for (path, mode) in [(&helper, 0o757), (&directory, 0o777), (&directory, 0o1777), (&root, 0o777)] {
            chmod(path, mode);
            let message = not_found_message("helper", &find("helper", Some(helper.clone())).unwrap_err());
            assert!(message.contains(&format!("other users can write to {})", path.display())), "{message}");
            assert!(message.contains("cargo install --locked --git"), "{message}");
            chmod(path, 0o755);
        }
        assert_eq!(find("helper", Some(helper.clone())), Ok(helper));
        fs::remove_dir_all(root).unwrap();
    }
}
