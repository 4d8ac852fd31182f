//! Host volumes with real directories and shell scripts as plugins.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::*;

fn settings(root: &Path) -> HostVolumeSettings {
    let [records_dir, volumes_dir, plugin_dir] = ["records", "volumes", "plugins"].map(|name| root.join(name));
    HostVolumeSettings { records_dir, volumes_dir, plugin_dir, node_id: "n1".into(), node_pool: "default".into() }
}

fn volume(plugin: &str, parameters: &[(&str, &str)]) -> HostVolume {
    let parameters = parameters.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    HostVolume { id: "id-1".into(), name: "data".into(), plugin_id: plugin.into(), parameters, ..<_>::default() }
}

/// A child process writes the script: if this process had it open, a parallel test's fork would make executing it fail
/// with `ETXTBSY`.
fn install_plugin(root: &Path, id: &str, script: &str) {
    fs::create_dir_all(root.join("plugins")).unwrap();
    let mut writer = std::process::Command::new("sh");
    writer.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" > "$2" && chmod +x "$2""#, "sh", script]);
    assert!(writer.arg(root.join("plugins").join(id)).status().unwrap().success());
}

#[tokio::test]
async fn mkdir_volume_persists_until_deleted() {
    let root = tempfile::tempdir().unwrap();
    let created = HostVolumes::new(settings(root.path())).create(volume("mkdir", &[("mode", "0751")])).await.unwrap();
    let path = Path::new(&created.host_path);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o7777, 0o751);
    fs::write(path.join("file"), "kept").unwrap();

    let volumes = HostVolumes::new(settings(root.path()));
    assert_eq!(volumes.stored_volumes().await.unwrap(), std::slice::from_ref(&created));
    assert_eq!(volumes.restore(&created).await.unwrap().as_ref(), Some(&created));
    assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
    let duplicate = volumes.create(HostVolume { id: "id-2".into(), ..created.clone() }).await.unwrap_err();
    assert!(duplicate.to_string().contains("already has a host volume named \"data\""), "{duplicate}");

    volumes.delete(created.clone()).await.unwrap();
    assert!(!path.exists());
    assert_eq!(volumes.restore(&created).await.unwrap(), None);
}

#[tokio::test]
async fn invalid_parameters_are_reported_and_create_nothing() {
    let root = tempfile::tempdir().unwrap();
    let volumes = HostVolumes::new(settings(root.path()));
    for (key, value) in [("mode", "999"), ("uid", "root"), ("owner", "1")] {
        let error = volumes.create(volume("mkdir", &[(key, value)])).await.unwrap_err();
        assert!(error.to_string().contains(key), "{error}");
    }
    assert_eq!(fs::read_dir(root.path().join("volumes")).unwrap().count(), 0);
}

#[tokio::test]
async fn deleting_a_registered_volume_leaves_its_directory() {
    let root = tempfile::tempdir().unwrap();
    let volumes = HostVolumes::new(settings(root.path()));
    let path = root.path().join("mine");
    let registered = HostVolume { host_path: path.to_str().unwrap().into(), ..volume("", &[]) };
    assert!(volumes.create(registered.clone()).await.unwrap_err().to_string().contains("mine"));
    fs::create_dir(&path).unwrap();
    volumes.create(registered.clone()).await.unwrap();
    volumes.delete(registered).await.unwrap();
    assert!(path.exists() && volumes.stored_volumes().await.unwrap().is_empty());
}

#[tokio::test]
async fn external_plugin_handles_fingerprint_create_and_delete() {
    let root = tempfile::tempdir().unwrap();
    let script = r#"p=$DHV_VOLUMES_DIR/$DHV_VOLUME_NAME; case $1 in
        fingerprint) echo '{"version": "1.2.3"}';;
        create) mkdir -p $p; echo "$DHV_PARAMETERS" > $p/in; echo "{\"path\": \"$p\", \"bytes\": $DHV_CAPACITY_MIN_BYTES}";;
        delete) rm "$DHV_CREATED_PATH/in";; esac"#;
    install_plugin(root.path(), "good", script);
    install_plugin(root.path(), "broken", r#"echo '{"error": "no disk"}'; exit 3"#);
    let volumes = HostVolumes::new(settings(root.path()));
    let expected = [("good", "1.2.3"), ("mkdir", "0.0.1")].map(|(id, version)| (id.to_owned(), version.to_owned()));
    assert_eq!(volumes.fingerprint().await, BTreeMap::from(expected));

    let error = volumes.create(volume("broken", &[])).await.unwrap_err();
    assert_eq!(error.to_string(), "host volume plugin \"broken\": create: exit status: 3: no disk");
    let path_error = volumes.create(volume("../plugins/good", &[])).await.unwrap_err();
    assert!(path_error.to_string().contains("the name of a file"), "{path_error}");
    let requested = HostVolume { requested_capacity_min_bytes: 42, ..volume("good", &[("a", "b")]) };
    assert_eq!(volumes.create(requested.clone()).await.unwrap().capacity_bytes, 42);
    let input = root.path().join("volumes/data/in");
    assert_eq!(fs::read_to_string(&input).unwrap(), "{\"a\":\"b\"}\n");
    volumes.delete(requested).await.unwrap();
    assert!(!input.exists());
}

#[tokio::test]
async fn hanging_or_flooding_plugin_returns_an_error() {
    let root = tempfile::tempdir().unwrap();
    install_plugin(root.path(), "hangs", "sleep 600");
    install_plugin(root.path(), "floods", "head -c 5000000 /dev/zero");
    let settings = settings(root.path());
    let hang = external::run(&settings, "hangs", "create", Vec::new(), Duration::from_millis(50)).await.unwrap_err();
    assert!(hang.to_string().contains("was killed"), "{hang}");
    let flood = HostVolumes::new(settings).create(volume("floods", &[])).await.unwrap_err();
    assert!(flood.to_string().contains("at most 65536 bytes"), "{flood}");
}
