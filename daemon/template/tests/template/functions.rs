//! Go template syntax, and the template functions that read no external data.

use nomadd_template::Engine::Go;
use nomadd_template::Inputs;

use crate::{render, render_to_string};

/// Each line is a template and, as a JSON string after a tab, what consul-template 0.41.1 prints for it.
const CASES: &str = include_str!("consul-template.tsv");

#[test]
fn output_matches_consul_template() {
    let mut differences = Vec::new();
    for (text, expected) in CASES.lines().map(|line| line.split_once('\t').unwrap()) {
        let expected: String = serde_json::from_str(expected).unwrap();
        let actual =
            render(Go, text, &Inputs::default()).output.map(|bytes| String::from_utf8(bytes.unwrap().0.0).unwrap());
        if actual.as_ref() != Ok(&expected) {
            differences.push(format!("{text}\n  want {expected:?}\n  got  {actual:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn decoded_binary_data_is_written_unchanged() {
    let rendered = render(Go, r#"{{ base64Decode "/u3+7QAC" }}"#, &Inputs::default());
    assert_eq!(rendered.output.unwrap().unwrap().0.0, [0xfe, 0xed, 0xfe, 0xed, 0, 2]);
}

#[test]
fn a_password_hash_verifies() {
    let line = render_to_string(Go, r#"{{ sprig_htpasswd "user" "pass" }}"#, &Inputs::default());
    assert!(bcrypt::verify("pass", line.strip_prefix("user:").unwrap()).unwrap());
}

#[test]
fn a_generated_ca_signs_a_certificate() {
    let text = r#"{{ $ca := sprig_genCAWithKey "test-ca" 30 (sprig_genPrivateKey "ecdsa") }}
{{- $leaf := sprig_genSignedCertWithKey "web" (sprig_list "10.0.0.1") nil 7 $ca (sprig_genPrivateKey "ed25519") }}
{{- $ca.Cert }}{{ $leaf.Cert }}"#;
    let text = render_to_string(Go, text, &Inputs::default());
    let pems: Vec<_> = x509_parser::pem::Pem::iter_from_buffer(text.as_bytes()).map(Result::unwrap).collect();
    let (ca, leaf) = (pems[0].parse_x509().unwrap(), pems[1].parse_x509().unwrap());
    leaf.verify_signature(Some(ca.public_key())).unwrap();
    assert!(ca.is_ca() && !leaf.is_ca() && leaf.validity().is_valid());
    assert_eq!(leaf.issuer().to_string(), "CN=test-ca");
}
