//! A failing or full disk: writes return errors, reads continue, and writes resume after recovery. Each test write
//! (`upsert_namespace`) creates a namespace.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command as Process;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use nomadd_raft::{ByteSize, ProposeError, Raft};
use nomadd_state::{Command, NodeStatusSet};

use crate::support::{
    TempDirectory, config, config_at, faulty_config, has_namespace, open_raft, upsert_namespace, wait_until,
};

/// Retries a proposal until it succeeds. Every error on the way must be an expected rejection.
async fn propose_until_accepted(raft: &Raft, name: &str) {
    let deadline = Instant::now() + crate::support::WAIT_TIMEOUT;
    loop {
        match raft.propose(upsert_namespace(name)).await {
            Ok(_) => return,
            Err(ProposeError::Storage { .. } | ProposeError::DiskFull { .. }) => {}
            Err(other) => panic!("{other}"),
        }
        assert!(Instant::now() < deadline, "writes did not resume");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn failed_sync_replaces_the_segment_and_loses_no_acknowledged_write() {
    let directory = TempDirectory::new();
    let (config, faults) = faulty_config(&directory);
    let (raft, _) = open_raft(config.clone()).await.unwrap();
    for round in 0..5 {
        raft.propose(upsert_namespace(&format!("before-{round}"))).await.unwrap();
        let inode = std::fs::metadata(directory.newest_file("log")).unwrap().ino();
        faults.fail_sync.store(true, Ordering::SeqCst);
        let error = raft.propose(upsert_namespace(&format!("during-{round}"))).await.unwrap_err();
        assert!(matches!(error, ProposeError::Storage { .. }), "{error}");
        let second_error = raft.propose(upsert_namespace("refused")).await.unwrap_err();
        assert!(second_error.to_string().contains("reads continue"), "{second_error}");
        assert!(has_namespace(&raft, &format!("before-{round}")), "reads continue");
        let reports_reason =
            || raft.unavailable_reason().is_some_and(|reason| reason.starts_with("its log cannot be used: "));
        wait_until("the server reports why it is unavailable", reports_reason).await;
        faults.fail_sync.store(false, Ordering::SeqCst);
        propose_until_accepted(&raft, &format!("after-{round}")).await;
        assert_ne!(
            std::fs::metadata(directory.newest_file("log")).unwrap().ino(),
            inode,
            "the segment file was replaced"
        );
        wait_until("the server is the leader again", || raft.is_leader()).await;
        assert_eq!(raft.unavailable_reason(), None);
    }
    wait_until("all restarts are counted", || raft.stats().restarts >= 5).await;
    raft.shutdown().await;
    let (raft, _) = open_raft(config).await.unwrap();
    for round in 0..5 {
        assert!(has_namespace(&raft, &format!("before-{round}")) && has_namespace(&raft, &format!("after-{round}")));
    }
    raft.shutdown().await;
}

#[tokio::test]
async fn failed_write_returns_an_error_and_the_log_recovers() {
    let directory = TempDirectory::new();
    let (config, faults) = faulty_config(&directory);
    let (raft, _) = open_raft(config.clone()).await.unwrap();
    raft.propose(upsert_namespace("before")).await.unwrap();
    faults.fail_write.store(true, Ordering::SeqCst);
    let error = raft.propose(upsert_namespace("during")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Storage { .. }), "{error}");
    faults.fail_write.store(false, Ordering::SeqCst);
    propose_until_accepted(&raft, "after").await;
    assert!(has_namespace(&raft, "before") && !has_namespace(&raft, "during"));
    raft.shutdown().await;
}

#[tokio::test]
async fn failed_restore_is_not_used_after_a_restart() {
    let directory = TempDirectory::new();
    let (config, faults) = faulty_config(&directory);
    let (raft, _) = open_raft(config.clone()).await.unwrap();
    let saved = directory.0.join("saved");
    raft.snapshot_save(std::fs::File::create(&saved).unwrap()).await.unwrap();
    raft.propose(upsert_namespace("before")).await.unwrap();
    faults.fail_directory_sync.store(true, Ordering::SeqCst);
    raft.snapshot_restore(std::fs::File::open(&saved).unwrap()).await.unwrap_err();
    faults.fail_directory_sync.store(false, Ordering::SeqCst);
    propose_until_accepted(&raft, "after").await;
    raft.shutdown().await;
    let (raft, _) = open_raft(config).await.unwrap();
    assert!(has_namespace(&raft, "before") && has_namespace(&raft, "after"));
    raft.shutdown().await;
}

#[tokio::test]
async fn low_disk_space_rejects_writes_until_space_is_freed() {
    let directory = TempDirectory::new();
    let (mut config, faults) = faulty_config(&directory);
    config.limits.min_free_bytes = 256 << 20;
    faults.free_bytes.store(u64::MAX - 1, Ordering::SeqCst);
    let (raft, _) = open_raft(config).await.unwrap();
    raft.propose(upsert_namespace("before")).await.unwrap();
    faults.free_bytes.store(255 << 20, Ordering::SeqCst);
    let deadline = Instant::now() + crate::support::WAIT_TIMEOUT;
    let error = loop {
        // The free space is cached for 50 ms.
        match raft.propose(upsert_namespace("meanwhile")).await {
            Ok(_) => assert!(Instant::now() < deadline, "no write was rejected"),
            Err(error) => break error,
        }
    };
    let text = error.to_string();
    assert!(
        matches!(error, ProposeError::DiskFull { free: ByteSize(267_386_880), needed: ByteSize(268_435_456), .. }),
        "{text}"
    );
    assert!(
        text.contains(&directory.0.display().to_string()) && text.contains("255.0 MiB free, 256.0 MiB needed"),
        "{text}"
    );
    assert!(has_namespace(&raft, "before"));
    faults.free_bytes.store(256 << 20, Ordering::SeqCst);
    raft.propose(upsert_namespace("after")).await.unwrap();
    assert!(raft.stats().restarts == 0, "Raft was not restarted");
    raft.shutdown().await;
}

#[tokio::test]
async fn node_status_updates_need_less_free_space() {
    let directory = TempDirectory::new();
    let (mut config, faults) = faulty_config(&directory);
    config.limits.min_free_bytes = 256 << 20;
    let (raft, _) = open_raft(config).await.unwrap();
    let status_update = || Command::NodeStatus(NodeStatusSet::default());
    faults.free_bytes.store(32 << 20, Ordering::SeqCst);
    // The free space is cached for 50 ms.
    while raft.propose(upsert_namespace("wanted")).await.is_ok() {}
    raft.propose(status_update()).await.unwrap();
    faults.free_bytes.store((32 << 20) - 1, Ordering::SeqCst);
    let error = raft.propose(status_update()).await.unwrap_err();
    assert!(matches!(error, ProposeError::DiskFull { .. }), "{error}");
    raft.shutdown().await;
}

/// A file system of a few MiB. Needs root.
struct SmallFileSystem(TempDirectory);

impl SmallFileSystem {
    fn mount() -> Option<Self> {
        let directory = TempDirectory::new();
        std::fs::create_dir_all(&directory.0).unwrap();
        let mut mount = Process::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", "size=12m", "tmpfs"]).arg(&directory.0).output();
        if !mounted.is_ok_and(|output| output.status.success()) {
            eprintln!("skipped: cannot mount a small file system here");
            return None;
        }
        Some(Self(directory))
    }
    fn path(&self) -> &Path {
        &self.0.0
    }
}
impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        let _best_effort = Process::new("umount").arg(self.path()).output();
    }
}

#[tokio::test]
async fn full_file_system_loses_no_write_and_recovers_when_space_is_freed() {
    let Some(file_system) = SmallFileSystem::mount() else { return };
    let data = file_system.path().join("raft");
    let (mut raft, _) = open_raft(config_at(&data)).await.unwrap();
    let filler = file_system.path().join("filler");
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        // Fill the last block. These tests reserve no free space, so the space check does not intervene.
        let mut filler_bytes = Vec::new();
        for step in 0..13 * 256 {
            filler_bytes.resize((step + 1) * 4096, 7);
        }
        let _full = std::fs::write(&filler, &filler_bytes).unwrap_err();
        let mut number = 0;
        let error = loop {
            let name = format!("full-{round}-{number}");
            match raft.propose(upsert_namespace(&format!("{name}-{}", "x".repeat(10_000)))).await {
                Ok(_) => acknowledged.push(format!("{name}-{}", "x".repeat(10_000))),
                Err(error) => break error,
            }
            number += 1;
            assert!(number < 10_000, "the file system never filled up");
        };
        assert!(matches!(error, ProposeError::Storage { .. }), "{error}");
        assert!(acknowledged.iter().all(|name| has_namespace(&raft, name)), "reads continue");
        raft.shutdown().await;
        (raft, _) = open_raft(config_at(&data)).await.unwrap();
        assert!(acknowledged.iter().all(|name| has_namespace(&raft, name)), "also after a restart");
        std::fs::remove_file(&filler).unwrap();
        propose_until_accepted(&raft, &format!("after-{round}")).await;
        acknowledged.push(format!("after-{round}"));
    }
    raft.shutdown().await;
    let (raft, _) = open_raft(config_at(&data)).await.unwrap();
    assert!(acknowledged.iter().all(|name| has_namespace(&raft, name)));
    raft.shutdown().await;
}

#[tokio::test]
async fn corruption_in_the_middle_of_the_log_stops_the_server() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    for number in 0..50 {
        raft.propose(upsert_namespace(&format!("entry-{number}"))).await.unwrap();
    }
    raft.shutdown().await;
    let file = directory.newest_file("log");
    let mut bytes = std::fs::read(&file).unwrap();
    let last_written_offset = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[last_written_offset / 2] ^= 4;
    std::fs::write(&file, &bytes).unwrap();
    let error = open_raft(config(&directory)).await.unwrap_err().to_string();
    assert!(error.contains("the log is damaged in") && error.contains(&file.display().to_string()), "{error}");
    let advice = format!("move {} away", directory.0.display());
    assert!(error.contains("at byte") && error.contains(&advice) && error.contains("only server"), "{error}");
    bytes[last_written_offset / 2] ^= 4;
    std::fs::write(&file, &bytes).unwrap();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    assert!((0..50).all(|number| has_namespace(&raft, &format!("entry-{number}"))));
    raft.shutdown().await;
}
