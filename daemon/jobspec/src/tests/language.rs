//! Tests of expressions, templates, variables, locals, dynamic blocks, HCL1 and JSON.

use serde_json::{Value as Json, json};

use super::{eval, parse_job};
use crate::{Dialect, Options, Source, Variables, parse};

/// Returns the environment of a job's only task.
fn task_env(text: &str) -> Json {
    let parsed = parse_job(text).unwrap_or_else(|errors| panic!("{errors}"));
    let json = serde_json::to_value(&parsed.job).unwrap();
    json["TaskGroups"][0]["Tasks"][0]["Env"].clone()
}

fn eval_env(lines: &str) -> Json {
    task_env(&format!(
        "job \"j\" {{\n  group \"g\" {{\n    task \"t\" {{\n      env = {{\n{lines}\n      }}\n    }}\n  }}\n}}\n"
    ))
}

fn parse_with_variables(text: &str, variables: Variables, rejects_undeclared_variables: bool) -> Result<Json, String> {
    let options = Options { variables, rejects_undeclared_variables, ..Options::default() };
    let parsed = parse(Source { name: "test.hcl", text }, &options).map_err(|errors| errors.to_string())?;
    Ok(json!({ "job": parsed.job, "warnings": parsed.warnings, "variables": parsed.variables }))
}

fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn operators_and_conditions() {
    for (expression, expected) in [
        ("(1 + 2) * 3 / 2 % 4", "0.5"),
        ("1 + 2 * 3", "7"),
        ("-3 - -2", "-1"),
        ("-7 % 3", "-1"),
        ("0.1 + 0.2", "0.3"),
        ("\"5\" + 1", "6"),
        ("9007199254740993", "9007199254740993"),
        ("1e3", "1000"),
        ("1 < 2 && \"a\" != \"b\" || !false", "true"),
        ("2 >= 2", "true"),
        ("1 == \"1\"", "false"),
        ("[1, {a = 2}] == [1, {a = 2}]", "true"),
        ("true ? \"a\" : \"b\"", "\"a\""),
        ("false ? 1 : true ? 2 : 3", "2"),
        ("true ? 1 : \"x\"", "\"1\""),
        ("false ? [1][9] : \"ok\"", "\"ok\""),
        ("[for x in [1, 2, 3] : x * 2 if x != 2]", "[2,6]"),
        ("[for i, x in [\"a\", \"b\"] : \"${i}${x}\"]", "[\"0a\",\"1b\"]"),
        ("{for k, v in {a = 1, b = 2} : upper(k) => v}", "{\"A\":1,\"B\":2}"),
        ("{for x in [\"a\", \"b\", \"aa\"] : substr(x, 0, 1) => x...}", "{\"a\":[\"a\",\"aa\"],\"b\":[\"b\"]}"),
        ("[{a = 1}, {a = 2}][*].a", "[1,2]"),
        ("[{a = [1]}, {a = [2]}].*.a[0]", "[1]"),
        ("[{a = [1]}, {a = [2]}][*].a[0]", "[1,2]"),
        ("null[*]", "[]"),
        ("\"x\"[*]", "[\"x\"]"),
        ("[[1, 2], [3]][0][1]", "2"),
        ("[\"a\", \"b\"].1", "\"b\""),
        ("{a = {\"b c\" = 1}}.a[\"b c\"]", "1"),
        ("{(\"a${1}\") = 1, \"b.c\": 2}", "{\"a1\":1,\"b.c\":2}"),
        ("concat([[1], [2]]...)", "[1,2]"),
        ("\"a ${\"b ${\"c\"}\"} d\"", "\"a b c d\""),
    ] {
        assert_eq!(eval(expression).as_deref(), Ok(expected), "{expression}");
    }
    for (expression, reason) in [
        ("1 / 0", "divide by zero"),
        ("1 % 0", "division by zero"),
        ("\"a\" + 1", "a number is required"),
        ("attr.cpu + 1", "known only where the task runs"),
        ("1 && true", "a bool is required"),
        ("\"x${[1]}\"", "but this is a tuple"),
        ("\"x${null}\"", "null"),
        ("null ? 1 : 2", "null"),
        ("[for x in 5 : x]", "list, set or map"),
        ("{for x in [1, 1] : \"k\" => x}", "More than one item"),
        ("{a = 1}.b", "does not have an attribute named \"b\""),
        ("[1].a", "choose an element first"),
        ("\"abc\"[0]", "which has no elements"),
        ("NOMAD_X[*]", "known only where the task runs"),
        ("{a.b = 1}", "in parentheses if it is a reference"),
    ] {
        let error = eval(expression).expect_err(expression);
        assert!(error.contains(reason), "{expression}: {error}");
    }
}

#[test]
fn collections_of_different_types_are_never_equal() {
    for (expression, expected) in [
        ("convert([], list(string)) == []", "false"),
        ("convert({}, map(string)) != {}", "true"),
        ("[convert([1], list(number))] == [[1]]", "false"),
        ("convert([1], list(number)) == convert([\"1\"], list(number))", "true"),
        ("keys({a = 1}) == [\"a\"]", "true"),
        ("keys(convert({a = 1}, map(number))) == [\"a\"]", "false"),
        ("values(convert({a = 1}, map(number))) == convert([1], list(number))", "true"),
        ("concat(convert([1], list(number)), convert([2], list(number))) == convert([1, 2], list(number))", "true"),
        ("concat(convert([1], list(number)), [2]) == [1, 2]", "true"),
        ("distinct([1, 1]) == convert([1], list(number))", "true"),
        ("zipmap([\"a\"], convert([1], list(number))) == convert({a = 1}, map(number))", "true"),
        ("convert([{a = 1}], list(object({a = number})))[*].a == convert([1], list(number))", "true"),
    ] {
        assert_eq!(eval(expression).as_deref(), Ok(expected), "{expression}");
    }
}

#[test]
fn runtime_variables_are_left_uninterpolated() {
    let env = eval_env(
        r#"
        A = "${attr.kernel.name}-${NOMAD_PORT_http}"
        B = "${ NOMAD_ALLOC_INDEX }"
        C = NOMAD_ALLOC_ID
        D = meta.x
        E = "${env["HOME"]}"
        F = "$${kept} %%{kept} $5 100%"
        G = upper("${node.datacenter}")
        H = "é\u00e9\t\"\\"
        I = "x-${ env["a b"] }-y"
        "#,
    );
    let expected = json!({
        "A": "${attr.kernel.name}-${NOMAD_PORT_http}", "B": "${ NOMAD_ALLOC_INDEX }", "C": "${NOMAD_ALLOC_ID}", "D": "${meta.x}",
        "E": "${env[\"HOME\"]}", "F": "${kept} %{kept} $5 100%", "G": "${NODE.DATACENTER}", "H": "éé\t\"\\", "I": "x-${ env[\"a b\"] }-y",
    });
    assert_eq!(env, expected);
}

#[test]
fn heredocs_keep_or_strip_indentation() {
    for (heredoc_source, expected) in [
        ("<<EOT\n  a\n    b\n  EOT\n", "  a\n    b\n"),
        ("<<-EOT\n  a\n    b\n\n  c\n  EOT\n", "a\n  b\n\nc\n"),
        ("<<-EOT\n    ${\"x\"}\n      y\n  EOT\n", "x\n  y\n"),
        ("<<EOT\nEOT\n", ""),
        ("<<EOT\na $${x} %%{y} \\n \"q\"\nEOT\n", "a ${x} %{y} \\n \"q\"\n"),
        ("<<EOT\n%{ if true }yes%{ else }no%{ endif }\nEOT\n", "yes\n"),
        ("<<EOT\n%{ for x in [1, 2] ~}\n${x},\n%{ endfor ~}\nend\nEOT\n", "1,\n2,\nend\n"),
        ("<<-EOT\n  %{ for x in [1, 2] }\n  ${x}\n  %{ endfor }\n  EOT\n", "\n1\n\n2\n\n"),
        ("<<EOT\n  a ${~ \"b\" ~}  \n  c\nEOT\n", "  ab  c\n"),
        ("<<EOT\r\na\r\nEOT\r\n", "a\r\n"),
    ] {
        let text = format!("job \"j\" {{\n  meta {{\n    x = {heredoc_source}  }}\n}}\n");
        let parsed = parse_job(&text).unwrap_or_else(|errors| panic!("{heredoc_source:?}: {errors}"));
        let meta = parsed.job.meta.unwrap();
        assert_eq!(meta["x"], expected, "{heredoc_source:?}");
    }
}

#[test]
fn variable_sources_apply_in_precedence_order() {
    let text = "variable \"a\" { default = \"default\" }\njob \"j\" { name = var.a }\n";
    let env = pairs(&[("NOMAD_VAR_a", "env"), ("a", "not this"), ("NOMAD_VAR_other", "x")]);
    let files = pairs(&[("1.hcl", "a = \"file\"")]);
    let name = |variables| parse_with_variables(text, variables, true).unwrap()["job"]["Name"].clone();
    assert_eq!(name(Variables::default()), "default");
    assert_eq!(name(Variables { env: env.clone(), ..Variables::default() }), "env");
    assert_eq!(name(Variables { env: env.clone(), files: files.clone(), ..Variables::default() }), "file");
    let json = pairs(&[("1.json", "{\"a\": \"json\"}")]);
    assert_eq!(name(Variables { files: json, ..Variables::default() }), "json");
    let inline = "a = \"inline\"".to_owned();
    assert_eq!(
        name(Variables { env: env.clone(), files: files.clone(), inline: inline.clone(), ..Variables::default() }),
        "inline"
    );
    assert_eq!(name(Variables { env, files, inline, flags: pairs(&[("a", "x"), ("a", "flag")]) }), "flag");
}

#[test]
fn variables_are_converted_to_their_types() {
    let text = r#"
        variable "n" { type = number }
        variable "l" { type = list(object({ name = string, port = optional(number, 80) })) }
        variable "any" {}
        variable "b" {
          type    = bool
          default = "true"
        }
        job "j" {
          meta {
            n   = var.n + 1
            l   = jsonencode(var.l)
            any = var.any
            b   = var.b
          }
        }
    "#;
    let flags = pairs(&[("n", "41"), ("l", "[{name = \"x\"}, {name = 2, port = \"8080\"}]"), ("any", "[1]")]);
    let result = parse_with_variables(text, Variables { flags, ..Variables::default() }, true).unwrap();
    let expected = json!({ "n": "42", "l": "[{\"name\":\"x\",\"port\":80},{\"name\":\"2\",\"port\":8080}]", "any": "[1]", "b": "true" });
    assert_eq!(result["job"]["Meta"], expected);
    assert_eq!(result["variables"]["n"], 41);
}

#[test]
fn untyped_variable_infers_its_type_from_the_default() {
    let text = r#"
        variable "n" { default = 1 }
        variable "on" { default = false }
        variable "tag" { default = "latest" }
        variables {
          zones = ["a"]
        }
        job "j" {
          datacenters = var.zones
          meta {
            n   = var.n == 3
            on  = var.on == true
            tag = var.tag
            all = jsonencode([var.n, var.on])
          }
        }
    "#;
    let values = pairs(&[("n", "3"), ("on", "true"), ("tag", "1.10"), ("zones", "[\"b\", \"c\"]")]);
    let env = values.iter().map(|(name, value)| (format!("NOMAD_VAR_{name}"), value.clone())).collect();
    let no_variables = Variables::default;
    for variables in [Variables { flags: values, ..no_variables() }, Variables { env, ..no_variables() }] {
        let job = parse_with_variables(text, variables, true).unwrap()["job"].clone();
        assert_eq!(job["Datacenters"], json!(["b", "c"]));
        assert_eq!(job["Meta"], json!({ "n": "true", "on": "true", "tag": "1.10", "all": "[3,true]" }));
    }
}

#[test]
fn variable_errors_are_reported() {
    let check = |text: &str, variables: Variables, reason: &str| {
        let error = parse_with_variables(text, variables, true).expect_err(text);
        assert!(error.contains(reason), "{error}");
    };
    let job = "job \"j\" {}\n";
    let no_variables = Variables::default;
    let flag = |name, value| Variables { flags: pairs(&[(name, value)]), ..no_variables() };
    check(
        &format!("variable \"a\" {{}}\n{job}"),
        no_variables(),
        "test.hcl:1,1-13: Unset variable \"a\"; A used variable must be set",
    );
    check(
        &format!("variable \"a\" {{ type = number }}\n{job}"),
        flag("a", "x"),
        "set through -var a is not compatible with the variable's type constraint: a number required, but have string",
    );
    check(&format!("variable \"a\" {{ type = list(number) }}\n{job}"), flag("a", "[1,"), "<value of -var a>:1,");
    check(
        &format!("variable \"a\" {{ type = list(number) }}\n{job}"),
        flag("a", "[x]"),
        "Variables may not be used here",
    );
    check(
        &format!("variable \"a\" {{\n  type = number\n  default = \"x\"\n}}\n{job}"),
        no_variables(),
        "3,13-16: Invalid default value for variable",
    );
    check(
        &format!("variable \"a\" {{ default = 1 }}\nvariable \"a\" {{ default = 1 }}\n{job}"),
        no_variables(),
        "2,1-13: Duplicate variable",
    );
    check(
        &format!("variable \"a\" {{ default = 1 }}\nvariable \"b\" {{ default = \"${{var.a}}-x\" }}\n{job}"),
        no_variables(),
        "2,29-34: Variables not allowed",
    );
    check(&format!("variable \"a\" {{ defalt = 1 }}\n{job}"), no_variables(), "Did you mean \"default\"?");
    check(&format!("variable \"count\" {{ default = 1 }}\n{job}"), flag("cuont", "1"), "did you mean \"count\"?");
    check(
        &format!("variable \"a\" {{ default = 1 }}\n{job}"),
        Variables { files: pairs(&[("v.hcl", "a = 1\nb = 2\n")]), ..no_variables() },
        "A \"b\" variable was set in v.hcl",
    );
    check(
        job,
        Variables { files: pairs(&[("v.hcl", "a = \n")]), ..no_variables() },
        "v.hcl:1,5-2,1: Invalid expression",
    );
    let rule = "variable \"a\" {\n  default = 5\n  validation {\n    condition = var.a < 3\n    error_message = \"a is ${var.a}, too large\"\n  }\n}\n";
    check(&format!("{rule}{job}"), no_variables(), "4,17-26: Invalid value for variable; a is 5, too large");
    let non_strict = parse_with_variables(job, flag("nope", "1"), false).unwrap();
    assert!(non_strict["warnings"][0].as_str().unwrap().contains("\"nope\""));
}

#[test]
fn locals_can_reference_each_other_in_any_order() {
    let text = "locals {\n  b = \"${local.a}!\"\n}\nlocals {\n  a = upper(local.c)\n  c = \"x\"\n}\njob \"j\" { name = local.b }\n";
    assert_eq!(parse_job(text).unwrap().job.name.as_deref(), Some("X!"));
    let circular = "locals {\n  a = local.b\n  b = local.a\n}\njob \"j\" { name = local.a }\n";
    let error = parse_job(circular).unwrap_err().to_string();
    assert!(error.contains("Circular reference between locals"), "{error}");
    let unused = "locals {\n  a = [1][2]\n}\njob \"j\" {}\n";
    assert_eq!(parse_job(unused).unwrap_err().0[0].line, 2);
    let error_inside_try = "locals {\n  a = [1][2]\n}\njob \"j\" { name = try(local.a, \"x\") }\n";
    assert_eq!(parse_job(error_inside_try).unwrap_err().0[0].line, 2);
}

#[test]
fn dynamic_blocks_are_expanded() {
    let text = r#"
        job "j" {
          dynamic "group" {
            for_each = { b = 2, a = 1 }
            iterator = it
            labels   = ["g-${it.key}"]
            content {
              count = it.value
              network {
                dynamic "port" {
                  for_each = ["http", "https"]
                  labels   = [port.value]
                  content { to = 8000 + port.key + it.value }
                }
              }
              task "t" {
                driver = "docker"
                config {
                  dynamic "mount" {
                    for_each = [1, 2]
                    content { id = mount.value }
                  }
                }
              }
            }
          }
        }
    "#;
    let parsed = parse_job(text).unwrap_or_else(|errors| panic!("{errors}"));
    let json = serde_json::to_value(&parsed.job).unwrap();
    let groups = json["TaskGroups"].as_array().unwrap();
    assert_eq!(groups.iter().map(|group| group["Name"].as_str().unwrap()).collect::<Vec<_>>(), ["g-a", "g-b"]);
    assert_eq!(groups[1]["Networks"][0]["DynamicPorts"][1]["To"], 8003);
    assert_eq!(groups[0]["Tasks"][0]["Config"], json!({ "mount": [{ "id": 1 }, { "id": 2 }] }));
    for (text, reason) in [
        ("dynamic \"group\" {}", "\"for_each\" is required"),
        ("dynamic \"group\" { for_each = [] }", "needs a content block"),
        ("dynamic \"grop\" {\n for_each = []\n content {}\n }", "Did you mean \"group\"?"),
        ("dynamic \"group\" {\n for_each = 5\n content {}\n }", "is required for for_each"),
        ("dynamic \"group\" {\n for_eech = []\n content {}\n }", "Did you mean \"for_each\"?"),
        ("dynamic \"group\" {\n for_each = [1]\n content {}\n }", "All group blocks must have 1 labels"),
    ] {
        let error = parse_job(&format!("job \"j\" {{\n{text}\n}}\n")).unwrap_err().to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn schemaless_blocks_become_lists_of_objects() {
    let text = r#"
        job "j" {
          task "t" {
            config {
              ulimit { nofile = "1" }
              labels = { a = "b" }
              same   = merge({ a = "b" }, {})
              list   = [{ a = 1 }]
              logging {
                config { x = 1 }
              }
              logging {
                y = 2.5
              }
              n "a" "b" { c = 1 }
              none = null
              big  = 9007199254740993
            }
          }
        }
    "#;
    let json = serde_json::to_value(&parse_job(text).unwrap().job).unwrap();
    let expected = json!({
        "ulimit": [{ "nofile": "1" }], "labels": [{ "a": "b" }], "same": { "a": "b" }, "list": [{ "a": 1 }],
        "logging": [{ "config": [{ "x": 1 }] }, { "y": 2.5 }], "n": [{ "a": [{ "b": [{ "c": 1 }] }] }], "big": 9007199254740993_i64,
    });
    assert_eq!(json["TaskGroups"][0]["Tasks"][0]["Config"], expected);
}

#[test]
fn every_block_has_a_position() {
    let text = "job \"j\" {\n  group \"a\" {\n    task \"t\" {\n      template {\n        data = \"x\"\n      }\n    }\n  }\n  task \"lone\" {\n    driver = \"x\"\n  }\n}\n";
    let block_positions = parse_job(text).unwrap().block_positions;
    assert_eq!(block_positions[""], (1, 1));
    assert_eq!(block_positions["TaskGroups[0].Tasks[0]"], (9, 3));
    assert_eq!(block_positions["TaskGroups[1]"], (2, 3));
    assert_eq!(block_positions["TaskGroups[1].Tasks[0].Templates[0]"], (4, 7));
}

#[test]
fn json_syntax_is_equivalent_to_hcl() {
    let hcl = r#"
        variable "count" {
          type    = number
          default = 2
        }
        job "j" {
          datacenters = ["dc1"]
          group "g" {
            count = var.count
            network {
              port "http" { static = 80 }
              port "db" {}
            }
            task "t" {
              driver = "docker"
              env { A = "${NOMAD_ALLOC_ID}" }
              config { image = "x:${var.count}" }
              template { data = "{{ env \"X\" }}" }
              template { data = "b" }
            }
          }
        }
    "#;
    let json = r#"{
        "variable": {"count": {"type": "number", "default": 2}},
        "job": {"j": [{
          "//": "a comment",
          "datacenters": ["dc1"],
          "group": {"g": {
            "count": "${var.count}",
            "network": {"port": {"http": {"static": 80}, "db": {}}},
            "task": [{"t": {
              "driver": "docker",
              "env": {"A": "${NOMAD_ALLOC_ID}"},
              "config": {"image": "x:${var.count}"},
              "template": [{"data": "{{ env \"X\" }}"}, {"data": "b"}]
            }}]
          }}
        }]}
    }"#;
    assert_eq!(parse_job(hcl).unwrap().job, parse_job(json).unwrap().job);
    let schemaless = parse_job(
        "{\"job\": {\"j\": {\"task\": {\"t\": {\"config\": {\"labels\": {\"a\": \"b\"}, \"list\": [1, {}]}}}}}}",
    )
    .unwrap();
    let json = serde_json::to_value(&schemaless.job).unwrap();
    assert_eq!(json["TaskGroups"][0]["Tasks"][0]["Config"], json!({ "labels": { "a": "b" }, "list": [1, {}] }));
    let error = parse_job("{\"job\": {\"j\": {\n  \"grup\": 1}}}").unwrap_err();
    assert_eq!((error.0[0].line, error.0[0].column), (2, 3));
    assert!(error.to_string().contains("Did you mean"), "{error}");
    let dynamic = r#"{"job": {"j": {"dynamic": {"group": {"for_each": ["a", "b"], "labels": ["${group.value}"], "content": {"count": "${group.key}"}}}}}}"#;
    let groups = parse_job(dynamic).unwrap().job.task_groups.unwrap();
    assert_eq!(
        groups.iter().map(|group| (group.name.clone().unwrap(), group.count)).collect::<Vec<_>>(),
        [("a".to_owned(), Some(0)), ("b".to_owned(), Some(1))]
    );
}

#[test]
fn falls_back_to_hcl1_on_hcl2_syntax_errors() {
    let text = "job \"j\" { datacenters = [\"dc1\",] vault_token = \"x\" group \"g\" { count = 0x2, task \"t\" { env { \"A.B\" = \"${attr.x}\" N = 5 } config { port_map = { a = 1 } } } } }";
    let parsed = parse_job(text).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(parsed.dialect, Dialect::Hcl1);
    assert_eq!(parsed.warnings.len(), 2, "{:?}", parsed.warnings);
    assert!(parsed.warnings[0].contains("read as HCL1"), "{:?}", parsed.warnings);
    let json = serde_json::to_value(&parsed.job).unwrap();
    let group = &json["TaskGroups"][0];
    assert_eq!(group["Count"], 2);
    assert_eq!(group["Tasks"][0]["Env"], json!({ "A.B": "${attr.x}", "N": "5" }));
    assert_eq!(group["Tasks"][0]["Config"], json!({ "port_map": [{ "a": 1 }] }));
    let options = Options { dialect: Dialect::Hcl1, ..Options::default() };
    let heredoc = "job \"j\" {\n  meta {\n    a = <<-EOT\n      x\n        y\n      EOT\n  }\n}\n";
    let parsed = parse(Source { name: "x", text: heredoc }, &options).unwrap();
    assert_eq!(parsed.job.meta.unwrap()["a"], "x\n  y\n");
    assert_eq!(parsed.warnings, Vec::<String>::new(), "no warning if HCL1 was requested");
    for (text, summary) in [
        ("job \"j\" {\n  name = = 1\n}\n", "Invalid expression"),
        ("job \"j\" {\n  name = \"a\",\n  nope = 1\n}\n", "Unexpected comma after argument"),
        ("variable \"a\" {}\njob \"j\" {\n  name = \"a\",\n}\n", "Unexpected comma after argument"),
        ("job \"j\" {\n  name = \"${var.a + }\"\n}\n", "Invalid expression"),
        ("job \"j\" {\n  name = \"${upper(\"a\")}\",\n}\n", "Unexpected comma after argument"),
        ("job \"j\" {\n  name = \"$${HOME}\",\n}\n", "Unexpected comma after argument"),
        ("job \"j-${STAGE}\" {\n  name = \"a\"\n}\n", "Invalid string literal"),
        ("job \"j\" {\n  name = \"%{ if true }\"\n}\n", "Unclosed template directive"),
        ("job \"j\" {\n  name = \"%{ endfor }\"\n}\n", "Unexpected template directive"),
    ] {
        assert_eq!(parse_job(text).unwrap_err().0[0].summary, summary, "{text}");
    }
}

#[test]
fn parses_api_json_bare_or_wrapped() {
    for text in [
        "{\"ID\": \"a\", \"priority\": 5}",
        "{\"Job\": {\"id\": \"a\", \"Priority\": 5}}",
        "\u{feff}{\"job\": {\"ID\": \"a\", \"Priority\": 5}}",
    ] {
        let job = crate::parse_json_job(text).unwrap();
        assert_eq!((job.id.as_deref(), job.priority), (Some("a"), Some(5)), "{text}");
    }
    for text in ["job \"x\" {}", "[]", "{\"Job\": 5}", "{\"Priority\": \"x\"}", ""] {
        assert!(crate::parse_json_job(text).is_err(), "{text}");
    }
}

#[test]
fn parses_standalone_values_and_variable_files() {
    let value =
        |text| crate::expression::parse_value(Source { name: "v", text }).map_err(|errors| errors.one_line_messages());
    assert_eq!(value(" [1 + 1, upper(\"a\"), { b = null }] "), Ok(json!([2, "A", { "b": null }])));
    assert_eq!(
        value("1 +").unwrap_err(),
        "v:1,2-3: Extra characters after expression; An expression was read, but what follows does not belong to it."
    );
    assert!(value("x.y").unwrap_err().contains("Variables may not be used here"));
    let file = |text| {
        crate::expression::parse_variable_file(Source { name: "v", text }).map_err(|errors| errors.one_line_messages())
    };
    assert_eq!(file("a = 1\nb = [\"x\"]\n").unwrap()["b"], json!(["x"]));
    assert_eq!(file("{\"a\": {\"b\": \"x\"}}").unwrap()["a"], json!({ "b": "x" }));
    assert_eq!(
        file("a {\n}\n").unwrap_err(),
        "v:1,1-2: Unexpected \"a\" block; Blocks are not allowed here: a variable file has lines of the form name = value."
    );
}

#[test]
fn parses_volume_create_block_and_template_engine() {
    let text = r#"job "es" {
  group "data" {
    volume "data" {
      type   = "csi"
      source = "es-data-${NOMAD_ALLOC_INDEX}"
      create {
        plugin_id    = "ceph"
        capacity_min = "10GiB"
        parameters {
          pool = "fast"
        }
      }
    }
    task "es" {
      template {
        engine = "tera"
        data   = "{% if true %}x{% endif %}"
      }
    }
  }
}
"#;
    let job = parse(Source { name: "es.hcl", text }, &Options::default()).unwrap().job;
    let group = &serde_json::to_value(job).unwrap()["TaskGroups"][0];
    let volume = &group["Volumes"]["data"];
    assert_eq!(volume["Source"], "es-data-${NOMAD_ALLOC_INDEX}");
    assert_eq!(volume["Create"]["PluginID"], "ceph");
    assert_eq!(volume["Create"]["CapacityMin"], "10GiB");
    assert_eq!(volume["Create"]["Parameters"]["pool"], "fast");
    assert_eq!(group["Tasks"][0]["Templates"][0]["Engine"], "tera");
}
