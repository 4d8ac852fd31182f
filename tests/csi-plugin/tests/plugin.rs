//! Tests the node's CSI code against the process of the test plugin, with real mounts, and that plugin against
//! csi-sanity, the Kubernetes conformance suite.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nomadd_model::{AllocationId, CSIInfo, CSISnapshot, CSIVolume, CSIVolumeCapability, Redacted, VolumeUsage};
use nomadd_runtime::Tasks;
use nomadd_volume::csi::{
    CsiClient, GrantedClaim, Plugin, PluginKind, PluginRegistry, Publisher, controller, fingerprint,
};
use nomadd_volume::mount;

const ALLOC_A: AllocationId = AllocationId::from_random([1; 16]);
const ALLOC_B: AllocationId = AllocationId::from_random([2; 16]);

/// A node with the plugin. The test's thread and its child processes run in a private mount namespace.
struct TestNode {
    root: tempfile::TempDir,
    plugins: Arc<PluginRegistry>,
    process: Option<Child>,
}

impl TestNode {
    fn new() -> Option<Self> {
        use nix::mount::MsFlags;
        if let Err(error) = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS) {
            nomadd_testkit::skip(&format!("no mount namespace can be created: {error}"));
            return None;
        }
        let none = None::<&str>;
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        Some(Self { root: tempfile::tempdir().unwrap(), plugins: Arc::default(), process: None })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().canonicalize().unwrap().join(name)
    }

    async fn start_process(&mut self, socket: PathBuf, arguments: &[&str]) -> CsiClient {
        self.kill_plugin();
        fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_nomadd-csi-plugin"));
        command.arg("--root").arg(self.path("provider")).arg("--endpoint").arg(&socket).args(arguments);
        self.process = Some(command.spawn().unwrap());
        let client = CsiClient::new(socket);
        wait_until(async || fingerprint(&client, PluginKind::Monolith, None).await.is_ok()).await;
        client
    }

    /// Starts the plugin, at a path that is too long for a socket address, and registers it.
    async fn start_plugin(&mut self) {
        let arguments = ["--secret", "key=hunter2", "--topology", "zone=a"];
        let client = self.start_process(self.path(&"long/".repeat(30)).join("csi.sock"), &arguments).await;
        let info = CSIInfo { plugin_id: "p".into(), ..fingerprint(&client, PluginKind::Monolith, None).await.unwrap() };
        self.plugins.insert("p", Plugin { client, info, base_dir: self.path("csi/node/p"), generation: 0 });
    }

    fn kill_plugin(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Opens a new publisher (which stages and mounts volumes) from its records on disk, as an agent restart does.
    async fn open_publisher(&self) -> Arc<Publisher> {
        Publisher::open(self.path("csi"), Arc::clone(&self.plugins), Tasks::new()).await.unwrap()
    }

    async fn create_volume(&self, volume: CSIVolume) -> CSIVolume {
        CSIVolume { external_id: controller::create(&self.plugins, &volume).await.unwrap().external_id, ..volume }
    }

    async fn claim(&self, allocation: AllocationId, volume: &CSIVolume) -> GrantedClaim {
        let publish_context = controller::attach(&self.plugins, volume, "node".into(), &usage()).await.unwrap().context;
        GrantedClaim { allocation, label: "data".into(), volume: volume.clone(), usage: usage(), publish_context }
    }

    fn inject_fault(&self, call: &str, fault: &str) {
        fs::create_dir_all(self.path("provider/faults")).unwrap();
        fs::write(self.path("provider/faults").join(call), fault).unwrap();
    }

    fn call_count(&self, call: &str) -> usize {
        fs::read_to_string(self.path("provider/calls.log")).unwrap().matches(call).count()
    }

    fn mounts(&self) -> Vec<PathBuf> {
        mount::mounts_below(&self.path("")).unwrap()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.kill_plugin();
        self.mounts().iter().rev().for_each(|path| drop(mount::unmount(path)));
    }
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition().await {
        assert!(Instant::now() < deadline, "the condition was not met in time");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn usage() -> VolumeUsage {
    VolumeUsage { access_mode: "single-node-writer".into(), attachment_mode: "file-system".into(), ..<_>::default() }
}

fn volume(id: &str) -> CSIVolume {
    let VolumeUsage { access_mode, attachment_mode, .. } = usage();
    CSIVolume {
        id: id.into(),
        namespace: "default".into(),
        plugin_id: "p".into(),
        requested_capabilities: vec![CSIVolumeCapability { access_mode, attachment_mode }],
        secrets: Redacted([("key".to_owned(), "hunter2".to_owned())].into()),
        ..CSIVolume::default()
    }
}

#[tokio::test]
async fn volume_is_unstaged_after_its_last_user_even_across_an_agent_restart() {
    let Some(mut node) = TestNode::new() else { return };
    node.start_plugin().await;
    let (volume, publisher) = (node.create_volume(volume("a/b")).await, node.open_publisher().await);
    let first = publisher.publish(node.claim(ALLOC_A, &volume).await).await.unwrap();
    let second = publisher.publish(node.claim(ALLOC_B, &volume).await).await.unwrap();
    fs::write(first.join("file"), "kept").unwrap();
    for record in fs::read_dir(node.path("csi/published")).unwrap() {
        assert!(!fs::read_to_string(record.unwrap().path()).unwrap().contains("hunter2"));
    }

    let publisher = node.open_publisher().await;
    assert_eq!(publisher.find_published_mount(ALLOC_A, "data").await.unwrap(), Some(first));
    publisher.expand(ALLOC_A, &volume, &usage()).await.unwrap();
    assert_eq!(node.call_count("NodeExpandVolume"), 1);
    publisher.unpublish(ALLOC_A).await.unwrap();
    assert_eq!(node.call_count("NodeUnstageVolume"), 0);
    assert_eq!(fs::read_to_string(second.join("file")).unwrap(), "kept");
    publisher.unpublish_volume(ALLOC_B, &volume).await.unwrap();
    assert_eq!((node.call_count("NodeUnstageVolume"), node.mounts()), (1, vec![]));
    assert!(!node.open_publisher().await.has_volumes("p"));
}

#[tokio::test]
async fn every_step_resumes_after_a_crash_of_the_plugin_and_the_agent() {
    let Some(mut node) = TestNode::new() else { return };
    node.start_plugin().await;
    let volume = node.create_volume(volume("v")).await;
    let mut expected = String::new();
    for fault in ["crash", "crash-after"] {
        let claim = node.claim(ALLOC_A, &volume).await;
        for call in ["NodeStageVolume", "NodePublishVolume"] {
            node.inject_fault(call, fault);
            let error = node.open_publisher().await.publish(claim.clone()).await.unwrap_err();
            assert!(error.is_transient(), "{error}");
            assert_eq!(node.open_publisher().await.find_published_mount(ALLOC_A, "data").await.unwrap(), None);
            node.start_plugin().await;
        }
        let file = node.open_publisher().await.publish(claim).await.unwrap().join("file");
        assert_eq!((fs::read_to_string(&file).unwrap_or_default(), node.mounts().len()), (expected, 2));
        expected = fault.to_owned();
        fs::write(file, fault).unwrap();
        for call in ["NodeUnpublishVolume", "NodeUnstageVolume"] {
            node.inject_fault(call, fault);
            assert!(node.open_publisher().await.unpublish(ALLOC_A).await.unwrap_err().is_transient());
            node.start_plugin().await;
        }
        node.open_publisher().await.unpublish(ALLOC_A).await.unwrap();
        assert_eq!(node.mounts(), [] as [PathBuf; 0]);
    }
}

#[tokio::test]
async fn an_unpublish_does_not_overtake_a_cancelled_publish() {
    let Some(mut node) = TestNode::new() else { return };
    node.start_plugin().await;
    let (volume, publisher) = (node.create_volume(volume("v")).await, node.open_publisher().await);
    node.inject_fault("NodePublishVolume", "hang");
    let claim = node.claim(ALLOC_A, &volume).await;
    tokio::select! {
        result = publisher.publish(claim) => panic!("{result:?}"),
        () = wait_until(async || node.call_count("NodePublishVolume") == 1) => {}
    }
    assert!(tokio::time::timeout(Duration::from_millis(200), publisher.unpublish(ALLOC_A)).await.is_err());
    assert_eq!(node.call_count("NodeUnpublishVolume"), 0);
    node.inject_fault("NodePublishVolume", "");
    publisher.unpublish(ALLOC_A).await.unwrap();
    assert_eq!(node.mounts(), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn hanging_call_times_out() {
    let Some(mut node) = TestNode::new() else { return };
    let client = node.start_process(node.path("csi.sock"), &[]).await.with_timeout(Duration::from_millis(100));
    node.inject_fault("Probe", "hang");
    let error = fingerprint(&client, PluginKind::Node, None).await.unwrap_err();
    assert_eq!(error.to_string(), "Probe failed (DeadlineExceeded): the plugin did not respond within 100ms");
}

#[tokio::test]
async fn the_controller_snapshots_clones_expands_and_deletes() {
    let Some(mut node) = TestNode::new() else { return };
    node.start_plugin().await;
    let plugins = &node.plugins;
    let denied = controller::create(plugins, &CSIVolume { secrets: <_>::default(), ..volume("v") }).await.unwrap_err();
    assert!(!denied.is_transient() && denied.to_string().contains("Unauthenticated"), "{denied}");
    assert_eq!(controller::create(plugins, &volume("v")).await.unwrap().topologies[0].segments["zone"], "a");
    let source = node.create_volume(volume("v")).await;
    controller::validate(plugins, &source).await.unwrap();
    let mut block = source.clone();
    block.requested_capabilities[0].attachment_mode = "block-device".into();
    assert!(controller::validate(plugins, &block).await.unwrap_err().to_string().contains("not block devices"));

    fs::write(node.path("provider/volumes/vol-v/file"), "kept").unwrap();
    let (secrets, external_source_volume_id) = (source.secrets.clone(), source.external_id.clone());
    let mut snapshot =
        CSISnapshot { name: "s".into(), plugin_id: "p".into(), secrets, external_source_volume_id, ..<_>::default() };
    snapshot.id = controller::create_snapshot(plugins, snapshot.clone()).await.unwrap().snapshots.remove(0).id;
    node.create_volume(CSIVolume { snapshot_id: snapshot.id.clone(), ..volume("copy") }).await;
    assert_eq!(fs::read_to_string(node.path("provider/volumes/vol-copy/file")).unwrap(), "kept");
    let snapshots = async || controller::list_snapshots(plugins, "p", &source.secrets, 0, String::new()).await;
    assert_eq!(snapshots().await.unwrap().snapshots.len(), 1);
    controller::delete_snapshot(plugins, snapshot).await.unwrap();
    assert_eq!(snapshots().await.unwrap().snapshots.len(), 0);

    let larger = CSIVolume { requested_capacity_min: 5 << 30, ..source.clone() };
    assert_eq!(controller::expand(plugins, &larger).await.unwrap().capacity, 5 << 30);
    node.claim(ALLOC_A, &source).await;
    assert!(controller::delete(plugins, &source).await.is_err(), "an attached volume cannot be deleted");
    assert!(
        controller::detach(plugins, &source, String::new()).await.is_err(),
        "an empty node ID would detach from every node"
    );
    controller::detach(plugins, &source, "node".into()).await.unwrap();
    controller::delete(plugins, &source).await.unwrap();
    let remaining = controller::list_volumes(plugins, "p", 0, String::new()).await.unwrap().volumes;
    assert_eq!(remaining.iter().map(|stub| stub.external_id.as_str()).collect::<Vec<_>>(), ["vol-copy"]);
}

#[test]
fn remove_tree_rejects_a_tree_containing_a_mount() {
    let Some(node) = TestNode::new() else { return };
    ["data", "tree/inner"].iter().for_each(|name| fs::create_dir_all(node.path(name)).unwrap());
    fs::write(node.path("data/file"), "kept").unwrap();
    mount::bind(&node.path("data"), &node.path("tree/inner")).unwrap();
    assert!(mount::remove_tree(&node.path("tree")).unwrap_err().to_string().contains("is a mount point"));
    assert!(node.path("data/file").exists());
}

#[tokio::test]
#[ignore = "slow: needs csi-sanity"]
async fn the_plugin_passes_csi_sanity() {
    let mut search_dirs: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    search_dirs.extend(std::env::home_dir().map(|home| home.join("go/bin")));
    let Some(sanity) = search_dirs.into_iter().map(|dir| dir.join("csi-sanity")).find(|path| path.is_file()) else {
        return nomadd_testkit::skip("csi-sanity is not installed");
    };
    let Some(mut node) = TestNode::new() else { return };
    node.start_process(node.path("csi.sock"), &["--topology", "zone=a"]).await;
    let flags = [("endpoint", "csi.sock"), ("mountdir", "mount"), ("stagingdir", "staging")];
    let flags = flags.map(|(flag, name)| format!("--csi.{flag}={}", node.path(name).display()));
    let output = Command::new(sanity).args(flags).arg("--ginkgo.no-color").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    println!("{report}");
    assert!(output.status.success() && !report.contains("Ran 0 of"), "{}", String::from_utf8_lossy(&output.stderr));
}
