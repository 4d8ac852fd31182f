//! Tests of the HCL formatter's layout of each construct.

use super::format;

#[track_caller]
fn assert_formats(input: &str, expected: &str) {
    assert_eq!(format("x.hcl", input).unwrap(), expected);
    assert_eq!(format("x.hcl", expected).unwrap(), expected);
}

#[test]
fn indents_blocks_and_aligns_adjacent_values_and_comments() {
    assert_formats(
        "job   \"a\"{\n\ttype=\"batch\" # kind\n      priority=5 // low\n  \nmeta={\nä=1\n}\n/* a\n  b */\nport \"x\"{ }\n}",
        "job \"a\" {\n  type     = \"batch\" # kind\n  priority = 5       // low\n\n  meta = {\n    ä = 1\n  }\n  /* a\n  b */\n  port \"x\" {}\n}",
    );
    assert_formats("a = f([{\nb=1\n},{\nc=2\n}])\r\n", "a = f([{\n  b = 1\n  }, {\n  c = 2\n}])\r\n");
}

#[test]
fn expressions_get_the_spacing_of_nomad_fmt() {
    for (input, expected) in [
        ("[ 1,-2 ,a -3, ! b ]", "[1, -2, a - 3, !b]"),
        ("f ( a . b [ 0 ] , c ... )", "f(a.b[0], c...)"),
        ("{for k,v in[1e-3]:k=>v if k!=1}", "{ for k, v in [1e-3] : k => v if k != 1 }"),
        ("a?b:c", "a ? b : c"),
    ] {
        assert_formats(&format!("x={input}\n"), &format!("x = {expected}\n"));
    }
}

#[test]
fn strings_and_runtime_variables_keep_their_spacing() {
    assert_formats(
        "job \"a\" {\nx=\"a  \\\" $${ b } ${ var.c }${ meta.d } %{ if true ~} e %{ endif }\"\nyy=<<-EOT\n   a=1 # ${ f( \"}\" ) }\n  EOT\n}\n",
        "job \"a\" {\n  x  = \"a  \\\" $${ b } ${var.c}${ meta.d } %{if true~} e %{endif}\"\n  yy = <<-EOT\n   a=1 # ${f(\"}\")}\n  EOT\n}\n",
    );
    assert_formats("meta{\nx=\"${ var.c }\"\n}\n", "meta {\n  x = \"${ var.c }\"\n}\n");
}

#[test]
fn hcl1_is_formatted_too() {
    assert_formats(
        "options{\n\"a.b\"=\"${ \"x\" }\",\nc.d-e=-0x1F\nf=<<E\n ${\nE\n}\n",
        "options {\n  \"a.b\" = \"${ \"x\" }\",\n  c.d-e = -0x1F\n  f     = <<E\n ${\nE\n}\n",
    );
}

#[test]
fn a_syntax_error_has_its_position() {
    let error = format("x.hcl", "a = 1\nb {\n").unwrap_err();
    assert!(error.one_line().starts_with("x.hcl:2,3-4: Unclosed configuration block"), "{error}");
}
