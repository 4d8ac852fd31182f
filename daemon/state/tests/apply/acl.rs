//! ACL tables and the bootstrap.

use crate::*;

fn token(accessor: &str, secret: &str) -> AclToken {
    AclToken { accessor_id: accessor.into(), secret_id: Redacted(secret.to_owned()), ..AclToken::default() }
}

#[test]
fn finds_a_token_by_its_current_secret_and_redacts_it_in_events() {
    let mut cluster = TestCluster::new();
    let upsert = |secret| Command::AclUpsert(AclUpsert { tokens: vec![token("a", secret)], ..AclUpsert::default() });
    cluster.expect_accepted(upsert("hunter1"));
    let applied = cluster.expect_accepted(upsert("hunter2"));
    let found = cluster.state.acl_token_by_secret("hunter2").unwrap();
    assert_eq!((found.create_index, found.modify_index), (cluster.index - 1, cluster.index));
    for wrong_secret in ["hunter1", "hunter", "", "a"] {
        assert!(cluster.state.acl_token_by_secret(wrong_secret).is_none(), "{wrong_secret}");
    }
    let deleted = cluster.expect_accepted(Command::AclDelete(AclDelete {
        tokens: vec!["a".into(), "b".into()],
        ..AclDelete::default()
    }));
    assert!(cluster.state.acl_token_by_secret("hunter2").is_none());
    assert!(deleted.changes.contains(&WatchKey::Table(Table::AclTokens)));
    for event in [&applied.events[0], &deleted.events[0]] {
        let Some(EventPayload::Acl(object)) = &event.payload else { panic!("{event:?}") };
        assert_eq!((event.topic(), event.key().as_str()), (Topic::AclToken, "a"));
        assert!(!serde_json::to_string(object).unwrap().contains("hunter"));
    }
}

#[test]
fn a_second_bootstrap_needs_the_index_of_the_first() {
    let mut cluster = TestCluster::new();
    let bootstrap = |name, reset_index| Command::AclBootstrap(AclBootstrap { token: token(name, name), reset_index });
    cluster.expect_accepted(bootstrap("a", 0));
    let index = cluster.index;
    assert_eq!(
        cluster.expect_refused(bootstrap("b", 0)).to_string(),
        format!("ACL bootstrap already done (reset index: {index})")
    );
    cluster.expect_accepted(bootstrap("b", index));
    cluster.expect_refused(bootstrap("c", index));
    assert_eq!(cluster.state.acl_tokens().count(), 2);
}

#[test]
fn deleting_an_auth_method_deletes_its_binding_rules() {
    let mut cluster = TestCluster::new();
    let rule = |number, method: &str| AclBindingRule {
        id: ObjectId([number; 16]),
        auth_method: method.into(),
        ..Default::default()
    };
    cluster.expect_accepted(Command::AclUpsert(AclUpsert {
        auth_methods: ["m", "n"].map(|name| AclAuthMethod { name: name.into(), ..AclAuthMethod::default() }).into(),
        binding_rules: vec![rule(1, "m"), rule(2, "n")],
        ..AclUpsert::default()
    }));
    cluster.expect_accepted(Command::AclDelete(AclDelete { auth_methods: vec!["m".into()], ..AclDelete::default() }));
    assert_eq!(cluster.state.acl_binding_rules().map(|rule| rule.id).collect::<Vec<_>>(), [ObjectId([2; 16])]);
}
