//! Detects a file system that `/etc/fstab` lists but that is not mounted.
//!
//! After a boot a disk may be mounted late (`nofail`) or never. Until then its mount point is an empty directory on
//! another disk, where a database would start without its data.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns an error message if `/etc/fstab` lists an automatic mount at or above the directory that is not mounted.
pub fn missing_mount_error(directory: &Path) -> Option<String> {
    let read = |path: &str| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
    let mount_point = first_missing_mount(directory, &read("/etc/fstab")?, &read("/proc/self/mountinfo")?)?;
    let mount_point = mount_point.display();
    Some(format!(
        "nothing is mounted at {mount_point}, although /etc/fstab lists a file system there: mount it, or add noauto to \
         its options to run without it"
    ))
}

/// Resolves the symlinks in the longest existing prefix of `path` and appends the rest.
fn canonicalize_existing(path: &Path) -> PathBuf {
    let found = path.ancestors().find_map(|ancestor| {
        let mut resolved = ancestor.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(ancestor).ok()?);
        Some(resolved)
    });
    found.unwrap_or_else(|| path.to_owned())
}

fn first_missing_mount(directory: &Path, fstab: &str, mountinfo: &str) -> Option<PathBuf> {
    let path = |field: &str| PathBuf::from(field.replace("\\040", " "));
    let mounted: Vec<PathBuf> = mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(path).collect();
    let mount_points = fstab.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (mount_point, options) = (fields.next()?, fields.nth(1).unwrap_or_default());
        options.split(',').all(|option| option != "noauto").then(|| path(mount_point))
    });
    // Skip `/`, which is always mounted but not listed inside a chroot, and the `none` of swap entries.
    let unmounted =
        mount_points.filter(|mount_point| mount_point.components().count() > 1 && !mounted.contains(mount_point));
    // If everything is mounted, the directory is not accessed at all: it may be on an unresponsive network file system.
    unmounted.map(|mount_point| canonicalize_existing(&mount_point)).find(|mount_point| {
        let directory = canonicalize_existing(directory);
        // A mount between the two is the file system that the directory is really on.
        let contains_directory =
            |inner_mount: &PathBuf| inner_mount.starts_with(mount_point) && directory.starts_with(inner_mount);
        directory.starts_with(mount_point) && !mounted.iter().any(contains_directory)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_an_unmounted_automatic_mount_above_the_directory() {
        let fstab = "# /dev/vde /old ext4\nUUID=1 / ext4 errors=remount-ro 0 1\nUUID=2 none swap sw 0 0\n\
            UUID=3 /srv/ ext4 defaults 0 2\nUUID=4\t/srv/my\\040data\txfs\tdefaults,nofail 0 2\n\
            /dev/sr0 /media udf noauto 0 0\n";
        let mountinfo = "30 1 8:3 / /srv rw,relatime shared:1 - ext4 /dev/vdc rw\n";
        let found = |directory: &str| first_missing_mount(Path::new(directory), fstab, mountinfo);
        let unmounted = Some(PathBuf::from("/srv/my data"));
        assert_eq!((found("/srv/my data"), found("/srv/my data/mysql")), (unmounted.clone(), unmounted));
        for directory in ["/", "/srv", "/srv/my", "/old/x", "/media/x", "/home"] {
            assert_eq!(found(directory), None, "{directory}");
        }
        let mountinfo = format!("{mountinfo}31 30 8:4 / /srv/my\\040data rw - xfs /dev/vdd rw\n");
        assert_eq!(first_missing_mount(Path::new("/srv/my data/mysql"), fstab, &mountinfo), None);
    }

    #[test]
    fn symlinks_are_followed_and_a_mount_point_need_not_exist() {
        // A symlink that every host has: `/proc/self`.
        let fstab = "UUID=5 /proc/self/late ext4 nofail 0 2\n";
        let unmounted = Path::new("/proc").join(std::process::id().to_string()).join("late");
        let directory = Path::new("/proc/self/late/mysql");
        assert_eq!(canonicalize_existing(directory), unmounted.join("mysql"));
        assert_eq!(first_missing_mount(directory, fstab, ""), Some(unmounted.clone()));
        let mountinfo = format!("40 30 8:5 / {} rw - ext4 /dev/vde rw\n", unmounted.display());
        assert_eq!(first_missing_mount(directory, fstab, &mountinfo), None);
    }

    #[test]
    fn directory_on_its_own_mount_ignores_mounts_above_it() {
        let fstab = "/dev/vdb /srv auto nofail 0 2\n";
        let mountinfo = "31 30 8:4 / /srv/mysql rw - xfs /dev/vdd rw\n";
        let found = |directory: &str| first_missing_mount(Path::new(directory), fstab, mountinfo);
        assert_eq!((found("/srv/mysql/data"), found("/srv/mysql")), (None, None));
        assert_eq!(found("/srv/mysql2"), Some("/srv".into()));
    }
}
