//! Warns about carriage returns that are valid HCL2 but rarely intended.

use nomadd_model::spec::Job;

use crate::source::File;

/// Warns about the first heredoc with CRLF line ends, or else the first lone CR.
///
/// As in Nomad, a heredoc keeps its carriage returns, which break scripts, and a lone CR does not end a comment.
pub(crate) fn check_file(file: &File<'_>) -> Option<String> {
    let opens_crlf_heredoc = |line: &str| {
        let tag = line.strip_suffix('\r').and_then(|line| line.rsplit_once("<<")).map_or("", |(_, tag)| tag);
        !tag.is_empty() && tag.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'))
    };
    let name = file.name;
    if let Some(index) = file.text.split('\n').position(opens_crlf_heredoc) {
        return Some(format!(
            "{name}:{}: this heredoc has CRLF line ends, and the task gets the carriage returns; unless it needs them, \
             save the file with LF",
            index + 1
        ));
    }
    let line = file.text.split('\n').position(|line| line.trim_end().contains('\r'))? + 1;
    Some(format!(
        "{name}:{line}: this line has a carriage return, which does not end a line or a comment; save the file with LF"
    ))
}

/// Warns about the first template whose `#!` line ends with CRLF, as when `file()` reads a script saved on Windows.
pub(crate) fn check_scripts(job: &Job, file: &File<'_>) -> Option<String> {
    let tasks = job.task_groups.iter().flatten().flat_map(|group| group.tasks.iter().flatten());
    let script = tasks.flat_map(|task| task.templates.iter().flatten()).find(|template| {
        let first_line = template.embedded_tmpl.as_deref().unwrap_or_default().split('\n').next().unwrap_or_default();
        first_line.starts_with("#!") && first_line.ends_with('\r')
    })?;
    Some(format!(
        "{}: the script for {:?} has CRLF line ends, so its #! line will not work; save the script with LF",
        file.name,
        script.dest_path.as_deref().unwrap_or_default()
    ))
}
