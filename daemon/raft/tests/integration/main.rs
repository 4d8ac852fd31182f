//! Tests of the public API on a real disk: acknowledged writes survive every failure. Each test write
//! (`upsert_namespace`) creates a namespace.
//!
//! A command set is a numbered group of Raft commands, enabled ("raised") once all servers support it. `Rehearsal` is a
//! test-only command that stands for one from the next release's set.

#![expect(clippy::unwrap_used, reason = "tests panic on failure")]

mod chaos;
mod cluster;
mod crash;
mod disk;
mod membership;
mod replication;
mod simulated;
mod snapshots;
mod support;

use std::time::Duration;

use futures_util::future::join_all;
use nomadd_raft::disk::Faults;
use nomadd_raft::{ByteSize, OpenError, ProposeError, Raft, Role};
use nomadd_state::{Command, CommandSet, CommandSetRaise, Rehearsal, Table, WatchKey};
use support::{TempDirectory, config, faulty_config, has_namespace, open_raft, upsert_namespace};

#[tokio::test]
async fn acknowledged_writes_survive_a_restart() {
    let directory = TempDirectory::new();
    let (raft, recovered) = open_raft(config(&directory)).await.unwrap();
    assert_eq!((recovered.snapshot_index, recovered.torn_bytes), (None, 0));
    let id = raft.id();
    assert!(raft.leadership().borrow().is_leader);
    let first = raft.propose(upsert_namespace("first")).await.unwrap();
    assert!(has_namespace(&raft, "first"));
    let results = join_all((0..100).map(|n| raft.propose(upsert_namespace(&format!("many-{n}"))))).await;
    let indexes: Vec<u64> = results.into_iter().map(|result| result.unwrap().index).collect();
    assert_eq!(indexes, (first.index + 1..=first.index + 100).collect::<Vec<_>>());
    assert_eq!(raft.read_barrier().await.unwrap(), first.index + 100);
    assert_eq!(raft.wait_for_index(first.index + 100).await.index(), first.index + 100);
    let stats = raft.stats();
    assert_eq!((stats.role, stats.num_peers, stats.fsm_pending), (Role::Leader, 0, 0));
    assert_eq!((stats.applied_index, stats.commit_index), (first.index + 100, first.index + 100));
    let configuration = raft.configuration();
    assert_eq!(configuration.members.len(), 1);
    assert!(configuration.members[0].voter && configuration.members[0].leader && configuration.members[0].id == id);
    assert_eq!(configuration.members[0].server.address, "127.0.0.1:4647");
    raft.shutdown().await;
    assert!(matches!(raft.propose(Command::Noop).await, Err(ProposeError::Stopped)));

    let (raft, recovered) = open_raft(config(&directory)).await.unwrap();
    assert!(recovered.index > first.index + 100 && recovered.replayed > 100, "{recovered:?}");
    assert_eq!(raft.id(), id);
    assert!((0..100).all(|n| has_namespace(&raft, &format!("many-{n}"))) && has_namespace(&raft, "first"));
    raft.shutdown().await;
}

#[tokio::test]
async fn locked_or_incompatible_directory_is_rejected() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    let error = Raft::open(config(&directory)).await.unwrap_err();
    assert!(matches!(&error, OpenError::InUse { pid, .. } if *pid == std::process::id().to_string()), "{error}");
    raft.shutdown().await;
    std::fs::write(directory.0.join("version.json"), r#"{"format":9}"#).unwrap();
    let error = open_raft(config(&directory)).await.unwrap_err();
    assert!(matches!(error, OpenError::UnsupportedFormat { found: 9, supported: 1, .. }), "{error}");
}

#[tokio::test]
async fn dropping_the_last_handle_unlocks_the_directory() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    raft.propose(upsert_namespace("kept")).await.unwrap();
    drop(raft);
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    assert!(has_namespace(&raft, "kept"));
}

#[tokio::test]
async fn watchers_wake_only_after_the_change_is_readable() {
    let directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    let watcher = raft.watch([WatchKey::Table(Table::Namespaces)]);
    let nodes_watcher = raft.watch([WatchKey::Table(Table::Nodes)]);
    let (proposed, ()) = tokio::join!(raft.propose(upsert_namespace("seen")), async {
        watcher.changed().await;
        assert!(has_namespace(&raft, "seen"));
    });
    proposed.unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(20), nodes_watcher.changed()).await.is_err(),
        "the nodes table did not change"
    );
    raft.shutdown().await;
}

#[tokio::test]
async fn oversized_command_is_rejected_and_changes_nothing() {
    let directory = TempDirectory::new();
    let mut config = config(&directory);
    config.limits.max_entry_bytes = 10_000;
    let (raft, _) = open_raft(config).await.unwrap();
    let before = raft.applied_index();
    let error = raft.propose(upsert_namespace(&"x".repeat(20_000))).await.unwrap_err();
    assert!(matches!(error, ProposeError::TooLarge { max: ByteSize(10_000), .. }), "{error}");
    assert_eq!(raft.applied_index(), before);
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_beyond_the_queue_limit_fail_as_busy() {
    let directory = TempDirectory::new();
    let (mut config, faults) = faulty_config(&directory);
    config.limits.max_in_flight_bytes = 2048;
    config.limits.queue_timeout = Duration::from_millis(20);
    let (raft, _) = open_raft(config).await.unwrap();
    let block_disk =
        |faults: std::sync::Arc<Faults>,
         (blocked_tx, release): (tokio::sync::oneshot::Sender<()>, std::sync::mpsc::Receiver<()>)| {
            std::thread::spawn(move || {
                let _syncs_paused = faults.sync_pause_lock.write();
                blocked_tx.send(()).unwrap();
                let _released = release.recv();
            })
        };
    let (blocked_tx, blocked_rx) = tokio::sync::oneshot::channel();
    let (release, release_rx) = std::sync::mpsc::channel();
    let blocker_thread = block_disk(faults, (blocked_tx, release_rx));
    blocked_rx.await.unwrap();
    let writes: Vec<_> = (0..2).map(|n| raft.propose(upsert_namespace(&format!("waits-{n}")))).collect();
    let until_busy = async {
        let mut rejections = 0;
        while rejections == 0 {
            rejections += u32::from(matches!(raft.propose(upsert_namespace("late")).await, Err(ProposeError::Busy)));
        }
        release.send(()).unwrap();
    };
    let (responses, ()) = tokio::join!(join_all(writes), until_busy);
    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
    blocker_thread.join().unwrap();
    raft.shutdown().await;
}

#[tokio::test]
async fn newer_command_set_must_be_enabled_and_halts_an_older_release() {
    let directory = TempDirectory::new();
    let next_release_config = || nomadd_raft::Config { command_set: CommandSet::NEXT, ..config(&directory) };
    let rehearsal = || Command::Rehearsal(Rehearsal { note: "n".into() });
    let raise = || Command::CommandSetRaise(CommandSetRaise { set: CommandSet::NEXT.number() });
    let (raft, _) = open_raft(config(&directory)).await.unwrap();
    for command in [rehearsal(), raise(), Command::Batch(vec![Command::Noop, rehearsal()])] {
        let error = raft.propose(command).await.unwrap_err();
        assert!(matches!(error, ProposeError::CommandSetNotEnabled { needed: CommandSet::NEXT, .. }), "{error}");
    }
    raft.shutdown().await;

    let (raft, _) = open_raft(next_release_config()).await.unwrap();
    let error = raft.propose(rehearsal()).await.unwrap_err();
    assert!(
        matches!(error, ProposeError::CommandSetNotEnabled { enabled: CommandSet::FIRST, .. }),
        "rejected while other servers may run an older release"
    );
    let mut snapshot_bytes = Vec::new();
    raft.propose(raise()).await.unwrap();
    raft.propose(rehearsal()).await.unwrap();
    assert_eq!((raft.state().rehearsal_note().as_str(), raft.state().command_set()), ("n", CommandSet::NEXT));
    let file = directory.0.join("saved");
    raft.snapshot_save(std::fs::File::create(&file).unwrap()).await.unwrap();
    std::io::Read::read_to_end(&mut std::fs::File::open(&file).unwrap(), &mut snapshot_bytes).unwrap();
    raft.shutdown().await;

    let text = open_raft(config(&directory)).await.unwrap_err().to_string();
    assert!(text.contains("needs command set 3 of a newer release, and this one knows sets up to 2"), "{text}");
    let (raft, _) = open_raft(next_release_config()).await.unwrap();
    assert_eq!(raft.state().rehearsal_note().as_str(), "n", "nothing was skipped or lost");
    raft.shutdown().await;

    let other_directory = TempDirectory::new();
    let (raft, _) = open_raft(config(&other_directory)).await.unwrap();
    let error = raft.snapshot_restore(std::io::Cursor::new(snapshot_bytes)).await.unwrap_err();
    assert!(matches!(error, nomadd_raft::SnapshotError::UnsupportedCommandSet { .. }), "{error}");
    raft.shutdown().await;
}
