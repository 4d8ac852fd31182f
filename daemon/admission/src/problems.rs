//! Collects errors and warnings, and formats them as Nomad does.

/// An ordered list of error messages.
#[derive(Default)]
pub(crate) struct Problems(Vec<String>);

impl Problems {
    /// Adds an error.
    pub(crate) fn push(&mut self, text: impl Into<String>) {
        self.0.push(text.into());
    }

    /// Adds an error if the condition is true.
    pub(crate) fn push_if(&mut self, condition: bool, text: &str) {
        if condition {
            self.push(text);
        }
    }

    /// Appends another list.
    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Adds another list as one error, prefixed with `prefix`.
    pub(crate) fn push_nested(&mut self, prefix: std::fmt::Arguments<'_>, inner: Self) {
        if !inner.0.is_empty() {
            self.push(format!("{prefix}: {}", format_errors(&inner.0)));
        }
    }

    pub(crate) fn into_messages(self) -> Vec<String> {
        self.0
    }
}

/// Formats errors as Nomad does. Empty if there are none.
pub fn format_errors(errors: &[String]) -> String {
    let heading = match errors.len() {
        0 => return String::new(),
        1 => "1 error occurred:".to_owned(),
        count => format!("{count} errors occurred:"),
    };
    let bullets: String = errors.iter().map(|error| format!("\n\t* {error}")).collect();
    format!("{heading}{bullets}\n\n")
}

/// Formats warnings as Nomad does. Empty if there are none.
pub fn warning_text(warnings: &[String]) -> String {
    let heading = match warnings.len() {
        0 => return String::new(),
        1 => "1 warning:\n".to_owned(),
        count => format!("{count} warnings:\n"),
    };
    let bullets: String = warnings.iter().map(|warning| format!("\n* {warning}")).collect();
    format!("{heading}{bullets}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_nest_as_in_nomad() {
        let mut task = Problems::default();
        task.push("Missing task driver");
        let mut group = Problems::default();
        group.push_nested(format_args!("Task t validation failed"), task);
        let text = format_errors(&group.into_messages());
        assert_eq!(
            text,
            "1 error occurred:\n\t* Task t validation failed: 1 error occurred:\n\t* Missing task driver\n\n\n\n"
        );
        assert_eq!(warning_text(&["a".into(), "b".into()]), "2 warnings:\n\n* a\n* b");
        assert_eq!((format_errors(&[]), warning_text(&[])), (String::new(), String::new()));
    }
}
