//! Validates a task's `template` blocks. Inline templates are parsed, so that errors show at registration.

use std::collections::BTreeMap;

use nomadd_model::{Task, Template};
use nomadd_template::Engine;

use crate::problems::Problems;

pub(crate) fn check_task_templates(task: &Task) -> Problems {
    let mut problems = Problems::default();
    let mut destinations = BTreeMap::new();
    for (number, template) in (1..).zip(&task.templates) {
        problems.push_nested(format_args!("Template {number} validation failed"), check_template(template));
        if let Some(other) = destinations.insert(&template.dest_path, number) {
            problems.push(format!("Template {number} has same destination as {other}"));
        }
    }
    problems
}

fn check_template(template: &Template) -> Problems {
    let Template { dest_path, embedded_tmpl, source_path, perms, .. } = template;
    let mut problems = check_change_mode(template);
    problems.push_if(
        source_path.is_empty() && embedded_tmpl.is_empty(),
        "Must specify a source path or have an embedded template",
    );
    problems.push_if(
        !source_path.is_empty() && !embedded_tmpl.is_empty(),
        "Must specify either a source path or an embedded template, not both",
    );
    problems.push_if(dest_path.is_empty(), "Must specify a destination for the template");
    problems.push_if(escapes_alloc_dir(dest_path), "destination escapes allocation directory");
    problems.push_if(template.splay.0 < 0, "Must specify positive splay value");
    if !perms.is_empty() && !u32::from_str_radix(perms, 8).is_ok_and(|mode| mode <= 0o1777) {
        problems.push(format!(
            "Failed to parse {perms:?} as octal: perms must be a file mode such as \"0644\", without setuid or setgid"
        ));
    }
    if let Some((min, max)) = template.wait.as_ref().and_then(|wait| wait.min.zip(wait.max))
        && min > max
    {
        problems.push(format!("wait min {min} is greater than max {max}"));
    }
    match Engine::select(&template.engine, source_path) {
        Err(error) => problems.push(error.to_string()),
        Ok(engine) => {
            if let Err(error) =
                nomadd_template::check(embedded_tmpl, engine, &template.left_delim, &template.right_delim)
            {
                problems.push(format!("template for {dest_path:?}: {error}"));
            }
        }
    }
    problems
}

fn check_change_mode(template: &Template) -> Problems {
    let mut problems = Problems::default();
    match template.change_mode.as_str() {
        "noop" | "restart" => {}
        "signal" => {
            problems.push_if(template.change_signal.is_empty(), "Must specify signal value when change mode is signal");
            problems.push_if(template.envvars, "cannot use signals with env var templates");
        }
        "script" => match &template.change_script {
            None => problems.push("must specify change script configuration value when change mode is script"),
            Some(script) => {
                problems
                    .push_if(script.command.is_empty(), "must specify script path value when change mode is script");
            }
        },
        _ => problems.push("Invalid change mode. Must be one of the following: noop, signal, script, restart"),
    }
    problems
}

/// Whether a path, relative to the task directory, leads outside the allocation directory. Symbolic links are checked
/// on the node.
pub(crate) fn escapes_alloc_dir(path: &str) -> bool {
    exceeds_parent_levels(path, 1)
}

/// Whether a path's `..` components lead more than the given number of levels above where it starts.
pub(crate) fn exceeds_parent_levels(path: &str, mut levels: usize) -> bool {
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        let Some(next) = (if part == ".." { levels.checked_sub(1) } else { Some(levels + 1) }) else { return true };
        levels = next;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors_after(change: impl Fn(&mut Template)) -> String {
        let mut template = Template {
            change_mode: "restart".into(),
            dest_path: "local/a".into(),
            embedded_tmpl: "{{ env \"A\" }}".into(),
            ..Template::default()
        };
        change(&mut template);
        check_template(&template).into_messages().join("\n")
    }

    #[test]
    fn syntax_error_reports_the_template_line_and_column() {
        assert_eq!(errors_after(|_| ()), "");
        let found = errors_after(|template| template.embedded_tmpl = "a\n{{ nope 1 }}".into());
        assert!(["local/a", "line 2", "column", "nope"].iter().all(|part| found.contains(part)), "{found}");
    }

    #[test]
    fn destination_must_stay_inside_the_allocation_directory() {
        assert!(!escapes_alloc_dir("../alloc/data/x") && !escapes_alloc_dir("/etc/x"));
        assert!(errors_after(|template| template.dest_path = "local/../../../x".into()).contains("escapes"));
    }
}
