//! Tests of the error messages for invalid job files.

use super::parse_job;
use crate::{Source, TaskError, locate_task_errors};

/// Asserts the full error output for a file.
fn check(text: &str, expected: &str) {
    let errors = parse_job(text).map(|parsed| parsed.job).expect_err(text);
    assert_eq!(errors.to_string(), expected.trim_matches('\n'), "for:\n{text}");
}

#[test]
fn unknown_names_get_a_suggestion() {
    check(
        "job \"x\" {\n  group \"g\" {\n    coutn = 3\n  }\n}\n",
        r#"
test.hcl:3,5-10: Unsupported argument; An argument named "coutn" is not expected here. Did you mean "count"?
  3 |     coutn = 3
    |     ^^^^^
"#,
    );
    check(
        "job \"x\" {\n  grop \"g\" {\n  }\n}\n",
        r#"
test.hcl:2,3-7: Unsupported block type; Blocks of type "grop" are not expected here. Did you mean "group"?
  2 |   grop "g" {
    |   ^^^^
"#,
    );
    check(
        "job \"x\" {\n  group = 5\n  region {}\n}\n",
        r#"
test.hcl:2,3-8: Unsupported argument; An argument named "group" is not expected here. Did you mean to define a block of type "group"?
  2 |   group = 5
    |   ^^^^^
test.hcl:3,3-9: Unsupported block type; Blocks of type "region" are not expected here. Did you mean to define argument "region"? If so, use the equals sign to assign it a value.
  3 |   region {}
    |   ^^^^^^
"#,
    );
    check(
        "variable \"image_tag\" { default = 1 }\njob \"x\" {\n  name = var.image_tga\n}\n",
        r#"
test.hcl:3,13-23: Unsupported attribute; This object does not have an attribute named "image_tga".
  3 |   name = var.image_tga
    |             ^^^^^^^^^^
  did you mean "image_tag"?
"#,
    );
}

#[test]
fn type_errors_name_the_argument_and_the_value() {
    check(
        "job \"x\" {\n  priority = \"high\"\n  datacenters = \"dc1\"\n  all_at_once = [true]\n  group \"g\" {\n    shutdown_delay = \"soon\"\n    count = 1.5\n  }\n}\n",
        r#"
test.hcl:2,15-19: Unsuitable value type; Unsuitable value: a number is required for priority, but this is the string "high"
  2 |   priority = "high"
    |               ^^^^
test.hcl:3,18-21: Unsuitable value type; Unsuitable value: list of string required, but have string
  3 |   datacenters = "dc1"
    |                  ^^^
test.hcl:4,17-23: Unsuitable value type; Unsuitable value: a bool (true or false) is required for all_at_once, but this is a tuple
  4 |   all_at_once = [true]
    |                 ^^^^^^
test.hcl:6,23-27: Unsuitable value type; Unsuitable value: a duration such as "30s" or "1h10m" is required for shutdown_delay, but this is the string "soon"
  6 |     shutdown_delay = "soon"
    |                       ^^^^
test.hcl:7,13-16: Unsuitable value type; Unsuitable value: a whole number is required for count, but this is the number 1.5
  7 |     count = 1.5
    |             ^^^
"#,
    );
}

#[test]
fn syntax_errors_have_the_same_positions_as_in_nomad() {
    check(
        "job \"x\" {\n  group \"g\" {\n    count = \n  }\n}\n",
        r#"
test.hcl:3,13-4,1: Invalid expression; Expected the start of an expression, but found an invalid expression token.
  3 |     count = 
    |             ^
"#,
    );
    check(
        "job \"x\" {\n  group \"g\" {\n    task \"t\" {\n      driver = \"raw_exec\"\n",
        r#"
test.hcl:3,14-15: Unclosed configuration block; There is no closing brace for this block before the end of the file.
  3 |     task "t" {
    |              ^
"#,
    );
    check(
        "job \"x\" {\n  group \"g\" {\n    count = 1\n  \n  task \"t\" {\n  }\n}\n",
        r#"
test.hcl:1,9-10: Unclosed configuration block; There is no closing brace for this block before the end of the file.
  1 | job "x" {
    |         ^
  the missing brace is probably that of `group "g"` in line 2: the brace in line 7 is indented for an outer block
"#,
    );
    check(
        "job \"x\" {\n  name = \"a\n}\n",
        r#"
test.hcl:2,10-12: Invalid multi-line string; A quoted string cannot span lines. Write \n for a line break, or use a heredoc (<<EOT).
  2 |   name = "a
    |          ^^
"#,
    );
    check(
        "job \"x\" {\n  meta {\n    a = <<EOT\n  x\n}\n",
        r#"
test.hcl:3,9-14: Unterminated template string; This heredoc is not terminated: it needs a line that contains only EOT.
  3 |     a = <<EOT
    |         ^^^^^
"#,
    );
    check(
        "job \"x\" {\n  a = [1, 2\n}\n",
        r#"
test.hcl:3,1-2: Unexpected closing bracket; The [ of line 2 must be closed by ] before this }.
  3 | }
    | ^
"#,
    );
    check(
        "job \"x\" {\n}\n}\n",
        r#"
test.hcl:3,1-2: Unexpected closing bracket; This } has no matching opening bracket.
  3 | }
    | ^
"#,
    );
    check(
        "job \"x\" {\n  name = \"a\\d\"\n}\n",
        r#"
test.hcl:2,12-14: Invalid escape sequence; The valid escape sequences are \n, \r, \t, \", \\, \uNNNN and \UNNNNNNNN. Write \\ for a backslash.
  2 |   name = "a\d"
    |            ^^
"#,
    );
    check(
        "job \"x\" {\n  name = 'a'\n}\n",
        r#"
test.hcl:2,10-11: Invalid character; Strings need double quotes ("), not single quotes.
  2 |   name = 'a'
    |          ^
"#,
    );
    check(
        "job \"x\" {\n  name = \"a\"\n  name = \"b\"\n}\n",
        r#"
test.hcl:3,3-7: Attribute redefined; The argument "name" was already set above. Each argument may be set only once.
  3 |   name = "b"
    |   ^^^^
"#,
    );
    check(
        "job \"x\" {\n  meta {\n    a = 1 b = 2 + \n  }\n}\n",
        r#"
test.hcl:3,11-12: Missing newline after argument; An argument definition must end with a newline.
  3 |     a = 1 b = 2 + 
    |           ^
"#,
    );
}

#[test]
fn file_must_contain_exactly_one_job() {
    check("", "test.hcl: Missing job block; A job file has one block of the form: job \"name\" { … }");
    check("# nothing\n", "test.hcl: Missing job block; A job file has one block of the form: job \"name\" { … }");
    check(
        "job \"a\" {}\njob \"b\" {}\n",
        r#"
test.hcl:2,1-8: Duplicate job block; Only one job block is allowed. Another was defined at test.hcl:1,1-8.
  2 | job "b" {}
    | ^^^^^^^
"#,
    );
    check(
        "data_dir = \"x\"\nports {\n}\n",
        "test.hcl: Missing job block; A job file has one block of the form: job \"name\" { … }",
    );
    check(
        "jbo \"a\" {}\n",
        r#"
test.hcl:1,1-4: Unsupported block type; Blocks of type "jbo" are not expected here. Did you mean "job"?
  1 | jbo "a" {}
    | ^^^
"#,
    );
    check(
        "job {}\n",
        r#"
test.hcl:1,5-6: Missing name for job; All job blocks must have 1 labels (name).
  1 | job {}
    |     ^
"#,
    );
}

#[test]
fn missing_required_arguments_are_reported() {
    check(
        "job \"x\" {\n  task \"t\" {\n    lifecycle {\n      sidecar = true\n    }\n    action \"a\" {}\n  }\n}\n",
        r#"
test.hcl:3,5-14: Missing required argument; The argument "hook" is required, but no definition was found.
  3 |     lifecycle {
    |     ^^^^^^^^^
test.hcl:6,5-15: Missing required argument; The argument "command" is required, but no definition was found.
  6 |     action "a" {}
    |     ^^^^^^^^^^
"#,
    );
}

#[test]
fn columns_count_characters_and_long_lines_are_truncated() {
    check(
        "job \"x\" {\n\tname = \"日本é\" + 1\n}\n",
        "test.hcl:2,9-14: Invalid operand; Unsuitable value for this operand: a number is required, but this is a string.\n  2 | \tname = \"日本é\" + 1\n    | \t       ^^^^^",
    );
    let long = format!("job \"x\" {{\n  nmae = \"{}\"\n}}\n", "a".repeat(10_000));
    assert!(parse_job(&long).unwrap_err().to_string().len() < 1_000);
}

#[test]
fn errors_in_locals_are_reported_once() {
    check(
        "locals {\n  a = [1][5]\n}\njob \"x\" {\n  name = local.a\n  region = local.a\n}\n",
        r#"
test.hcl:2,10-13: Invalid index; There is no such element: 5 is not between 0 and 0.
  2 |   a = [1][5]
    |          ^^^
"#,
    );
}

#[test]
fn one_line_messages_match_nomad() {
    let errors = parse_job("job \"x\" {\n  group \"g\" {\n    coutn = 1\n    x {\n    }\n  }\n}\n").unwrap_err();
    let expected = "test.hcl:3,5-10: Unsupported argument; An argument named \"coutn\" is not expected here. Did you mean \"count\"?\n\
                    test.hcl:4,5-6: Unsupported block type; Blocks of type \"x\" are not expected here.";
    assert_eq!(errors.one_line_messages(), expected);
}

/// Returns the line and column to which a task's error is mapped.
fn position_of(text: &str, group: &str, task: &str, path: &[&str]) -> Option<(usize, usize)> {
    let task_error = TaskError { group, task, path: path.to_vec(), message: "it is wrong" };
    let errors = locate_task_errors(Source { name: "test.hcl", text }, &[task_error]);
    errors.0.first().map(|error| (error.line, error.column))
}

#[test]
fn task_errors_are_mapped_to_their_position() {
    let text = "job \"x\" {\n  group \"a\" {\n    task \"t\" {\n      driver = \"dokcer\"\n    }\n  }\n  group \"b\" {\n    task \"t\" {\n      config {\n        comand = 1\n        auth {\n          user = 1\n        }\n        mount {}\n        mount {}\n      }\n    }\n  }\n  task \"lone\" {}\n}\n";
    for (group, task, path, expected) in [
        ("a", "t", &["driver"][..], Some((4, 7))),
        ("b", "t", &["config", "comand"], Some((10, 9))),
        ("b", "t", &["config", "auth", "user"], Some((12, 11))),
        // A missing or ambiguous key maps to its enclosing block.
        ("b", "t", &["config", "command"], Some((9, 7))),
        ("b", "t", &["config", "mount", "source"], Some((9, 7))),
        ("a", "t", &["config", "command"], Some((3, 5))),
        ("lone", "lone", &["driver"], Some((19, 3))),
        ("a", "u", &["driver"], None),
    ] {
        assert_eq!(position_of(text, group, task, path), expected, "{group}.{task}: {path:?}");
    }
    let error = TaskError { group: "b", task: "t", path: vec!["config", "comand"], message: "\"comand\" is not known" };
    let expected =
        "test.hcl:10,9-15: Invalid task; \"comand\" is not known\n  10 |         comand = 1\n     |         ^^^^^^";
    assert_eq!(locate_task_errors(Source { name: "test.hcl", text }, &[error]).to_string(), expected);
}

#[test]
fn positions_are_found_in_every_dialect_and_in_dynamic_blocks() {
    let path = &["config", "comand"];
    let json = r#"{"job": {"x": {"group": {"g": {"task": {"t": {"config": {"comand": 1}}}}}}}}"#;
    assert_eq!(position_of(json, "g", "t", path), Some((1, json.find("\"comand\"").unwrap() + 1)));
    let hcl1 = "job \"x\" {\n  group \"g\" {\n    task \"t\" {\n      config {\n        \"comand\" = 1\n      }\n    }\n  }\n}\n";
    assert_eq!(position_of(hcl1, "g", "t", path), Some((5, 9)));
    let dynamic = "job \"x\" {\n  dynamic \"group\" {\n    for_each = [\"g\"]\n    labels = [group.value]\n    content {\n      task \"t\" {\n        config {\n          comand = 1\n        }\n      }\n    }\n  }\n}\n";
    assert_eq!(position_of(dynamic, "g", "t", path), Some((8, 11)));
}
