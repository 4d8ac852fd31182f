//! Functions on files and paths. The caller provides file access; without it, as on the server, they all fail.
//!
//! `charge_budget` counts what they read, in bytes, against the limit on evaluating one job file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use regex::Regex;

use super::{Arguments, Function, FunctionError, FunctionResult};
use crate::value::{ListKind, MAX_VALUE_BYTES, Value};
use crate::{FileAccess, FileError};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function { name: "abspath", parameters: &["path"], run: abspath },
    Function { name: "basename", parameters: &["path"], run: basename },
    Function { name: "dirname", parameters: &["path"], run: dirname },
    Function { name: "file", parameters: &["path"], run: file },
    Function { name: "filebase64", parameters: &["path"], run: |a| Ok(Value::text(STANDARD.encode(read_file(a)?))) },
    Function { name: "fileexists", parameters: &["path"], run: fileexists },
    Function { name: "fileset", parameters: &["path", "pattern"], run: fileset },
    Function { name: "pathexpand", parameters: &["path"], run: pathexpand },
];

fn file_access<'a>(a: &Arguments<'a>) -> Result<&'a dyn FileAccess, FunctionError> {
    a.context.files.ok_or_else(|| {
        "filesystem functions are disabled where the server reads the job; parse it with nomadctl".into()
    })
}

/// Replaces a leading `~` with the home directory.
fn expand_home(a: &Arguments<'_>, path: &str) -> Result<String, FunctionError> {
    let Some(rest) = path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/')) else {
        return Ok(path.to_owned());
    };
    let home = file_access(a)?.home_dir().ok_or("the home directory is unknown")?;
    Ok(format!("{}{rest}", home.trim_end_matches('/')))
}

/// Makes a path absolute.
fn to_absolute(files: &dyn FileAccess, path: &str) -> String {
    if path.starts_with('/') { clean_path(path) } else { clean_path(&format!("{}/{path}", files.current_dir())) }
}

fn read_error(files: &dyn FileAccess, path: &str, error: FileError) -> FunctionError {
    let path = to_absolute(files, path);
    match error {
        FileError::NotFound => FunctionError::Call(format!("no file exists at {path}")),
        FileError::Failed(reason) => FunctionError::Call(format!("failed to read {path}: {reason}")),
    }
}

fn read_file(a: &Arguments<'_>) -> Result<Vec<u8>, FunctionError> {
    let path = expand_home(a, &a.text(0)?)?;
    let files = file_access(a)?;
    let bytes = files.read(&path).map_err(|error| read_error(files, &path, error))?;
    if bytes.len() as u64 > MAX_VALUE_BYTES {
        return Err(FunctionError::Call(format!("{path} is larger than {} MiB", MAX_VALUE_BYTES >> 20)));
    }
    a.charge_budget(bytes.len() as u64)?;
    Ok(bytes)
}

fn file(a: &Arguments<'_>) -> FunctionResult {
    let bytes = read_file(a)?;
    nomadd_text::decode_verbatim(&bytes)
        .map(Value::text)
        .map_err(|error| format!("{}: {error}, or use filebase64", a.text(0).unwrap_or_default()).into())
}

fn fileexists(a: &Arguments<'_>) -> FunctionResult {
    let path = expand_home(a, &a.text(0)?)?;
    let files = file_access(a)?;
    match files.exists(&path) {
        Ok(exists) => Ok(Value::Bool(exists)),
        Err(FileError::NotFound) => Ok(Value::Bool(false)),
        Err(error) => Err(read_error(files, &path, error)),
    }
}

fn pathexpand(a: &Arguments<'_>) -> FunctionResult {
    file_access(a)?;
    Ok(Value::text(expand_home(a, &a.text(0)?)?))
}

fn abspath(a: &Arguments<'_>) -> FunctionResult {
    let path = a.text(0)?;
    Ok(Value::text(to_absolute(file_access(a)?, &path)))
}

fn basename(a: &Arguments<'_>) -> FunctionResult {
    file_access(a)?;
    let path = a.text(0)?;
    let trimmed = path.trim_end_matches('/');
    Ok(Value::text(match (path.is_empty(), trimmed) {
        (true, _) => ".",
        (false, "") => "/",
        (false, trimmed) => trimmed.rsplit('/').next().unwrap_or(trimmed),
    }))
}

fn dirname(a: &Arguments<'_>) -> FunctionResult {
    file_access(a)?;
    let path = a.text(0)?;
    Ok(Value::text(match path.rsplit_once('/') {
        Some((dir, _)) => clean_path(if dir.is_empty() { "/" } else { dir }),
        None => ".".to_owned(),
    }))
}

/// Removes empty, `.` and `..` components lexically.
fn clean_path(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut components: Vec<&str> = Vec::new();
    for component in path.split('/') {
        match component {
            "" | "." => {}
            ".." if components.last().is_some_and(|last| *last != "..") => {
                components.pop();
            }
            ".." if is_absolute => {}
            component => components.push(component),
        }
    }
    match (is_absolute, components.is_empty()) {
        (true, _) => format!("/{}", components.join("/")),
        (false, true) => ".".to_owned(),
        (false, false) => components.join("/"),
    }
}

fn fileset(a: &Arguments<'_>) -> FunctionResult {
    let (dir, pattern) = (expand_home(a, &a.text(0)?)?, a.text(1)?);
    let regex = compile_glob(&pattern)
        .ok_or_else(|| FunctionError::Argument(1, format!("failed to glob pattern {pattern:?}")))?;
    let files = file_access(a)?;
    let paths = files.list(&dir).map_err(|error| read_error(files, &dir, error))?;
    a.charge_budget(64 * paths.len() as u64)?;
    // macOS adds a binary `._NAME` file for every file in an archive. These match only if the pattern contains `._`.
    let is_metadata =
        |path: &str| !pattern.contains("._") && path.rsplit('/').next().is_some_and(|name| name.starts_with("._"));
    let found = paths.into_iter().filter(|path| regex.is_match(path) && !is_metadata(path)).map(Value::text);
    Ok(Value::list(ListKind::Set, found.collect()))
}

/// Compiles a glob: `*` and `?` within a path component, `**` across components, `[…]` and `{a,b}`.
fn compile_glob(pattern: &str) -> Option<Regex> {
    if pattern.len() > 1_024 {
        return None;
    }
    let mut out = String::from("^");
    let mut rest = pattern;
    let mut braces = 0;
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        if let Some(after) = rest.strip_prefix("**/") {
            out.push_str("(?:[^/]+/)*");
            rest = after;
            continue;
        }
        if let Some(after) = rest.strip_prefix("**") {
            out.push_str(".*");
            rest = after;
            continue;
        }
        match c {
            '*' => out.push_str("[^/]*"),
            '?' => out.push_str("[^/]"),
            '{' => {
                braces += 1;
                out.push_str("(?:");
            }
            '}' if braces > 0 => {
                braces -= 1;
                out.push(')');
            }
            ',' if braces > 0 => out.push('|'),
            '[' => {
                let end = after.find(']')?;
                let class = after[..end].replace('\\', "\\\\").replace('[', "\\[");
                out.push_str(&format!(
                    "[{}]",
                    class.strip_prefix('!').map_or_else(|| class.clone(), |class| format!("^{class}"))
                ));
                rest = &after[end + 1..];
                continue;
            }
            c => out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4]))),
        }
        rest = after;
    }
    out.push('$');
    Regex::new(&out).ok()
}
