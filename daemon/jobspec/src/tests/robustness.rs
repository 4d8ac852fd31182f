//! No input panics, overflows the stack, or takes more than a bounded amount of work.

use std::path::Path;

use num_bigint::BigUint;
use proptest::prelude::*;

use super::{eval, parse_job};
use crate::{Dialect, Options, Source, Variables, parse, parse_json_job};

fn job_with_expression(expression: &str) -> String {
    format!("job \"j\" {{\n  meta {{\n    a = {expression}\n  }}\n}}\n")
}

#[test]
fn deep_nesting_is_rejected_before_the_stack_overflows() {
    let depth = 50_000;
    let inputs = [
        job_with_expression(&format!("{}1{}", "(".repeat(depth), ")".repeat(depth))),
        job_with_expression(&"[".repeat(depth)),
        job_with_expression(&format!("{}{}", "{a = ".repeat(depth), "}".repeat(depth))),
        job_with_expression(&"\"${".repeat(depth)),
        job_with_expression(&format!("{}true", "!".repeat(depth))),
        job_with_expression(&format!("{}1", "-".repeat(depth))),
        job_with_expression(&format!("{}1", "true ? 1 : ".repeat(depth))),
        job_with_expression(&format!("1{}", " + 1".repeat(depth))),
        job_with_expression(&format!("x{}", "[*]".repeat(depth))),
        job_with_expression(&format!("null{}", "[*]".repeat(depth))),
        job_with_expression(&format!("x{}", ".a".repeat(depth))),
        job_with_expression(&format!("{}1{}", "upper(".repeat(depth), ")".repeat(depth))),
        job_with_expression(&format!("\"{}\"", "%{ if true }".repeat(depth))),
        job_with_expression(&format!("<<EOT\n{}\nEOT\n", "%{ for a in b }".repeat(depth))),
        job_with_expression(&format!("{}1{}", "[for x in ".repeat(depth), ": x]".repeat(depth))),
        format!("{}{}", "a {\n".repeat(depth), "}\n".repeat(depth)),
        format!("{}{}", "a { ".repeat(depth), "} ".repeat(depth)),
        format!("{}{}", "{\"a\":".repeat(depth), "}".repeat(depth)),
        format!("{{\"job\": {}", "[".repeat(depth)),
        job_with_expression(&format!("jsondecode(\"{}\")", "[".repeat(depth))),
        job_with_expression(&format!("yamldecode(\"{}\")", "[".repeat(depth))),
        job_with_expression(&format!("regex_replace(\"a\", \"{}\", \"b\")", "(".repeat(depth))),
        "}".repeat(depth),
        "\"".repeat(depth),
        "<<".repeat(depth),
        "/*".repeat(depth),
    ];
    for input in inputs {
        let options = Options { dialect: Dialect::Hcl1, ..Options::default() };
        let _ = parse(Source { name: "x", text: &input }, &options);
        let start: String = input.chars().take(60).collect();
        if parse_job(&input).is_ok() {
            assert!(start.contains("a = x.a"), "{start}");
        }
    }
    assert!(parse_json_job(&"[".repeat(depth)).is_err());
}

#[test]
fn moderate_nesting_is_accepted() {
    let depth = 40;
    assert!(eval(&format!("{}1{}", "[".repeat(depth), "]".repeat(depth))).is_ok());
    assert!(eval(&format!("1{}", " + 1".repeat(100))).is_ok());
    let locals: String = (1..60).map(|n| format!("  a{n} = local.a{}\n", n - 1)).collect();
    assert!(parse_job(&format!("locals {{\n  a0 = 1\n{locals}}}\njob \"j\" {{ name = local.a59 }}\n")).is_ok());
}

#[test]
fn small_files_cannot_compute_enormous_values() {
    let doubling = |first: &str, next: &dyn Fn(usize) -> String| {
        let lines: String = (1..90).map(|n| format!("  a{n} = {}\n", next(n - 1))).collect();
        format!("locals {{\n  a0 = {first}\n{lines}}}\njob \"j\" {{\n  name = jsonencode(local.a89)\n}}\n")
    };
    // Ratios of consecutive Fibonacci numbers share the most continued-fraction terms.
    let (mut small, mut large) = (BigUint::from(1_u8), BigUint::from(1_u8));
    for _ in 0..11_000 {
        small += &large;
        std::mem::swap(&mut small, &mut large);
    }
    let next = &small + &large;
    let in_loops = |expression: &str| {
        job_with_expression(&format!("length([for a in range(20) : [for b in range(1000) : {expression}]])"))
    };
    let copies: String = (0..300).map(|n| format!("    a{n} = local.a\n")).collect();
    let bombs = [
        job_with_expression(&format!("\"{small}\" / \"{large}\" < \"{large}\" / \"{next}\"")),
        in_loops("can({a = 1}.b)"),
        in_loops("1e300 * 1e-300"),
        in_loops(&format!("\"{}\"", "%{ if true }%{ endif }".repeat(2_000))),
        in_loops("regex_replace(\"a\", \"(a{1,20}){1,20}\", \"\")"),
        format!(
            "locals {{\n  a = join(\"\", [for a in range(1000) : \"{}\"])\n}}\njob \"j\" {{\n  meta {{\n{copies}  }}\n}}\n",
            "x".repeat(1_000)
        ),
        format!("job \"j\" {{\n{}{}}}\n", "secret \"s\" {}\n".repeat(1_200), "task \"t\" {}\n".repeat(1_200)),
        doubling("\"xxxxxxxxxx\"", &|n| format!("\"${{local.a{n}}}${{local.a{n}}}\"")),
        doubling("[1]", &|n| format!("[local.a{n}, local.a{n}]")),
        doubling("[1, 2]", &|n| format!("concat(local.a{n}, local.a{n})")),
        doubling("{}", &|n| format!("{{ a = local.a{n}, b = local.a{n} }}")),
        doubling("\"ab\"", &|n| format!("replace(local.a{n}, \"\", local.a{n})")),
        doubling("2", &|n| format!("local.a{n} * local.a{n}")),
        doubling("[1, 2, 3]", &|n| format!("setproduct(local.a{n}, local.a{n})")),
        job_with_expression("[for a in range(1000) : [for b in range(1000) : [for c in range(1000) : a]]]"),
        job_with_expression("setproduct(range(1000), range(1000), range(1000))"),
        job_with_expression("pow(10, 300) * pow(10, 300) * 1e4000 * 1e4000"),
        job_with_expression("yamldecode(\"a: &a [1,1,1,1,1,1,1,1,1]\\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b]\\nd: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c]\\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d]\\nf: &f [*e,*e,*e,*e,*e,*e,*e,*e,*e]\\ng: [*f,*f,*f,*f,*f,*f,*f,*f,*f]\")"),
        "job \"j\" {\n  dynamic \"group\" {\n    for_each = range(1000)\n    labels = [\"a${group.value}\"]\n    content {\n      dynamic \"task\" {\n        for_each = range(1000)\n        labels = [\"t\"]\n        content {}\n      }\n    }\n  }\n}\n".to_owned(),
        job_with_expression("[for a in range(1000) : [for b in range(100) : bcrypt(\"a\", 13)]]"),
        job_with_expression("regex_replace(join(\"\", [for a in range(1000) : [for b in range(1000): \"a\"]]...), \"(a*)*b\", \"\")"),
        job_with_expression("[for a in range(1000) : regex_replace(\"aaaaaaaaaaaaaaaaaaaa\", \"((a{1,50}){1,50}){1,50}\", \"\")]"),
    ];
    for bomb in bombs {
        let start: String = bomb.chars().take(80).collect();
        assert!(parse_job(&bomb).is_err(), "{start}");
    }
    let large = " ".repeat(crate::MAX_FILE_BYTES + 1);
    assert!(parse_job(&large).unwrap_err().to_string().contains("File too large"));
}

#[test]
fn decoding_counts_against_the_memory_limit_before_it_allocates() {
    let long = |fragment: &str| format!("join(\"\", [for a in range(1000) : \"{}\"])", fragment.repeat(4_000));
    for expression in [format!("split(\",\", {})", long(",")), format!("jsondecode(\"[${{{}}}0]\")", long("0,"))] {
        let error = eval(&expression).unwrap_err();
        assert!(error.contains("computes more than"), "{error}");
    }
}

#[test]
fn long_lines_and_many_blocks_are_parsed_in_one_pass() {
    let object = format!(
        "job \"j\" {{\n  meta = {{\n{}  }}\n}}\n",
        (0..100_000).map(|n| format!("    k{n} = 1\n")).collect::<String>()
    );
    assert_eq!(parse_job(&object).unwrap_err().0[0].summary, "Object too large");
    let volumes: String = (0..60_000).map(|n| format!("\"v{n}\": {{\"type\": \"host\"}},")).collect();
    let line =
        format!("{{\"job\": {{\"j\": {{\"group\": {{\"g\": {{\"volume\": {{{volumes} \"last\": {{}}}}}}}}}}}}}}");
    let parsed = parse_job(&line).unwrap();
    assert_eq!(parsed.block_positions["TaskGroups[0].Volumes[last]"], (1, line.find("\"last\"").unwrap() + 1));
    let wide =
        format!("job \"j\" {{ {} task \"t\" {{ }} }}", "meta { a = \"é\" } ".replace("é", &"é日".repeat(50_000)));
    let parsed = parse_job(&wide).unwrap();
    assert_eq!(parsed.block_positions["TaskGroups[0]"], (1, wide.chars().count() - 13));
    let braces = format!("job \"j\" {{\n  meta {{\n    a = [{}]\n  }}\n}}\n", "{}, ".repeat(50_000));
    assert!(parse_job(&braces).is_err(), "a list is not a string");
    let env: String = (0..20_000).map(|n| format!("      V{n} = \"${{NOMAD_ALLOC_ID}}-{n}\"\n")).collect();
    let text = format!("job \"j\" {{\n  task \"t\" {{\n    env {{\n{env}    }}\n  }}\n}}\n");
    let parsed = parse_job(&text).unwrap();
    assert_eq!(parsed.job.task_groups.unwrap()[0].tasks.as_ref().unwrap()[0].env.as_ref().unwrap().len(), 20_000);
}

/// Returns the modulus, public exponent and PEM of an RSA key built from two known primes.
pub(super) fn small_rsa_key() -> (BigUint, BigUint, String) {
    let one = BigUint::from(1_u8);
    let (p, q) = ((&one << 256_u32) - 189_u32, (&one << 255_u32) - 19_u32);
    let modulus = &p * &q;
    let public_exponent = BigUint::from(65_537_u32);
    let private_exponent = public_exponent.modinv(&((p - 1_u32) * (q - 1_u32))).unwrap();
    let mut content = vec![2, 1, 0];
    for number in [&modulus, &public_exponent, &private_exponent] {
        let mut bytes = number.to_bytes_be();
        if bytes[0] >= 0x80 {
            bytes.insert(0, 0);
        }
        content.extend([2, bytes.len() as u8]);
        content.extend(bytes);
    }
    let mut der = vec![0x30, 0x81, content.len() as u8];
    der.extend(content);
    let text = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der);
    (modulus, public_exponent, format!("-----BEGIN RSA PRIVATE KEY-----\n{text}\n-----END RSA PRIVATE KEY-----\n"))
}

/// Returns the files to mutate: the shared corpus of job files if it is available, and a few that use every feature.
fn seed_files() -> Vec<String> {
    fn walk(dir: &Path, out: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                walk(&path, out);
            } else if path.extension().is_some_and(|extension| extension == "hcl" || extension == "nomad") {
                out.extend(std::fs::read_to_string(&path).ok().filter(|text| text.len() < 6_000));
            }
        }
    }
    let mut out = vec![
        "variable \"a\" {\n  type = list(object({ b = optional(number, 1) }))\n  default = [{}]\n}\nlocals {\n  x = [for i, v in var.a : \"${i}-${v.b}\" if v.b > 0]\n}\njob \"j\" {\n  meta = { a = jsonencode(local.x), b = <<-EOT\n    %{ for y in local.x ~}\n    ${y}\n    %{ endfor ~}\n    EOT\n  }\n}\n".to_owned(),
        "{\"job\": {\"j\": {\"group\": {\"g\": {\"count\": \"${1 + 1}\", \"task\": {\"t\": {\"config\": {\"a\": [1, {}]}}}}}}}}".to_owned(),
    ];
    walk(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs"), &mut out);
    out.sort();
    out
}

fn mutate(seed: &str, edits: &[(usize, u8, usize)]) -> String {
    const FRAGMENTS: [&str; 24] = [
        "{", "}", "\"", "${", "%{", "~}", "[", "]", "(", ")", "\n", "<<EOT\n", "EOT", "=", ",", "...", "for", "if",
        "\\", "é", "\u{0}", ".*", "-", "dynamic",
    ];
    let mut text: Vec<char> = seed.chars().collect();
    for (position, kind, length) in edits {
        let position = position % (text.len() + 1);
        let end = (position + length % 40).min(text.len());
        match kind % 4 {
            0 => drop(text.drain(position..end)),
            1 => drop(text.splice(position..position, FRAGMENTS[length % FRAGMENTS.len()].chars())),
            2 => {
                let copy: Vec<char> = text[position..end].to_vec();
                text.splice(position..position, copy);
            }
            _ => text.truncate(position.max(text.len() / 2)),
        }
    }
    text.into_iter().collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mutated_files_never_panic(choice in any::<usize>(), edits in prop::collection::vec((any::<usize>(), any::<u8>(), any::<usize>()), 1..6)) {
        thread_local!(static SEEDS: Vec<String> = seed_files());
        let text = SEEDS.with(|seeds| mutate(&seeds[choice % seeds.len()], &edits));
        for dialect in [Dialect::Auto, Dialect::Hcl1] {
            let variables = Variables { inline: text.clone(), ..Variables::default() };
            let options = Options { dialect, ..Options::default() };
            if let Err(errors) = parse(Source { name: "x", text: &text }, &options) {
                prop_assert!(!errors.0.is_empty());
                prop_assert!(!errors.to_string().is_empty());
            }
            let _ = parse(Source { name: "x", text: "job \"j\" {}" }, &Options { variables, ..options });
        }
        let _ = parse_json_job(&text);
    }

    #[test]
    fn no_function_panics_on_edge_case_arguments(choice in any::<usize>(), arguments in prop::collection::vec(any::<usize>(), 0..5)) {
        const EDGE_CASE_VALUES: [&str; 34] = [
            "null", "true", "0", "-1", "1", "2", "1.5", "-0.000001", "9223372036854775808", "-9223372036854775808", "1e300", "1e-300", "\"\"",
            "\"a\"", "\"é👍🏽\\u0000\"", "\"%s%d%v%q%x%e%g%*d%[9]d\"", "\"-5\"", "\"10.0.0.0/8\"", "\"::/0\"", "\"0.0.0.0/0\"", "\"{\\\"a\\\":[1]}\"",
            "\"2020-02-29T23:59:60+14:00\"", "\"262143-12-31T00:00:00Z\"", "\"YYYY'\"", "\"(a|b)*\"", "\"a: &x [*x]\"", "\"a,b\\n1\"", "[]", "[[], [null]]", "[1, \"a\", true]",
            "{}", "{a = {b = [1]}}", "convert([\"b\", \"a\"], set(string))", "range(5)",
        ];
        let names = crate::function_names();
        let name = names[choice % names.len()];
        let arguments: Vec<&str> = arguments.iter().map(|index| EDGE_CASE_VALUES[index % EDGE_CASE_VALUES.len()]).collect();
        let _ = eval(&format!("{name}({})", arguments.join(", ")));
        let _ = eval(&format!("{name}({}...)", arguments.join(", ")));
    }

    #[test]
    fn arbitrary_text_never_panics(text in "\\PC{0,200}") {
        let _ = parse_job(&text);
        let _ = eval(&text);
    }
}
