//! Prints the findings as text, coloured on a terminal, or as JSON.

use std::io::{self, IsTerminal as _, Write as _};

use serde_json::json;

use crate::doctor::checks::{Finding, Severity, exit_code};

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
        Format::Json => format!("{:#}\n", render_json(findings)),
        Format::Text => {
            let coloured = out.is_terminal() && std::env::var_os("NO_COLOR").is_none();
            render_text(findings, if coloured { Colour::On } else { Colour::Off })
        }
    };
    drop(out.write_all(text.as_bytes()));
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Colour {
    On,
    Off,
}

fn label_and_colour(severity: Severity) -> (&'static str, &'static str) {
    match severity {
        Severity::Passed => ("ok", "32"),
        Severity::Advice => ("advice", "33"),
        Severity::Unknown => ("unknown", "35"),
        Severity::Problem => ("problem", "31"),
    }
}

fn render_text(findings: &[Finding], colour: Colour) -> String {
    let mut text = String::new();
    for Finding { check, severity, message, repair } in findings {
        let (severity_label, colour_code) = label_and_colour(*severity);
        let padded = format!("{severity_label:<8}");
        let label = if colour == Colour::On { format!("\u{1b}[{colour_code}m{padded}\u{1b}[0m") } else { padded };
        text.push_str(&format!("{label} {check:<14} {message}\n"));
        if let Some(repair) = repair {
            text.push_str(&format!("{:<8} {:<14} repair: {repair}\n", "", ""));
        }
    }
    let count = |target: Severity| findings.iter().filter(|finding| finding.severity == target).count();
    let plural = |count: usize, singular: &str, plural_form: &str| {
        format!("{count} {}", if count == 1 { singular } else { plural_form })
    };
    text.push_str(&format!(
        "\n{}, {}, {}.\n",
        plural(count(Severity::Problem), "problem", "problems"),
        plural(count(Severity::Advice), "recommendation", "recommendations"),
        plural(count(Severity::Unknown), "incomplete check", "incomplete checks"),
    ));
    text
}

fn render_json(findings: &[Finding]) -> serde_json::Value {
    let to_json = |Finding { check, severity, message, repair }: &Finding| json!({ "Check": check, "Verdict": label_and_colour(*severity).0, "Message": message, "Repair": repair });
    json!({ "ExitCode": exit_code(findings), "Findings": findings.iter().map(to_json).collect::<Vec<_>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings() -> Vec<Finding> {
        let finding = |check, severity, message: &str, repair: Option<&str>| Finding {
            check,
            severity,
            message: message.to_owned(),
            repair: repair.map(str::to_owned),
        };
        vec![
            finding("kernel", Severity::Passed, "Linux 6.1", None),
            finding("cni", Severity::Advice, "missing", Some("apt-get install x")),
            finding("ports", Severity::Problem, "taken", Some("end it")),
        ]
    }

    #[test]
    fn lines_are_coloured_only_on_request() {
        let plain = render_text(&findings(), Colour::Off);
        assert_eq!(
            plain,
            "ok       kernel         Linux 6.1\n\
             advice   cni            missing\n\
             \x20                       repair: apt-get install x\n\
             problem  ports          taken\n\
             \x20                       repair: end it\n\
             \n1 problem, 1 recommendation, 0 incomplete checks.\n"
        );
        let coloured = render_text(&findings(), Colour::On);
        assert!(coloured.contains("\u{1b}[31mproblem \u{1b}[0m ports"), "{coloured}");
    }

    #[test]
    fn json_output_includes_the_exit_code() {
        let value = render_json(&findings());
        assert_eq!(value["ExitCode"], 1);
        assert_eq!(value["Findings"][1]["Repair"], "apt-get install x");
        assert_eq!(value["Findings"][0]["Repair"], serde_json::Value::Null);
    }
}
