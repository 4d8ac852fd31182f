//! Templates that are rejected, and the limits.

use nomadd_template::Engine::{Go, Tera};
use nomadd_template::{ErrorKind, Inputs, check};

use crate::{render, request};

#[test]
fn check_reports_line_column_and_cause() {
    for (engine, text, expected) in [
        (Go, "a\n {{ if true }}x", "line 2, column 2: if is never closed"),
        (Go, "{{ end }}", "line 1, column 1: unexpected {{end}}"),
        (Go, "{{ if 1 }}{{ else }}{{ else }}{{ end }}", "line 1, column 21: unexpected {{else}}"),
        (
            Go,
            "ä{{ if false }}{{ toJson 1 }}{{ end }}",
            r#"line 1, column 19: function "toJson" not defined; did you mean"#,
        ),
        (Go, "{{ with $x := 1 }}{{ end }}{{ $x = 2 }}", r#"line 1, column 31: undefined variable "$x""#),
        (Go, "{{ break }}", "line 1, column 4: break and continue"),
        (Go, "{{ env \"a }}", "line 1, column 1: unclosed action"),
        (Go, "\n{{ (1 }}", "line 2, column"),
        (Go, "{{ caLeaf \"a\" }}", r#"line 1, column 4: function "caLeaf" needs Consul's service mesh"#),
        (Tera, "a\n{{ nope() }}", r#"line 2, column 4: function "nope" not defined"#),
        (Tera, "{{ connect(name='a') }}", r#"line 1, column 4: function "connect" needs Consul's service mesh"#),
        (Tera, "\n{% if true %}", "line 2, column"),
    ] {
        let message = check(text, engine, "", "").unwrap_err().to_string();
        assert!(message.starts_with(expected), "{text}: {message}");
    }
    check(r#"{{ [[- /* [[ if ]] */ -]] [[ env "]]" ]]"#, Go, "[[", "]]").unwrap();
    check("{{ [[ env(name='a') ]]", Tera, "[[", "]]").unwrap();
}

#[test]
fn check_rejects_text_that_would_exhaust_a_parser() {
    for (engine, text) in [
        (Go, format!("{{{{if 1}}}}{}{{{{end}}}}", "{{else if 1}}".repeat(50_000))),
        (Go, format!("{{{{{}}}}}", "(".repeat(100_000))),
        (Go, "{{block \"a\" 1}}".repeat(90) + &"{{end}}".repeat(90)),
        (Go, "{{1}}".repeat(500_000)),
        (Tera, format!("{{%if 1%}}{}{{%endif%}}", "{%elif 1%}".repeat(20_000))),
        (Tera, "{{a|b}}".repeat(30_000)),
        (Tera, format!("{{{{ {}1 }}}}", "not ".repeat(60_000))),
        (Tera, format!("{{{{ 1{} }}}}", "+1".repeat(120_000))),
    ] {
        assert!(check(&text, engine, "", "").is_err(), "{}", &text[..30]);
    }
}

#[test]
fn check_does_not_panic_on_truncated_templates() {
    let text =
        r#"{{- define "ü" }}{{ $a, $b := 'x' | (f .A).B }}{{ else with `ä` -}}{% for a in [1] %}{# é #}{{ end }}"#;
    for (end, _) in text.char_indices() {
        for engine in [Go, Tera] {
            let error = check(&format!("{} }}}}", &text[..end]), engine, "", "").err();
            assert!(error.is_none_or(|error| !error.message.contains("engine failed")), "{}", &text[..end]);
        }
    }
}

#[test]
fn runaway_template_hits_a_limit() {
    for (engine, text) in [
        (Go, r#"{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}"#),
        (Go, r#"{{ $s := "x" }}{{ range 64 }}{{ $s = print $s $s }}{{ end }}"#),
        (Go, r#"{{ range 100 }}{{ sprig_repeat 1000000 "x" }}{{ end }}"#),
        (Go, r#"{{ range 5000 }}{{ service (print "s" .) }}{{ end }}"#),
        (Tera, r#"{% set s = range(end=100000) | join(sep=",") %}{% for i in range(end=100) %}{{ s }}{% endfor %}"#),
    ] {
        assert_eq!(render(engine, text, &Inputs::default()).output.unwrap_err().kind, ErrorKind::Limit, "{text}");
    }
}

#[test]
fn execution_error_has_a_position() {
    let error = |text: &str| {
        let mut request = request(Go, text);
        request.error_on_missing_key = true;
        request.function_denylist = vec!["sprig_*Date".to_owned()];
        nomadd_template::render(request, Inputs::default(), None).output.unwrap_err().to_string()
    };
    assert_eq!(error("\n{{ divide 0 1 }}"), "line 2, column 4: error calling divide: integer divide by zero");
    assert_eq!(error("{{ (sprig_dict).a }}"), r#"line 1, column 4: map has no entry for key "a""#);
    assert!(error(r#"{{ sprig_toDate "" "" }}"#).contains("function is disabled"));
    assert!(error(r#"{{ $d := sprig_dict }}{{ sprig_set $d "a" $d }}"#).contains("cannot contain itself"));
}

#[test]
fn syntax_error_points_out_a_curly_quote() {
    for (engine, text) in [(Go, "{{ env \u{201c}A\u{201d} }}"), (Tera, "{{ env(name=\u{201c}A\u{201d}) }}")] {
        let message = check(text, engine, "", "").unwrap_err().to_string();
        assert!(message.contains("curly quote"), "{text}: {message}");
    }
}
