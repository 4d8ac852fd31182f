//! Named and anonymous container volumes. Named ones are directories in the image store that stay until the operator
//! removes them. A new volume starts with the image's content at its mount point.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nomadd_oci::{ImageStore, wire};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use serde_json::Value;
use std::os::fd::AsRawFd as _;

use super::settings::{DOCKER_DAEMON_CONFIG, read_docker_file};

/// Returns a named volume's directory, creating it if necessary. A new one is filled from the given path, if any, in
/// the container's root file system, by running the `nomadd-image` helper program.
pub fn open_named(
    store: &ImageStore,
    name: &str,
    rootfs: &Path,
    copy_from: Option<&Path>,
    image_helper: &Path,
) -> io::Result<PathBuf> {
    let path = store.volume_dir(name);
    if path.is_dir() {
        return Ok(path);
    }
    // Tasks that start together wait for the first one, which fills it.
    let _lock = store.lock_volume(name).map_err(io::Error::other)?;
    if path.is_dir() {
        return Ok(path);
    }
    if let Some(docker_data) =
        docker_volume_data(&docker_volumes_directory(&read_json(Path::new(DOCKER_DAEMON_CONFIG))), name)
    {
        return Err(io::Error::other(format!(
            "the data of volume {name:?} is still in Docker's directory {} and belongs in {}: move or mount it \
             there while nothing uses it, or create an empty directory there to start without it",
            docker_data.display(),
            path.display()
        )));
    }
    // Fill a temporary directory and rename it, so that the volume appears atomically.
    let staging = store.volume_dir(&format!(".{name}.new"));
    nomadd_oci::store::remove_tree(&staging)?;
    fs::DirBuilder::new().mode(0o755).create(&staging)?;
    if let Some(image_path) = copy_from.and_then(|target| target.strip_prefix("/").ok()) {
        copy_from_image(&staging, rootfs, image_path, image_helper)?;
    }
    if fs::read_dir(&staging)?.next().is_some() {
        // A volume is filled only once, so unsynced files would stay empty after a power failure.
        rustix::fs::syncfs(fs::File::open(&staging)?)?;
    }
    fs::rename(&staging, &path)?;
    Ok(path)
}

/// Returns the directory of Docker's volumes.
fn docker_volumes_directory(settings: &Value) -> PathBuf {
    Path::new(settings["data-root"].as_str().unwrap_or("/var/lib/docker")).join("volumes")
}

/// Parses one of Docker's JSON files; a missing or invalid one is null.
fn read_json(path: &Path) -> Value {
    serde_json::from_str(&read_docker_file(path)).unwrap_or_default()
}

/// Returns where Docker still has data for a volume of this name. A database that got an empty volume instead would
/// initialise itself from scratch.
fn docker_volume_data(volumes: &Path, name: &str) -> Option<PathBuf> {
    let volume = volumes.join(name);
    // A volume backed by a device or share is empty while no container uses it. A tmpfs has no path and holds no data.
    let options = read_json(&volume.join("opts.json"));
    if let Some(device) = options["MountDevice"].as_str().filter(|device| device.contains('/')) {
        return Some(device.into());
    }
    let files = volume.join("_data");
    fs::read_dir(&files).is_ok_and(|mut entries| entries.next().is_some()).then_some(files)
}

/// Creates an anonymous volume, filled from the image.
pub fn create_anonymous(path: &Path, rootfs: &Path, copy_from: Option<&Path>, image_helper: &Path) -> io::Result<()> {
    nomadd_oci::store::remove_tree(path)?;
    fs::DirBuilder::new().mode(0o755).create(path)?;
    fill_if_empty(path, rootfs, copy_from, image_helper)
}

/// Copies the image's content at the given mount point into `path`, if that is empty and writable.
pub fn fill_if_empty(path: &Path, rootfs: &Path, copy_from: Option<&Path>, image_helper: &Path) -> io::Result<()> {
    let Some(target) = copy_from else { return Ok(()) };
    if rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_err() || fs::read_dir(path)?.next().is_some() {
        return Ok(());
    }
    copy_from_image(path, rootfs, target.strip_prefix("/").unwrap_or(target), image_helper)
}

fn copy_from_image(destination: &Path, rootfs: &Path, image_path: &Path, image_helper: &Path) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let rootfs = rustix::fs::openat(CWD, rootfs, flags, Mode::empty())?;
    let Ok(from) = super::open_at(&rootfs, image_path, flags, ResolveFlags::IN_ROOT) else { return Ok(()) };
    // Passing the resolved path is safe, because nothing else writes to the root file system before the container
    // starts.
    let from = fs::read_link(format!("/proc/self/fd/{}", from.as_raw_fd()))?;
    let request = serde_json::to_string(&wire::CopyRequest { layers: vec![from], to: destination.to_owned() })?;
    let output =
        nomadd_oci::locate::helper_command(image_helper).arg("copy").arg(request).stdin(Stdio::null()).output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_start_together_share_a_new_volume() {
        let directory = std::env::temp_dir().join(format!("nomadd-volume-{}", std::process::id()));
        let store = ImageStore::open(&directory).unwrap();
        let barrier = std::sync::Barrier::new(6);
        let open = || {
            barrier.wait();
            // `/bin/true` stands in for the `nomadd-image` helper: it copies nothing but takes long enough for a race.
            open_named(&store, "db", Path::new("/"), Some(Path::new("/etc")), Path::new("/bin/true")).unwrap()
        };
        std::thread::scope(|scope| {
            let tasks: Vec<_> = (0..6).map(|_| scope.spawn(open)).collect();
            assert!(tasks.into_iter().all(|task| task.join().unwrap() == store.volume_dir("db")));
        });
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn data_in_a_docker_volume_of_the_same_name_is_detected() {
        let volumes = std::env::temp_dir().join(format!("nomadd-dockers-{}", std::process::id()));
        let files = volumes.join("db/_data");
        fs::create_dir_all(&files).unwrap();
        assert_eq!(docker_volume_data(&volumes, "db"), None, "an empty volume has no data");
        fs::write(files.join("PG_VERSION"), "16").unwrap();
        assert_eq!([docker_volume_data(&volumes, "db"), docker_volume_data(&volumes, "web")], [Some(files), None]);
        fs::create_dir_all(volumes.join("mounted/_data")).unwrap();
        for (device, expected) in [("/srv/db", Some(PathBuf::from("/srv/db"))), ("tmpfs", None)] {
            let options = serde_json::json!({"MountType": "none", "MountOpts": "bind", "MountDevice": device});
            fs::write(volumes.join("mounted/opts.json"), options.to_string()).unwrap();
            assert_eq!(docker_volume_data(&volumes, "mounted"), expected);
        }
        fs::remove_dir_all(volumes).unwrap();
    }

    #[test]
    fn docker_volumes_directory_follows_data_root() {
        assert_eq!(docker_volumes_directory(&Value::Null), Path::new("/var/lib/docker/volumes"));
        assert_eq!(
            docker_volumes_directory(&serde_json::json!({"data-root": "/srv/docker"})),
            Path::new("/srv/docker/volumes")
        );
    }
}
