//! Moves a sticky `ephemeral_disk` from the previous allocation on this node.
//!
//! The shared `alloc/data` and each task's `local` are renamed; nothing is copied. `runner` calls this after the
//! previous allocation has stopped and before any task starts.

use std::fs;
use std::io;
use std::path::Path;

use nomadd_model::TaskGroup;

use crate::directory::{AllocationDirectory, DirectoryError, is_valid_task_name};

/// Moves the data directories from `from` to `to`, whose shared directories must exist. Missing directories and
/// symlinks are skipped.
pub fn move_from_previous(
    from: &AllocationDirectory,
    to: &AllocationDirectory,
    group: &TaskGroup,
) -> Result<(), DirectoryError> {
    let names = group.tasks.iter().map(|task| &task.name).filter(|name| is_valid_task_name(name));
    let tasks: Vec<_> = names.filter(|name| is_directory(&from.task(name).local)).collect();
    // Create directories first, so that on a full disk no file has moved yet.
    for name in &tasks {
        to.create_task_root(name)?;
    }
    rename_directory(&from.shared_dir().join("data"), &to.shared_dir().join("data"))?;
    for name in tasks {
        rename_directory(&from.task(name).local, &to.task(name).local)?;
    }
    Ok(())
}

fn is_directory(path: &Path) -> bool {
    // Symlinks are not followed, because a task may have created one.
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Renames a directory over an empty one.
fn rename_directory(from: &Path, to: &Path) -> Result<(), DirectoryError> {
    if !is_directory(from) {
        return Ok(());
    }
    let to_error = |source: io::Error| DirectoryError::System {
        operation: "move the files of the previous allocation to",
        path: to.to_owned(),
        source,
    };
    fs::rename(from, to).map_err(to_error)
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AllocationId, Task};

    use super::*;
    use crate::directory::DirAccess;
    use crate::testing::TempDir;

    #[test]
    fn data_and_local_files_move_and_links_do_not() {
        let test_dir = TempDir::new("previous");
        let directory_for = |id: u8| AllocationDirectory::new(test_dir.path(), AllocationId::from_random([id; 16]));
        let (old, new) = (directory_for(1), directory_for(2));
        old.build(DirAccess::HostPaths).unwrap();
        new.build(DirAccess::HostPaths).unwrap();
        fs::write(old.shared_dir().join("data/kept"), "kept").unwrap();
        for task in ["a", "b"] {
            old.create_task_root(task).unwrap();
        }
        fs::create_dir(old.task("a").local).unwrap();
        fs::write(old.task("a").local.join("mine"), "mine").unwrap();
        std::os::unix::fs::symlink("/etc", old.task("b").local).unwrap();
        let task_named = |name: &str| Task { name: name.into(), ..Task::default() };
        let group =
            TaskGroup { tasks: vec![task_named("a"), task_named("b"), task_named("c")], ..TaskGroup::default() };
        move_from_previous(&old, &new, &group).unwrap();
        assert_eq!(fs::read_to_string(new.shared_dir().join("data/kept")).unwrap(), "kept");
        assert_eq!(fs::read_to_string(new.task("a").local.join("mine")).unwrap(), "mine");
        assert!(!new.task("b").local.exists() && !new.task("c").root.exists());
        assert!(!old.shared_dir().join("data").exists());
        move_from_previous(&old, &new, &group).unwrap();
        assert_eq!(
            fs::read_to_string(new.shared_dir().join("data/kept")).unwrap(),
            "kept",
            "a repeated move loses nothing"
        );
    }

    #[test]
    fn no_file_moves_if_a_directory_cannot_be_created() {
        let test_dir = TempDir::new("previous");
        let directory_for = |id: u8| AllocationDirectory::new(test_dir.path(), AllocationId::from_random([id; 16]));
        let (old, new) = (directory_for(1), directory_for(2));
        old.build(DirAccess::HostPaths).unwrap();
        new.build(DirAccess::HostPaths).unwrap();
        fs::write(old.shared_dir().join("data/kept"), "kept").unwrap();
        fs::create_dir_all(old.task("a").local).unwrap();
        fs::write(new.task("a").root, "").unwrap();
        let group = TaskGroup { tasks: vec![Task { name: "a".into(), ..Task::default() }], ..TaskGroup::default() };
        assert!(move_from_previous(&old, &new, &group).is_err());
        assert!(old.shared_dir().join("data/kept").exists());
    }
}
