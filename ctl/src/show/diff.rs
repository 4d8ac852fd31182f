//! Formats the diff between two job versions for `job plan` and `job history -p`.
//!
//! A line consists of an indent, a marker (`+ `, `- `, `+/- ` or none), padding to the widest marker among its
//! siblings, and the text.

use nomadd_model::{FieldDiff, JobDiff, ObjectDiff, TaskDiff, TaskGroupDiff};

use crate::context::Context;
use crate::text::printable;

/// Formats a job diff without a trailing newline. `verbose` shows the contents of added and deleted blocks.
pub fn format_job_diff(diff: &JobDiff, verbose: bool, context: &Context) -> String {
    let formatter = DiffFormatter { context, verbose };
    let mut out = format!("{}{}\n", formatter.marker(&diff.kind), context.bold(&format!("Job: {:?}", diff.id)));
    let mut widths = Widths::new(&diff.fields, &diff.objects);
    widths.fit_markers(diff.task_groups.iter().map(|group| &*group.kind));
    if diff.kind == "Edited" || verbose {
        formatter.write_fields_and_objects(&mut out, &diff.fields, &diff.objects, 0, widths);
    }
    for group in &diff.task_groups {
        formatter.write_group(&mut out, group, widths.marker - marker_width(&group.kind));
        out.push('\n');
    }
    out.trim().to_owned()
}

#[derive(Clone, Copy)]
struct Widths {
    name: usize,
    marker: usize,
}

impl Widths {
    fn new(fields: &[FieldDiff], objects: &[ObjectDiff]) -> Self {
        let name = fields.iter().map(|field| printable(&field.name).len()).max().unwrap_or(0);
        let mut widths = Self { name, marker: 0 };
        widths.fit_markers(fields.iter().map(|field| &*field.kind));
        widths.fit_markers(objects.iter().map(|object| &*object.kind));
        widths
    }
    fn fit_markers<'a>(&mut self, kinds: impl Iterator<Item = &'a str>) {
        self.marker = kinds.map(marker_width).fold(self.marker, usize::max);
    }
}

/// Returns the width of a marker.
fn marker_width(kind: &str) -> usize {
    match kind {
        "Added" | "Deleted" => 2,
        "Edited" => 4,
        _ => 0,
    }
}

fn spaces(count: usize) -> String {
    " ".repeat(count)
}

struct DiffFormatter<'a> {
    context: &'a Context,
    verbose: bool,
}

impl DiffFormatter<'_> {
    fn marker(&self, kind: &str) -> String {
        let (style, sign) = match kind {
            "Added" => ("32", "+"),
            "Deleted" => ("31", "-"),
            "Edited" => ("93", "+/-"),
            _ => return String::new(),
        };
        format!("{} ", self.context.with_ansi_style(style, sign))
    }

    fn write_group(&self, out: &mut String, group: &TaskGroupDiff, padding: usize) {
        let title = self.context.bold(&format!("Task Group: {:?}", group.name));
        out.push_str(&format!("{}{}{title}", self.marker(&group.kind), spaces(padding)));
        let updates: Vec<String> = group
            .updates
            .iter()
            .map(|(kind, count)| {
                let style = match kind.as_str() {
                    "create" => "32",
                    "destroy" => "31",
                    "migrate" => "34",
                    "in-place update" => "36",
                    "create/destroy update" => "33",
                    "canary" => "93",
                    _ => "0",
                };
                self.context.with_ansi_style(style, &format!("{count} {kind}"))
            })
            .collect();
        if !updates.is_empty() {
            out.push_str(&format!(" ({})", updates.join(", ")));
        }
        out.push('\n');
        let mut widths = Widths::new(&group.fields, &group.objects);
        widths.fit_markers(group.tasks.iter().map(|task| &*task.kind));
        if group.kind == "Edited" || self.verbose {
            self.write_fields_and_objects(out, &group.fields, &group.objects, padding + 2, widths);
        }
        for task in &group.tasks {
            self.write_task(out, task, padding + 2, widths.marker - marker_width(&task.kind));
            out.push('\n');
        }
    }

    fn write_task(&self, out: &mut String, task: &TaskDiff, indent: usize, padding: usize) {
        let title = self.context.bold(&format!("Task: {:?}", task.name));
        out.push_str(&format!("{}{}{}{title}", spaces(indent), self.marker(&task.kind), spaces(padding)));
        out.push_str(&self.annotations(&task.annotations));
        if task.kind == "None" || (task.kind != "Edited" && !self.verbose) {
            return;
        }
        out.push('\n');
        self.write_fields_and_objects(
            out,
            &task.fields,
            &task.objects,
            indent + 2,
            Widths::new(&task.fields, &task.objects),
        );
        // The caller ends the last line.
        if out.ends_with('\n') {
            out.pop();
        }
    }

    fn annotations(&self, annotations: &[String]) -> String {
        if annotations.is_empty() {
            return String::new();
        }
        let painted = annotations.iter().map(|annotation| match annotation.as_str() {
            "forces create" => self.context.with_ansi_style("32", annotation),
            "forces destroy" => self.context.with_ansi_style("31", annotation),
            "forces in-place update" => self.context.with_ansi_style("36", annotation),
            "forces create/destroy update" => self.context.with_ansi_style("33", annotation),
            _ => annotation.clone(),
        });
        format!(" ({})", painted.collect::<Vec<_>>().join(", "))
    }

    /// Appends the fields and then the blocks, each line with a newline.
    fn write_fields_and_objects(
        &self,
        out: &mut String,
        fields: &[FieldDiff],
        objects: &[ObjectDiff],
        indent: usize,
        widths: Widths,
    ) {
        for field in fields {
            let padding = spaces(widths.marker - marker_width(&field.kind));
            let name_padding = spaces(widths.name - printable(&field.name).len());
            let values = match field.kind.as_str() {
                "Deleted" => format!("{:?}", GoQuoted(&field.old)),
                "Edited" => format!("{:?} => {:?}", GoQuoted(&field.old), GoQuoted(&field.new)),
                _ => format!("{:?}", GoQuoted(&field.new)),
            };
            let marker = self.marker(&field.kind);
            let annotations = self.annotations(&field.annotations);
            out.push_str(&format!(
                "{}{marker}{padding}{}: {name_padding}{values}{annotations}\n",
                spaces(indent),
                printable(&field.name)
            ));
        }
        for object in objects {
            let padding = widths.marker - marker_width(&object.kind);
            let marker = self.marker(&object.kind);
            out.push_str(&format!("{}{marker}{}{} {{\n", spaces(indent), spaces(padding), printable(&object.name)));
            let inner = Widths::new(&object.fields, &object.objects);
            self.write_fields_and_objects(out, &object.fields, &object.objects, indent + padding + 2, inner);
            out.push_str(&format!("{}}}\n", spaces(indent + marker_width(&object.kind) + padding)));
        }
    }
}

/// A string that is formatted in quotes with Go's escapes.
struct GoQuoted<'a>(&'a str);

impl std::fmt::Debug for GoQuoted<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("\"")?;
        for c in self.0.chars() {
            match c {
                '"' => f.write_str("\\\"")?,
                '\\' => f.write_str("\\\\")?,
                '\n' => f.write_str("\\n")?,
                '\r' => f.write_str("\\r")?,
                '\t' => f.write_str("\\t")?,
                '\u{7}' => f.write_str("\\a")?,
                '\u{8}' => f.write_str("\\b")?,
                '\u{b}' => f.write_str("\\v")?,
                '\u{c}' => f.write_str("\\f")?,
                c if (c as u32) < 0x20 || c == '\u{7f}' => write!(f, "\\x{:02x}", c as u32)?,
                c if nomadd_text::is_terminal_control(c) => write!(f, "\\u{:04x}", c as u32)?,
                c => write!(f, "{c}")?,
            }
        }
        f.write_str("\"")
    }
}
