//! The key-value store. `Reseal` re-encrypts values with another root key.

use crate::*;

fn ciphertext(key: u8) -> Ciphertext {
    Ciphertext { key_id: KeyId([key; 16]), data: Bytes(vec![key]) }
}

fn cluster_with_root_keys() -> TestCluster {
    let mut cluster = TestCluster::new();
    for number in [1, 2] {
        let mut key = RootKey::default();
        key.meta.key_id = KeyId([number; 16]);
        cluster.expect_accepted(Command::RootKeyUpsert(RootKeyUpsert { key }));
    }
    cluster
}

fn set(key: &str, check_index: Option<u64>) -> Command {
    Command::KvSet(KvSet { key: key.into(), flags: 0, value: ciphertext(1), check_index })
}

fn delete(key: &str, recurse: bool, check_index: Option<u64>) -> Command {
    Command::KvDelete(KvDelete { key: key.into(), recurse, check_index })
}

#[test]
fn check_and_set_guards_writes_and_deletes() {
    let mut cluster = cluster_with_root_keys();
    cluster.expect_accepted(set("a", Some(0)));
    let index = cluster.index;
    for stale in [set("a", Some(0)), set("b", Some(index)), delete("a", false, Some(1))] {
        assert!(matches!(cluster.expect_refused(stale), Refused::Conflict(_)));
    }
    cluster.expect_accepted(set("a", Some(index)));
    assert_eq!(cluster.state.kv("a").unwrap().create_index, index);
    cluster.expect_accepted(delete("a", false, Some(cluster.index)));
    assert!(cluster.state.kv("a").is_none());
}

#[test]
fn recursive_delete_notifies_watchers_and_raises_their_index() {
    let mut cluster = cluster_with_root_keys();
    for key in ["app", "app/a", "app/b/c", "apple"] {
        cluster.expect_accepted(set(key, None));
    }
    let applied = cluster.expect_accepted(delete("app/", true, None));
    assert_eq!(cluster.state.kv_by_prefix("").map(|entry| entry.key.as_str()).collect::<Vec<_>>(), ["app", "apple"]);
    for watched in [SubscriptionKey::Kv { key: "app/b/c".into() }, SubscriptionKey::KvTree { prefix: "app/".into() }] {
        assert!(WatchKey::for_subscription_key(&watched).iter().any(|key| applied.changes.contains(key)));
        assert_eq!(cluster.state.subscription_index(&watched), cluster.index);
    }
    assert!(cluster.state.subscription_index(&SubscriptionKey::Kv { key: "apple".into() }) < cluster.index);
}

#[test]
fn a_root_key_cannot_be_deleted_until_its_values_are_reencrypted() {
    let mut cluster = cluster_with_root_keys();
    cluster.expect_accepted(set("a", None));
    let modify_index = cluster.index;
    let remove = Command::RootKeyDelete(RootKeyDelete { id: KeyId([1; 16]) });
    cluster.expect_refused(remove.clone());
    let kv = vec![ResealEntry { id: "a".into(), modify_index, ciphertext: ciphertext(2), ..ResealEntry::default() }];
    cluster.expect_accepted(Command::Reseal(Reseal { kv, ..Reseal::default() }));
    assert_eq!(cluster.state.kv("a").unwrap().modify_index, modify_index);
    cluster.expect_accepted(remove);
    cluster.expect_refused(set("b", None));
}
