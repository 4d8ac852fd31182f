//! Tests of the parser for data files (HCL or JSON with only literal values, such as agent configuration), and of its
//! errors.

use super::*;

fn render(node: &Node) -> String {
    match node {
        Node::Block(block) => {
            let items = block.iter().map(|(key, entry)| format!("{key}={}", render(&entry.node)));
            format!("{{{}}}", items.collect::<Vec<_>>().join(" "))
        }
        Node::List(list) => {
            let items = list.iter().map(|entry| render(&entry.node));
            format!("[{}]", items.collect::<Vec<_>>().join(" "))
        }
        Node::Null => "null".to_owned(),
        other => other.describe(),
    }
}
fn parse_and_render(text: &str) -> String {
    match parse("a.hcl", text) {
        Ok(block) => render(&Node::Block(block)),
        Err(error) => error.to_string(),
    }
}

#[test]
fn common_nomad_configuration_syntax_is_parsed() {
    for (text, expected) in [
        ("\"data_dir\" = \"/x\"", r#"{data_dir="/x"}"#),
        ("ports { http = 5656 rpc = 5657, serf = 5658 }", "{ports={http=5656 rpc=5657 serf=5658}}"),
        ("options {\n  \"driver.raw_exec.enable\" = \"1\"\n}", r#"{options={driver.raw_exec.enable="1"}}"#),
        ("meta = { \"rack\" = \"r1\", }", r#"{meta={rack="r1"}}"#),
        ("plugin \"raw_exec\" { config { enabled = true } }", "{plugin={raw_exec={config={enabled=true}}}}"),
        (
            "host_volume \"a\" { path = \"/a\" }\nhost_volume b { path = \"/b\" }",
            r#"{host_volume={a={path="/a"} b={path="/b"}}}"#,
        ),
        ("server_join { retry_join = [ \"a\", \"b\", ] }", r#"{server_join={retry_join=["a" "b"]}}"#),
        ("a = -1.5 # one\nb = 0x10 // two\n/* three\n */ c = 1e3", "{a=-1.5 b=16 c=1000}"),
        ("bind_addr = \"{{ GetInterfaceIP \\\"eth0\\\" }}\"", r#"{bind_addr="{{ GetInterfaceIP \"eth0\" }}"}"#),
        ("a = \"${f(\"x\")}\\n\"", r#"{a="${f(\"x\")}\n"}"#),
        ("a = <<-EOF\n    one\n      two\n    EOF\nb = 1", r#"{a="one\n  two\n" b=1}"#),
        ("a { b = 1 }\na { b = 2 }", "{a=[{b=1} {b=2}]}"),
        ("a = [{ b = 1 }, { b = 2 }]", "{a=[{b=1} {b=2}]}"),
        ("a = null\r\nb = true\r\n", "{a=null b=true}"),
    ] {
        assert_eq!(parse_and_render(text), expected, "{text}");
    }
}

#[test]
fn syntax_errors_have_their_position() {
    for (text, expected) in [
        ("a = {", "a.hcl:1:5: invalid HCL: this brace is never closed"),
        ("a {\n  b = 1\n", "a.hcl:1:3: invalid HCL: this brace is never closed"),
        ("a = 1\n}", "a.hcl:2:1: invalid HCL: this closing brace has no matching opening brace"),
        ("a = [1, 2", "a.hcl:1:5: invalid HCL: this bracket is never closed"),
        ("a = [1 2]", "a.hcl:1:8: invalid HCL: a comma is expected here, not '2'"),
        ("a = \"x\nb = 1", "a.hcl:1:5: invalid HCL: this string is not closed on its line"),
        ("a = \"\\q\"", "a.hcl:1:6: invalid HCL: \\q is not a valid escape sequence"),
        ("interval = 5s", "a.hcl:1:12: invalid HCL: invalid number; strings and durations need quotes"),
        ("a = b", "a.hcl:1:5: only literal values are allowed here"),
        (
            "a\n= 1",
            "a.hcl:1:2: invalid HCL: an equals sign or a block is expected after \"a\", not the end of the line",
        ),
        ("= 1", "a.hcl:1:1: invalid HCL: a key is expected here, not '='"),
        ("a = ", "a.hcl:1:5: invalid HCL: a value is expected here, not the end of the file"),
        ("a = 1\na = 2", "a.hcl:2:1: invalid HCL: \"a\" is already set on line 1"),
        ("a = <<EOF\nx\n", "a.hcl:1:5: invalid HCL: this heredoc has no closing EOF line"),
        ("/* a", "a.hcl:1:1: invalid HCL: this comment is never closed"),
    ] {
        let found = parse_and_render(text);
        assert!(found.starts_with(expected), "{text}\n{found}");
    }
}

#[test]
fn errors_do_not_quote_an_unquoted_secret() {
    for secret in ["7g8StVXbQJ0gPvMd9o7yrg==", "cg8StVXbQJ0gPvMd9o7yrg=="] {
        let found = parse_and_render(&format!("encrypt = {secret}"));
        assert!(found.starts_with("a.hcl:1:11: ") && !found.contains("StVXb"), "{found}");
    }
}

#[test]
fn deep_nesting_is_refused() {
    for text in ["a { ".repeat(5000), format!("a = {}", "[".repeat(5000)), format!("a = {}", "{ b = ".repeat(5000))] {
        assert!(parse_and_render(&text).contains("nested more than"), "{}", parse_and_render(&text));
    }
}

#[test]
fn hcl1_and_hcl2_parsers_give_the_same_tree() {
    let hcl2 = "a = \"x\\ty\"\nb = -2\nc \"l\" {\n  d = [1, { e = true }]\n}\nf = <<-EOF\n  one\n\n   two\n  EOF\n";
    assert!(hcl2::parse_body(hcl2).is_ok());
    let hcl1_text = format!("\"z\" = 1\n{hcl2}");
    assert!(hcl2::parse_body(&hcl1_text).is_err());
    assert_eq!(parse_and_render(&hcl1_text), parse_and_render(&format!("z = 1\n{hcl2}")));
    assert_eq!(parse_and_render(&hcl2.replace('\n', "\r\n")), parse_and_render(hcl2));
    assert_eq!(parse_and_render(&format!("# comment\n{hcl2}").replace('\n', "\r")), parse_and_render(hcl2));
}

#[test]
fn interpolations_are_preserved_verbatim() {
    assert_eq!(parse_and_render("a = \"$${x} ${y} %%{z}\""), r#"{a="$${x} ${y} %%{z}"}"#);
}

#[test]
fn numbers_can_be_preserved_verbatim() {
    let block = parse_with("a.hcl", "a = 1.10\nb = 0123\nc = 12345678901234567891", NumberMode::AsWritten).unwrap();
    assert_eq!(render(&Node::Block(block)), r#"{a="1.10" b="0123" c="12345678901234567891"}"#);
}

#[test]
fn json_values_have_positions_and_repeated_objects_merge() {
    let text = "{\"a\": {\"b\": [1, \"]\", null]},\n  \"c\": true, \"a\": {\"d\": -2.5}}";
    assert_eq!(parse_and_render(text), r#"{a={b=[1 "]" null] d=-2.5} c=true}"#);
    assert_eq!(parse("a.json", text).unwrap()["c"].position.to_string(), "a.json:2:3");
}

#[test]
fn a_lone_cr_ends_a_comment_in_a_file_with_mixed_line_ends() {
    assert_eq!(parse_and_render("a = 1\n# comment\rb = 2\nc = 3\n"), "{a=1 b=2 c=3}");
}

#[test]
fn errors_name_invisible_and_typographic_characters() {
    for (text, expected) in [
        ("a = \"x\u{201d}\n", "curly quote"),
        ("a = 1\n\u{feff}b = 2\n", "byte order mark"),
        ("{\n\u{a0}\"a\": 1}", "no-break space"),
        ("{\"a\": \u{201c}x\u{201d}}", "curly quote"),
        ("{\"a\": \"x\u{201d}\n}", "curly quote"),
    ] {
        assert!(parse_and_render(text).contains(expected), "{}", parse_and_render(text));
    }
}
