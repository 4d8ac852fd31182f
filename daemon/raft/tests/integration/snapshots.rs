//! Snapshots: log compaction, corruption, and all-or-nothing restores.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nomadd_raft::{Config, OpenError, Raft, SnapshotError, archive};
use nomadd_state::{Table, WatchKey};

use crate::support::{TempDirectory, config, has_namespace, open_raft, upsert_namespace, wait_until};

fn compacting_config(directory: &TempDirectory) -> Config {
    let mut config = config(directory);
    config.limits.segment_bytes = 4096;
    config.limits.snapshot_threshold = 50;
    config.limits.snapshot_interval = Duration::from_millis(5);
    config.limits.trailing_logs = 10;
    config
}

async fn write_namespaces(raft: &Raft, from: u32, to: u32) {
    for number in from..to {
        raft.propose(upsert_namespace(&format!("name-{number}"))).await.unwrap();
    }
}

#[tokio::test]
async fn compacted_log_and_snapshot_together_restore_all_writes() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(compacting_config(&directory)).await.unwrap();
    write_namespaces(&raft, 0, 1000).await;
    wait_until("a snapshot of nearly everything", || raft.stats().last_snapshot_index + 50 > raft.applied_index())
        .await;
    write_namespaces(&raft, 1000, 1200).await;
    wait_until("two snapshots and a short log", || {
        directory.file_count("snapshots") == 2 && directory.file_count("log") < 12
    })
    .await;
    raft.shutdown().await;
    let (raft, recovered) = open_raft(compacting_config(&directory)).await.unwrap();
    assert!(recovered.snapshot_index.is_some() && recovered.replayed < 400, "{recovered:?}");
    assert!((0..1200).all(|number| has_namespace(&raft, &format!("name-{number}"))));
    raft.propose(upsert_namespace("more")).await.unwrap();
    raft.shutdown().await;
}

#[tokio::test]
async fn log_growth_triggers_a_snapshot_before_the_interval() {
    let directory = TempDirectory::new();
    let mut config = config(&directory);
    config.limits.snapshot_bytes = 20_000;
    let (raft, _) = open_raft(config).await.unwrap();
    write_namespaces(&raft, 0, 500).await;
    wait_until("a snapshot", || raft.stats().last_snapshot_index > 0).await;
    raft.shutdown().await;
}

#[tokio::test]
async fn damaged_snapshot_stops_the_server_and_the_previous_one_is_usable() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    write_namespaces(&raft, 0, 30).await;
    let older = raft.snapshot_now().await.unwrap();
    write_namespaces(&raft, 30, 60).await;
    assert!(raft.snapshot_now().await.unwrap() > older);
    write_namespaces(&raft, 60, 70).await;
    raft.shutdown().await;
    std::fs::write(directory.0.join("snapshots/00000000000000009999-1.tmp"), b"a leftover of a crash").unwrap();
    let newest = {
        let mut files: Vec<_> =
            std::fs::read_dir(directory.0.join("snapshots")).unwrap().map(|file| file.unwrap().path()).collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "snapshot"));
        files.into_iter().max().unwrap()
    };
    let intact = std::fs::read(&newest).unwrap();
    for offset in [0, 7, 20, intact.len() / 2, intact.len() - 1] {
        let mut corrupted = intact.clone();
        corrupted[offset] ^= 1;
        std::fs::write(&newest, &corrupted).unwrap();
        let error = open_raft(config(&directory)).await.unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, OpenError::Snapshot { .. }), "{text}");
        assert!(
            text.contains(&newest.display().to_string()) && text.contains("remove it, and the server starts from"),
            "{text}"
        );
    }
    std::fs::write(&newest, &intact[..intact.len() - 5]).unwrap();
    assert!(
        matches!(open_raft(config(&directory)).await, Err(OpenError::Snapshot { .. })),
        "a truncated snapshot is rejected"
    );
    std::fs::remove_file(&newest).unwrap();
    let (raft, recovered) = open_raft(config(&directory)).await.unwrap();
    assert_eq!(recovered.snapshot_index, Some(older));
    assert!((0..70).all(|number| has_namespace(&raft, &format!("name-{number}"))));
    assert_eq!(directory.file_count("snapshots"), 1, "the temporary file is removed");
    raft.shutdown().await;
}

#[tokio::test]
async fn damaged_older_snapshot_is_tolerated_and_replaced() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    write_namespaces(&raft, 0, 10).await;
    raft.snapshot_now().await.unwrap();
    let older = directory.newest_file("snapshots");
    write_namespaces(&raft, 10, 20).await;
    let newest = raft.snapshot_now().await.unwrap();
    raft.shutdown().await;
    std::fs::write(&older, b"damaged").unwrap();
    let (raft, recovered) = open_raft(config(&directory)).await.unwrap();
    assert_eq!(recovered.snapshot_index, Some(newest));
    write_namespaces(&raft, 20, 30).await;
    raft.snapshot_now().await.unwrap();
    assert!(!older.exists() && directory.file_count("snapshots") == 2);
    raft.shutdown().await;
}

#[tokio::test]
async fn gap_between_snapshot_and_log_is_rejected() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(compacting_config(&directory)).await.unwrap();
    write_namespaces(&raft, 0, 500).await;
    wait_until("a snapshot of nearly everything", || raft.stats().last_snapshot_index + 50 > raft.applied_index())
        .await;
    // The log is retained back to the older of two snapshots. These writes add a newer one, so that the log is
    // compacted.
    write_namespaces(&raft, 500, 600).await;
    wait_until("a short log", || directory.file_count("snapshots") == 2 && directory.file_count("log") < 12).await;
    raft.shutdown().await;
    std::fs::remove_dir_all(directory.0.join("snapshots")).unwrap();
    let error = open_raft(compacting_config(&directory)).await.unwrap_err();
    assert!(matches!(error, OpenError::LogGap { snapshot_index: 0, .. }), "{error}");
}

#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn reader(bytes: &[u8]) -> impl Read + Send + 'static {
    std::io::Cursor::new(bytes.to_vec())
}

#[tokio::test]
async fn saved_snapshot_restores_atomically_and_writes_continue() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    write_namespaces(&raft, 0, 30).await;
    let saved = SharedBuffer::default();
    let header = raft.snapshot_save(saved.clone()).await.unwrap();
    assert_eq!(header.index, raft.applied_index());
    let saved = saved.0.lock().unwrap().clone();
    let inspected = archive::inspect(&saved[..]).unwrap();
    assert_eq!((inspected.header, inspected.size), (header, saved.len() as u64));
    // A file in format 1 reports that format.
    let mut old = saved.clone();
    let end = old.len() - 4;
    old[7] = 1;
    let checksum = crc32c::crc32c(&old[..end]);
    old[end..].copy_from_slice(&checksum.to_le_bytes());
    assert_eq!([inspected.format, archive::inspect(&old[..]).unwrap().format], [2, 1]);
    write_namespaces(&raft, 30, 40).await;

    let before = raft.applied_index();
    for bad in [&saved[..saved.len() - 1], &saved[1..], &[][..]] {
        assert!(raft.snapshot_restore(reader(bad)).await.is_err());
    }
    let mut corrupted = saved.clone();
    let middle = corrupted.len() / 2;
    corrupted[middle] ^= 1;
    assert!(matches!(raft.snapshot_restore(reader(&corrupted)).await, Err(SnapshotError::Damaged(_))));
    corrupted = saved.clone();
    corrupted[7] = 9;
    assert!(matches!(
        raft.snapshot_restore(reader(&corrupted)).await,
        Err(SnapshotError::UnsupportedFormat { found: 9, .. })
    ));
    assert!(raft.applied_index() == before && has_namespace(&raft, "name-39"), "nothing changed");

    let watcher = raft.watch([WatchKey::Table(Table::Namespaces)]);
    let mut events = raft.events();
    let index = raft.snapshot_restore(reader(&saved)).await.unwrap();
    watcher.changed().await;
    let mut event = events.recv().await.unwrap();
    // The last writer gets its response slightly before this is published.
    while !event.state_replaced {
        event = events.recv().await.unwrap();
    }
    assert!(event.index == index, "subscribers see the restore in order: {event:?}");
    assert!(index > before && raft.applied_index() >= index);
    assert!(has_namespace(&raft, "name-29") && !has_namespace(&raft, "name-30"));
    assert_eq!(raft.state().min_table_index(), index, "every table index is newer than any that a client has seen");
    raft.propose(upsert_namespace("after")).await.unwrap();
    assert!(raft.leadership().borrow().is_leader);
    assert_eq!(raft.configuration().members.len(), 1);
    raft.shutdown().await;

    let (raft, recovered) = open_raft(config(&directory)).await.unwrap();
    assert_eq!(recovered.snapshot_index, Some(index));
    assert!(has_namespace(&raft, "name-29") && !has_namespace(&raft, "name-30") && has_namespace(&raft, "after"));
    raft.shutdown().await;

    let other_directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&other_directory)).await.unwrap();
    raft.snapshot_restore(reader(&saved)).await.unwrap();
    assert!(has_namespace(&raft, "name-29"));
    assert!(
        raft.configuration().members.iter().all(|member| member.id == raft.id()),
        "the restore keeps this cluster's membership"
    );
    raft.shutdown().await;
}

#[tokio::test]
async fn oversized_snapshot_is_rejected_before_anything_changes() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    write_namespaces(&raft, 0, 300).await;
    let saved = SharedBuffer::default();
    raft.snapshot_save(saved.clone()).await.unwrap();
    raft.shutdown().await;
    let saved = saved.0.lock().unwrap().clone();
    // The second limit is enough for the compressed file but not for its content.
    for max in [100, saved.len() as u64] {
        let mut config = config(&directory);
        config.limits.max_restore_bytes = max;
        let (raft, _) = open_raft(config).await.unwrap();
        let error = raft.snapshot_restore(reader(&saved)).await.unwrap_err();
        assert!(matches!(error, SnapshotError::TooLarge(_)), "{error}");
        assert!(has_namespace(&raft, "name-299"));
        raft.shutdown().await;
    }
}
