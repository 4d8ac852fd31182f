//! Template functions that read the key-value store and Vault, in both template engines (Go templates and Tera).

use std::sync::Arc;

use nomadd_model::{Bytes, KvEntry, Redacted, SubscriptionKey, SubscriptionValue};
use nomadd_template::Engine::{Go, Tera};
use nomadd_template::{Inputs, Request, SecretOperation, SecretQuery};

use crate::{render, render_to_string, request};

fn inputs() -> Inputs {
    let value = |pairs: &[(&str, &str)]| {
        let entry = |(key, value): &(&str, &str)| KvEntry {
            key: (*key).into(),
            value: Redacted(Bytes(value.as_bytes().to_vec())),
            ..KvEntry::default()
        };
        Arc::new(SubscriptionValue { entries: pairs.iter().map(entry).collect(), ..SubscriptionValue::default() })
    };
    let data = [
        (SubscriptionKey::Kv { key: "app/a".into() }, value(&[("app/a", "1")])),
        (SubscriptionKey::Kv { key: "empty".into() }, value(&[("empty", "")])),
        (SubscriptionKey::Kv { key: "absent".into() }, value(&[])),
        (
            SubscriptionKey::KvTree { prefix: "app".into() },
            value(&[("app/", ""), ("app/a", "1"), ("app/b/", ""), ("app/b/c", "2")]),
        ),
        (SubscriptionKey::KvTree { prefix: "absent".into() }, value(&[])),
    ];
    let query = |operation, path: &str, data: &[(&str, &str)]| SecretQuery {
        operation,
        path: path.to_owned(),
        data: Redacted(data.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()),
    };
    let secrets = [
        (
            query(SecretOperation::Read, "kv/db", &[]),
            r#"{"lease_id": "l", "data": {"password": "hunter2", "n": 25000000}}"#,
        ),
        (query(SecretOperation::List, "kv", &[]), r#"{"data": {"keys": ["b", "a/"]}}"#),
        (
            query(SecretOperation::Write, "pki/issue/w", &[("cn", "a=b")]),
            r#"{"data": {"certificate": "C", "private_key": "K"}}"#,
        ),
    ];
    let secrets = secrets.into_iter().map(|(query, response)| (query, response.into())).collect();
    Inputs { data: data.into(), secrets: Redacted(secrets), ..Inputs::default() }
}

#[test]
fn keys_and_secrets_render_in_both_engines() {
    for (engine, text, expected) in [
        (
            Go,
            r#"{{ key "/app/a@dc1" }}[{{ key "empty" }}]{{ keyExists "empty" }} {{ keyExists "absent" }}"#,
            "1[]true false",
        ),
        (Go, r#"{{ keyOrDefault "empty" "d" }}{{ keyOrDefault "absent" "e" }}{{ ls "absent" }}"#, "de[]"),
        (
            Go,
            r#"{{ range ls "app" }}{{ .Key }}={{ .Value }} {{ end }}{{ range safeTree "app" }}{{ .Path }} {{ end }}"#,
            "a=1 app/a app/b/c ",
        ),
        (Go, r#"{{ tree "app" | explode | toJSON }}"#, r#"{"a":"1","b":{"c":"2"}}"#),
        (
            Tera,
            r#"{{ key(path="absent", default="d") }}{% for p in tree(prefix="app") %} {{ p.Key }}{% endfor %}"#,
            "d a b/c",
        ),
        (
            Go,
            r#"{{ with secret "/kv/db" }}{{ .LeaseID }} {{ .Data.n }}{{ end }} {{ secrets "kv/" }}"#,
            "l 25000000 [a/ b]",
        ),
        (Go, r#"{{ with pkiCert "pki/issue/w" "cn = a=b" }}{{ .Cert }}{{ .Data.Key }}{{ end }}"#, "C\nK\n"),
        (Tera, r#"{% set s = secret(path="pki/issue/w", data={"cn": "a=b"}) %}{{ s.Data.certificate }}"#, "C"),
    ] {
        assert_eq!(render_to_string(engine, text, &inputs()), expected, "{text}");
    }
}

#[test]
fn missing_dependencies_omit_vault_write_parameters() {
    let rendered =
        render(Go, r#"{{ key "absent" }}{{ safeLs "absent" }}{{ (secret "a" "k=hunter2").Data.x }}"#, &inputs());
    assert_eq!((rendered.output, rendered.secrets.len()), (Ok(None), 1));
    assert_eq!(Vec::from_iter(rendered.missing), ["kv.block(absent)", "kv.list(absent)", "vault.write(a)"]);
}

#[test]
fn errors_redact_secrets_and_report_a_missing_vault_block() {
    let text = r#"{{ sprig_fail (secret "kv/db").Data.password }}"#;
    let message = render(Go, text, &inputs()).output.unwrap_err().to_string();
    assert!(message.contains("[redacted]") && !message.contains("hunter2"), "{message}");
    let without_vault = nomadd_template::render(Request { has_vault: false, ..request(Go, text) }, inputs(), None);
    assert!(without_vault.output.unwrap_err().to_string().contains("add a vault block"));
}
