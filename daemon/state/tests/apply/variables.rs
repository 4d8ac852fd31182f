//! Variables: check-and-set, locks, and the root keys that encrypt them. `Reseal` re-encrypts variables with another
//! root key.

use crate::*;

fn ciphertext(key: u8, byte: u8) -> Ciphertext {
    Ciphertext { key_id: KeyId([key; 16]), data: Bytes(vec![byte]) }
}

fn add_key(cluster: &mut TestCluster, key: u8) {
    let meta = RootKeyMeta { key_id: KeyId([key; 16]), state: "active".into(), ..RootKeyMeta::default() };
    cluster.apply(Command::RootKeyUpsert(RootKeyUpsert { key: RootKey { meta, ..RootKey::default() } }));
}

fn cluster_with_root_key() -> TestCluster {
    let mut cluster = TestCluster::new();
    add_key(&mut cluster, 1);
    cluster
}

fn set(items: Ciphertext, check_index: Option<u64>, lock_id: &str) -> Command {
    let (namespace, path, lock_id) = ("default".into(), "a/b".into(), lock_id.into());
    Command::VariableSet(VariableSet { namespace, path, items, check_index, lock_id })
}

fn delete(check_index: Option<u64>) -> Command {
    Command::VariableDelete(VariableDelete {
        namespace: "default".into(),
        path: "a/b".into(),
        check_index,
        ..Default::default()
    })
}

fn acquire(id: &str) -> Command {
    let lock = VariableLock { id: id.into(), ..VariableLock::default() };
    Command::VariableLockAcquire(VariableLockAcquire {
        namespace: "default".into(),
        path: "a/b".into(),
        items: None,
        lock,
    })
}

fn release(id: &str) -> Command {
    Command::VariableLockRelease(VariableLockRelease {
        namespace: "default".into(),
        path: "a/b".into(),
        lock_id: id.into(),
    })
}

fn items(cluster: &TestCluster) -> Option<Ciphertext> {
    cluster.state.variable("default", "a/b")?.items.clone()
}

#[test]
fn check_and_set_rejects_a_stale_index() {
    let mut cluster = cluster_with_root_key();
    cluster.expect_accepted(set(ciphertext(1, 1), Some(0), ""));
    let index = cluster.index;
    for stale in
        [set(ciphertext(1, 2), Some(0), ""), set(ciphertext(1, 2), Some(index - 1), ""), delete(Some(index - 1))]
    {
        assert!(matches!(cluster.expect_refused(stale), Refused::Conflict(_)));
    }
    assert_eq!(items(&cluster), Some(ciphertext(1, 1)));
    let key = SubscriptionKey::Variable { namespace: "default".into(), path: "a/b".into() };
    let applied = cluster.expect_accepted(delete(Some(index)));
    assert!(applied.changes.contains(&WatchKey::for_subscription_key(&key)[0]));
    assert_eq!((items(&cluster), cluster.state.subscription_index(&key)), (None, cluster.index));
    cluster.expect_accepted(delete(None));
}

#[test]
fn a_lock_has_one_holder_and_rejects_other_writers() {
    let mut cluster = cluster_with_root_key();
    let applied = cluster.expect_accepted(acquire("first"));
    assert!(!format!("{:?}", applied.events).contains("first"), "events must not reveal the lock's ID");
    for conflicting_command in [acquire("second"), release("second"), set(ciphertext(1, 2), None, ""), delete(None)] {
        assert!(matches!(cluster.expect_refused(conflicting_command), Refused::Conflict(_)));
    }
    cluster.expect_accepted(set(ciphertext(1, 3), None, "first"));
    assert_eq!(cluster.state.variable_locks().count(), 1);
    assert_snapshot_round_trip(&cluster.state);
    cluster.expect_accepted(release("first"));
    cluster.expect_accepted(acquire("second"));
    // The release for the first holder's expired TTL may arrive late.
    cluster.expect_refused(release("first"));
    assert_eq!(items(&cluster), Some(ciphertext(1, 3)));
}

#[test]
fn a_root_key_cannot_be_deleted_until_its_variables_are_reencrypted() {
    let mut cluster = cluster_with_root_key();
    cluster.expect_accepted(set(ciphertext(1, 1), None, ""));
    let meta = cluster.state.variable("default", "a/b").unwrap().meta.clone();
    add_key(&mut cluster, 2);
    let delete_key = || Command::RootKeyDelete(RootKeyDelete { id: KeyId([1; 16]) });
    let reseal = |modify_index| {
        let entry =
            ResealEntry { namespace: "default".into(), id: "a/b".into(), modify_index, ciphertext: ciphertext(2, 1) };
        Command::Reseal(Reseal { variables: vec![entry], ..Reseal::default() })
    };
    cluster.expect_accepted(reseal(meta.modify_index - 1));
    assert!(matches!(cluster.expect_refused(delete_key()), Refused::InUse { .. }));
    cluster.expect_accepted(reseal(meta.modify_index));
    assert_eq!(cluster.state.variable("default", "a/b").unwrap().meta, meta);
    cluster.expect_accepted(delete_key());
    assert!(matches!(cluster.expect_refused(set(ciphertext(1, 4), None, "")), Refused::NotFound { .. }));
}

#[test]
fn a_namespace_with_variables_cannot_be_deleted() {
    let mut cluster = cluster_with_root_key();
    let namespaces = vec![Namespace { name: "team".into(), ..Namespace::default() }];
    cluster.expect_accepted(Command::NamespaceUpsert(NamespaceUpsert { namespaces }));
    let set = VariableSet { namespace: "team".into(), path: "x".into(), items: ciphertext(1, 1), ..Default::default() };
    cluster.expect_accepted(Command::VariableSet(set));
    let refused = cluster.expect_refused(Command::NamespaceDelete(NamespaceDelete { names: vec!["team".into()] }));
    assert_eq!(refused.to_string(), "namespace \"team\" cannot be deleted: it has variables");
}
