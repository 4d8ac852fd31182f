//! Compatibility test: this release reads the state directory of every earlier one: each allocation as the servers
//! assigned it, its runtime state (the file named "progress"), and the node's metadata and identity.
//! `tests/golden/*.json` has the expected values.

use nomadd_model::CheckState;
use nomadd_rpc::AssignedAllocation;
use nomadd_testkit::GoldenFiles;

use crate::allocation::state_machine::StoredRunnerState;
use crate::identity;
use crate::metadata::MetadataChanges;
use crate::services::registry::{SavedCheck, SavedChecks};
use crate::store::{HookKey, Store, StoredAllocation};
use crate::testing::TempDir;

/// Packs files into one buffer: for each, its name and length on a line each, then its bytes.
fn pack(files: &[(&str, Vec<u8>)]) -> Vec<u8> {
    files.iter().flat_map(|(name, bytes)| [format!("{name}\n{}\n", bytes.len()).as_bytes(), bytes].concat()).collect()
}

fn unpack(mut packed: &[u8], directory: &std::path::Path) {
    let line = |rest: &mut &[u8]| {
        let end = rest.iter().position(|byte| *byte == b'\n').unwrap();
        let text = String::from_utf8(rest[..end].to_vec()).unwrap();
        *rest = &rest[end + 1..];
        text
    };
    while !packed.is_empty() {
        let path = directory.join(line(&mut packed));
        let length: usize = line(&mut packed).parse().unwrap();
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, &packed[..length]).unwrap();
        packed = &packed[length..];
    }
}

#[test]
fn the_state_of_every_release_is_read_correctly() {
    let mut golden = GoldenFiles::new(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    let assignment: AssignedAllocation = serde_json::from_str(include_str!("../tests/golden/assigned.json")).unwrap();
    let runner_state: StoredRunnerState = serde_json::from_str(include_str!("../tests/golden/progress.json")).unwrap();
    let changes = MetadataChanges::from([("rack".into(), None), ("tier".into(), Some("gold".into()))]);
    let id = assignment.allocation.id;
    let subdirectory = format!("allocations/{id}");
    let names = ["node", "metadata", &format!("{subdirectory}/allocation"), &format!("{subdirectory}/progress")];
    let node = "nomadd-node-1\n00000002-0000-4000-8000-000000000002\n09090909090909090909090909090909\n";
    let read = |directory: &std::path::Path| {
        let (identity, _lock) = identity::open(directory).unwrap();
        let store = Store::open(directory).unwrap();
        let mut restored = store.restore().unwrap();
        let Some(StoredAllocation::Intact(assignment, runner_state)) = restored.pop() else {
            panic!("the state is corrupt: {restored:?}")
        };
        (format!("{} {:?}", identity.id, identity.secret.0), store.metadata().unwrap(), *assignment, runner_state)
    };
    let secret = [9_u8; 16];
    let sample = (format!("00000002-0000-4000-8000-000000000002 {secret:?}"), changes, assignment, runner_state);
    golden.check(
        "state",
        &[sample],
        |(_, changes, assignment, runner_state)| {
            let dir = TempDir::new("compat");
            let store = Store::open(dir.path()).unwrap();
            std::fs::write(dir.path().join("node"), node).unwrap();
            store.put_metadata(changes).unwrap();
            store.put_assignment(assignment).unwrap();
            store.put_runner_state(id, runner_state).unwrap();
            pack(&names.map(|name| (name, std::fs::read(dir.path().join(name)).unwrap())))
        },
        |bytes| {
            let dir = TempDir::new("compat");
            unpack(bytes, dir.path());
            let found = read(dir.path());
            // A silently ignored field would be missing when the state is written again.
            let store = Store::open(dir.path()).unwrap();
            store.put_assignment(&found.2).unwrap();
            store.put_runner_state(id, &found.3).unwrap();
            let rewritten = pack(&names.map(|name| (name, std::fs::read(dir.path().join(name)).unwrap())));
            assert!(rewritten == bytes, "no field is dropped");
            found
        },
    );
    let state = SavedCheck { state: Some(CheckState::Warning), output: "HTTP 429".into() };
    let states = [("a".to_owned(), state), ("b".to_owned(), SavedCheck::default())].into();
    let (key, file) =
        (HookKey { allocation: id, task: None, hook: "checks" }, format!("{subdirectory}/hooks/alloc/checks"));
    golden.check(
        "checks",
        &[SavedChecks { states, never_passed: vec!["b".to_owned()] }],
        |checks| {
            let dir = TempDir::new("compat");
            std::fs::create_dir_all(dir.path().join(&subdirectory)).unwrap();
            Store::open(dir.path()).unwrap().put_hook_state(&key, checks).unwrap();
            pack(&[(file.as_str(), std::fs::read(dir.path().join(&file)).unwrap())])
        },
        |bytes| {
            let dir = TempDir::new("compat");
            unpack(bytes, dir.path());
            Store::open(dir.path()).unwrap().hook_state(&key).unwrap().unwrap()
        },
    );
    golden.finish();
}
