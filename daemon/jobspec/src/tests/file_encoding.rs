//! Tests of job and variable files with unusual line endings, invisible characters and typographic quotes.

use serde_json::{Value as Json, json};

use super::parse_job;
use crate::{Options, Source, Variables, parse, parse_json_job};

fn with_template(body: &str) -> String {
    format!(
        "job \"j\" {{\n  task \"t\" {{\n    template {{\n      destination = \"local/run\"\n{body}\n    }}\n  }}\n}}\n"
    )
}

fn first_template(text: &str) -> Json {
    serde_json::to_value(parse_job(text).unwrap().job).unwrap()["TaskGroups"][0]["Tasks"][0]["Templates"][0].clone()
}

#[test]
fn change_script_defaults_match_nomad() {
    let template = first_template(&with_template("change_script {\n command = \"/bin/true\"\n}"));
    let expected = json!({
        "Command": "/bin/true", "Args": [], "Timeout": 5_000_000_000_i64, "FailOnError": false, "RunOnFirstRender": false
    });
    assert_eq!(template["ChangeScript"], expected);
}

#[test]
fn variable_files_accept_cr_line_endings_and_warn_about_crlf_heredocs() {
    let text = "variable \"v\" {\n  default = \"default\"\n}\njob \"j\" {\n}\n";
    let with_file = |content: &str| {
        let variables = Variables { files: vec![("v.hcl".to_owned(), content.to_owned())], ..Variables::default() };
        parse(Source { name: "j.hcl", text }, &Options { variables, ..Options::default() }).unwrap()
    };
    assert_eq!(with_file("# comment\rv = \"set\"\r").variables["v"], "set");
    let warnings = with_file("v = <<EOT\r\nx\r\nEOT\r\n").warnings;
    assert!(warnings[0].starts_with("v.hcl:1: this heredoc has CRLF"), "{warnings:?}");
}

#[test]
fn warns_about_a_script_with_crlf() {
    let warnings = parse_job(&with_template(r##"data = "#!/bin/sh\r\ntrue\r\n""##)).unwrap().warnings;
    assert!(warnings[0].contains("\"local/run\" has CRLF line ends"), "{warnings:?}");
}

#[test]
fn hcl1_fallback_warning_names_the_offending_character() {
    let warnings = parse_job("job \"j\" {\n\u{a0} priority = 1\n}\n").unwrap().warnings;
    assert!(warnings[0].contains("read as HCL1") && warnings[0].contains("U+00A0"), "{warnings:?}");
}

#[test]
fn syntax_errors_name_invisible_characters() {
    for (text, expected) in [
        ("job \"j\" {\n  region = \"eu\u{201d}\n}\n", "curly quote"),
        ("{\"job\": {\u{201c}j\u{201d}: {}}}", "curly quote"),
        ("locals {\n  a = <<EOT \nsay \"hi\nEOT\n}\n", "<<WORD in line 2"),
        ("{\"Job\": {\"ID\": \"j\"}}", "use -json"),
    ] {
        let error = parse_job(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
    let error = parse_json_job("{\n\u{a0}\"ID\": \"j\"}").unwrap_err().to_string();
    assert!(error.contains("line 2") && error.contains("no-break space"), "{error}");
}

#[test]
fn quoted_source_line_has_no_control_characters() {
    let error = parse_job("job \"j\" {\n  regin = 1 # \u{1b}[2J\n}\n").unwrap_err().to_string();
    assert!(error.contains("regin") && !error.contains('\u{1b}'), "{error:?}");
}
