//! Templates that read services and Nomad variables, in both engines (Go and tera).

use std::sync::Arc;

use nomadd_model::{
    CatalogNode, CheckState, InstanceCheck, NodeId, Redacted, ServiceInstance, SubscriptionKey, SubscriptionValue,
    Variable,
};
use nomadd_template::Engine::{Go, Tera};
use nomadd_template::Inputs;

use crate::{render, render_to_string};

fn cluster_inputs() -> Inputs {
    let node = |number: u8, alive| CatalogNode {
        id: NodeId::from_random([number; 16]),
        name: format!("n{number}").as_str().into(),
        address: format!("10.0.0.{number}").as_str().into(),
        alive,
        ..CatalogNode::default()
    };
    let nodes = vec![node(1, true), node(2, true), node(3, false)];
    let instance = |node: usize, port: u16, tag: &str, state| {
        Arc::new(ServiceInstance {
            id: format!("web-{port}").as_str().into(),
            node_id: nodes[node].id,
            port,
            tags: vec![tag.into()],
            checks: vec![InstanceCheck { state, ..InstanceCheck::default() }],
            ..ServiceInstance::default()
        })
    };
    let instances = vec![
        instance(1, 80, "b", CheckState::Passing),
        instance(0, 443, "a", CheckState::Passing),
        instance(0, 82, "a", CheckState::Warning),
        instance(2, 83, "a", CheckState::Passing),
    ];
    let web = Arc::new(SubscriptionValue { instances, nodes, ..SubscriptionValue::default() });
    let items = [("user", "admin"), ("password", "hunter2\n\"x\"")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    let variable = Some(Variable { path: "app".into(), items: Redacted(items.into()), ..Variable::default() });
    let variable_key = |path: &str| SubscriptionKey::Variable { namespace: "default".into(), path: path.into() };
    let data = [
        (SubscriptionKey::ConsulService { name: "web".into() }, Arc::clone(&web)),
        (SubscriptionKey::NomadService { namespace: "default".into(), name: "web".into() }, web),
        (variable_key("app"), Arc::new(SubscriptionValue { variable, ..SubscriptionValue::default() })),
        (variable_key("absent"), Arc::default()),
    ];
    Inputs { data: data.into(), ..Inputs::default() }
}

#[test]
fn services_are_filtered_by_health_and_tag_in_both_engines() {
    for (engine, text, expected) in [
        (Go, r#"{{ range service "web" }}{{ .Address }}:{{ .Port }} {{ end }}"#, "10.0.0.1:443 10.0.0.2:80 "),
        (
            Tera,
            r#"{% for s in service(name="web") %}{{ s.Address }}:{{ s.Port }} {% endfor %}"#,
            "10.0.0.1:443 10.0.0.2:80 ",
        ),
        (Go, r#"{{ range service "a.WEB|any" }}{{ .Status }} {{ end }}"#, "passing warning critical "),
        (Tera, r#"{{ service(name="web", tag="a", status="any") | length }}"#, "3"),
        (Go, r#"{{ range $port, $_ := service "web" | byPort }}{{ $port }} {{ end }}"#, "80 443 "),
        (Go, r#"{{ (service "web" | byTag).b | len }}{{ (index (service "web") 0).ServiceMeta.x }}"#, "1"),
        (Go, r#"{{ len (nomadService "web") }} {{ len (nomadService 2 "key" "web") }}"#, "4 2"),
        (Tera, r#"{{ nomad_service(name="web", count=2, key="k") | length }}"#, "2"),
        (Tera, r#"{{ env(name="NOMAD_PORT_http") }} {{ env(name="X", default="<d>") }}"#, "8080 <d>"),
    ] {
        assert_eq!(render_to_string(engine, text, &cluster_inputs()), expected, "{text}");
    }
}

#[test]
fn variable_items_print_as_their_values() {
    let text = r#"{{ with nomadVar "app" }}{{ .user }} {{ .user.Value | toUpper }} [{{ .nope }}] {{ .password | toJSON }}
{{- range .Tuples }} {{ .K }}{{ end }} {{ .Metadata.Path }} {{ .Parent.Items.user }}{{ end }} {{ nomadVarExists "absent" }}"#;
    assert_eq!(
        render_to_string(Go, text, &cluster_inputs()),
        r#"admin ADMIN [] "hunter2\n\"x\"" password user app admin false"#
    );
    let text = r#"{% for k, v in nomad_var(path="app") %}{{ k }}={{ v | to_json }} {% endfor %}"#;
    assert_eq!(render_to_string(Tera, text, &cluster_inputs()), r#"password="hunter2\n\"x\"" user="admin" "#);
}

#[test]
fn rendering_with_missing_data_has_no_output_and_lists_missing_dependencies() {
    for (engine, text) in [
        (Go, r#"{{ nomadVar "absent" }}{{ nomadService "x" }}{{ index (service "db") 0 }}"#),
        (
            Tera,
            r#"{{ nomad_var(path="absent") }}{{ nomad_service(name="x") }}{{ service(name="db") | first | upper }}"#,
        ),
    ] {
        let rendered = render(engine, text, &cluster_inputs());
        assert_eq!(rendered.output, Ok(None));
        assert_eq!(rendered.subscription_keys.len(), 3);
        let expected = ["health.service(db|passing)", "nomad.service(x)", "nomad.var.block(absent@default.global)"];
        assert_eq!(Vec::from_iter(rendered.missing), expected);
    }
}

#[test]
fn errors_redact_variable_values() {
    for (engine, text) in [
        (Go, r#"{{ (nomadVar "app").password.Value | parseInt }}"#),
        (Go, r#"{{ (nomadVar "app").password.Value | toUpper | parseBool }}"#),
        (Go, r#"{{ sprig_fail (nomadVar "app").password.Value }}"#),
        (Tera, r#"{% set v = nomad_var(path="app") %}{{ v.password | int }}"#),
    ] {
        let message = render(engine, text, &cluster_inputs()).output.unwrap_err().to_string();
        assert!(message.contains("[redacted]") && !message.to_lowercase().contains("hunter"), "{message}");
    }
}

#[test]
fn request_and_response_round_trip_through_the_worker_encoding() {
    let text = r#"{{ (nomadVar "app").user }} {{ len (service "web") }}"#;
    let frame = nomadd_template::worker::encode_request(&crate::request(Go, text), &cluster_inputs()).unwrap();
    let (request, inputs) = rmp_serde::from_slice(&frame[4..]).unwrap();
    let response = rmp_serde::to_vec_named(&nomadd_template::render(request, inputs, None)).unwrap();
    assert_eq!(nomadd_template::worker::decode_response(&response).unwrap().output.unwrap().unwrap().0.0, b"admin 2");
}
