//! Whether the disk is there that a folder belongs on. After a boot one may come late (`nofail`) or not at all; until then its
//! place is an empty folder of another disk, in which a database begins anew.

use std::fs;
use std::path::{Path, PathBuf};

/// Says so if `/etc/fstab` has a file system for a folder, or one above it, that the host mounts by itself and has not (yet).
pub fn missing(folder: &Path) -> Option<String> {
    let read = |path: &str| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
    let place = first_missing(folder, &read("/etc/fstab")?, &read("/proc/self/mountinfo")?)?;
    let place = place.display();
    Some(format!(
        "nothing is mounted at {place}, although /etc/fstab lists a file system there: mount it, or add noauto to \
         its options to run without it"
    ))
}

/// A path without links. What is not there yet will be where the folders above it are.
fn real(path: &Path) -> PathBuf {
    let found = path.ancestors().find_map(|above| {
        let mut real = above.canonicalize().ok()?;
        real.extend(path.strip_prefix(above).ok()?);
        Some(real)
    });
    found.unwrap_or_else(|| path.to_owned())
}

fn first_missing(folder: &Path, wanted: &str, mounted: &str) -> Option<PathBuf> {
    let path = |word: &str| PathBuf::from(word.replace("\\040", " "));
    let mounted: Vec<PathBuf> = mounted.lines().filter_map(|line| line.split(' ').nth(4)).map(path).collect();
    let places = wanted.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut words = line.split_ascii_whitespace().skip(1);
        let (place, options) = (words.next()?, words.nth(1).unwrap_or_default());
        options.split(',').all(|option| option != "noauto").then(|| path(place))
    });
    // Neither the root, which is always mounted, though who has another one does not see it, nor the `none` of swap.
    let unseen = places.filter(|place| place.components().count() > 1 && !mounted.contains(place));
    // Where all is mounted nothing is touched, not even the folder: its server may be silent.
    unseen.map(|place| real(&place)).find(|place| {
        let folder = real(folder);
        // What is mounted in between is what the folder is on.
        let is_on = |nearer: &PathBuf| nearer.starts_with(place) && folder.starts_with(nearer);
        folder.starts_with(place) && !mounted.iter().any(is_on)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_waits_for_what_is_mounted_above_it_by_itself() {
        let wanted = "# /dev/vde /old ext4\nUUID=1 / ext4 errors=remount-ro 0 1\nUUID=2 none swap sw 0 0\n\
            UUID=3 /srv/ ext4 defaults 0 2\nUUID=4\t/srv/my\\040data\txfs\tdefaults,nofail 0 2\n\
            /dev/sr0 /media udf noauto 0 0\n";
        let mounted = "30 1 8:3 / /srv rw,relatime shared:1 - ext4 /dev/vdc rw\n";
        let found = |folder: &str| first_missing(Path::new(folder), wanted, mounted);
        let late = Some(PathBuf::from("/srv/my data"));
        assert_eq!((found("/srv/my data"), found("/srv/my data/mysql")), (late.clone(), late));
        for folder in ["/", "/srv", "/srv/my", "/old/x", "/media/x", "/home"] {
            assert_eq!(found(folder), None, "{folder}");
        }
        let mounted = format!("{mounted}31 30 8:4 / /srv/my\\040data rw - xfs /dev/vdd rw\n");
        assert_eq!(first_missing(Path::new("/srv/my data/mysql"), wanted, &mounted), None);
    }

    #[test]
    fn links_are_followed_and_a_place_need_not_be_there_before_its_disk() {
        // A link that every host has: to the folder of this process.
        let wanted = "UUID=5 /proc/self/late ext4 nofail 0 2\n";
        let late = Path::new("/proc").join(std::process::id().to_string()).join("late");
        let folder = Path::new("/proc/self/late/mysql");
        assert_eq!(real(folder), late.join("mysql"));
        assert_eq!(first_missing(folder, wanted, ""), Some(late.clone()));
        let mounted = format!("40 30 8:5 / {} rw - ext4 /dev/vde rw\n", late.display());
        assert_eq!(first_missing(folder, wanted, &mounted), None);
    }

    #[test]
    fn a_folder_on_a_disk_of_its_own_waits_for_none_above_it() {
        let wanted = "/dev/vdb /srv auto nofail 0 2\n";
        let mounted = "31 30 8:4 / /srv/mysql rw - xfs /dev/vdd rw\n";
        let found = |folder: &str| first_missing(Path::new(folder), wanted, mounted);
        assert_eq!((found("/srv/mysql/data"), found("/srv/mysql")), (None, None));
        assert_eq!(found("/srv/mysql2"), Some("/srv".into()));
    }
}
