//! Prints the findings as text, coloured on a terminal, or as JSON.

use std::io::{self, IsTerminal as _, Write as _};

use serde_json::json;

use crate::doctor::checks::{Finding, Verdict, exit_code};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// One line per finding.
    #[default]
    Text,
    /// One JSON object.
    Json,
}

/// Prints the findings to stdout. A closed pipe is ignored.
pub fn write(findings: &[Finding], format: Format) {
    let mut out = io::stdout().lock();
    let text = match format {
        Format::Json => format!("{:#}\n", json(findings)),
        Format::Text => {
            let coloured = out.is_terminal() && std::env::var_os("NO_COLOR").is_none();
            lines(findings, if coloured { Colour::On } else { Colour::Off })
        }
    };
    drop(out.write_all(text.as_bytes()));
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Colour {
    On,
    Off,
}

fn label_and_colour(verdict: Verdict) -> (&'static str, &'static str) {
    match verdict {
        Verdict::Passed => ("ok", "32"),
        Verdict::Advice => ("advice", "33"),
        Verdict::Unknown => ("unknown", "35"),
        Verdict::Problem => ("problem", "31"),
    }
}

fn lines(findings: &[Finding], colour: Colour) -> String {
    let mut text = String::new();
    for Finding { check, verdict, message, repair } in findings {
        let (word, code) = label_and_colour(*verdict);
        let padded = format!("{word:<8}");
        let label = if colour == Colour::On { format!("\u{1b}[{code}m{padded}\u{1b}[0m") } else { padded };
        text.push_str(&format!("{label} {check:<14} {message}\n"));
        if let Some(repair) = repair {
            text.push_str(&format!("{:<8} {:<14} repair: {repair}\n", "", ""));
        }
    }
    let count = |wanted: Verdict| findings.iter().filter(|finding| finding.verdict == wanted).count();
    let plural = |count: usize, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    text.push_str(&format!(
        "\n{}, {}, {}.\n",
        plural(count(Verdict::Problem), "problem", "problems"),
        plural(count(Verdict::Advice), "recommendation", "recommendations"),
        plural(count(Verdict::Unknown), "incomplete check", "incomplete checks"),
    ));
    text
}

fn json(findings: &[Finding]) -> serde_json::Value {
    let to_json = |Finding { check, verdict, message, repair }: &Finding| json!({ "Check": check, "Verdict": label_and_colour(*verdict).0, "Message": message, "Repair": repair });
    json!({ "ExitCode": exit_code(findings), "Findings": findings.iter().map(to_json).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings() -> Vec<Finding> {
        let finding = |check, verdict, message: &str, repair: Option<&str>| Finding {
            check,
            verdict,
            message: message.to_owned(),
            repair: repair.map(str::to_owned),
        };
        vec![
            finding("kernel", Verdict::Passed, "Linux 6.1", None),
            finding("cni", Verdict::Advice, "missing", Some("apt-get install x")),
            finding("ports", Verdict::Problem, "taken", Some("end it")),
        ]
    }

    #[test]
    fn lines_are_coloured_only_on_request() {
        let plain = lines(&findings(), Colour::Off);
        assert_eq!(
            plain,
            "ok       kernel         Linux 6.1\n\
             advice   cni            missing\n\
             \x20                       repair: apt-get install x\n\
             problem  ports          taken\n\
             \x20                       repair: end it\n\
             \n1 problem, 1 recommendation, 0 incomplete checks.\n"
        );
        let coloured = lines(&findings(), Colour::On);
        assert!(coloured.contains("\u{1b}[31mproblem \u{1b}[0m ports"), "{coloured}");
    }

    #[test]
    fn programs_get_an_object_with_the_exit_code() {
        let value = json(&findings());
        assert_eq!(value["ExitCode"], 1);
        assert_eq!(value["Findings"][1]["Repair"], "apt-get install x");
        assert_eq!(value["Findings"][0]["Repair"], serde_json::Value::Null);
    }
}
