//! Tests against the corpus of job files. Valid files must equal their golden JSON, and invalid ones must be rejected
//! at the same position as in Nomad.
//!
//! The corpus is next to the repository. Without it the tests are skipped, or fail if `CI=true`.

#![expect(clippy::unwrap_used, reason = "a test that cannot read its files has failed")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nomadd_jobspec::{Dialect, FileAccess, FileError, Options, Source, parse};
use serde_json::Value;

struct DirectoryFiles(PathBuf);

impl FileAccess for DirectoryFiles {
    fn read(&self, path: &str) -> Result<Vec<u8>, FileError> {
        std::fs::read(self.0.join(path)).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => FileError::NotFound,
            _ => FileError::Failed(error.to_string()),
        })
    }
    fn exists(&self, path: &str) -> Result<bool, FileError> {
        Ok(self.0.join(path).is_file())
    }
    fn list(&self, _: &str) -> Result<Vec<String>, FileError> {
        Err(FileError::NotFound)
    }
    fn home_dir(&self) -> Option<String> {
        Some("/nonexistent-home".to_owned())
    }
    fn current_dir(&self) -> String {
        self.0.to_string_lossy().into_owned()
    }
}

fn corpus_dir() -> Option<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if dir.join("manifest.json").is_file() {
        return Some(dir);
    }
    assert!(std::env::var("CI").as_deref() != Ok("true"), "the corpus is required with CI=true: {}", dir.display());
    println!("skipped: there is no corpus at {}", dir.display());
    None
}

fn manifest(dir: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(dir.join("manifest.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

fn read(dir: &Path, path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(dir.join(path)).unwrap()).into_owned()
}

/// Drops null, zero, false and empty, which an older Nomad left out. Golden files from it have a `golden_note`.
fn without_zero_values(value: &Value) -> Value {
    match value {
        Value::Array(items) => {
            let items: Vec<Value> = items.iter().map(without_zero_values).collect();
            if items.is_empty() { Value::Null } else { Value::Array(items) }
        }
        Value::Object(members) => {
            let members = members
                .iter()
                .map(|(key, value)| (key.clone(), without_zero_values(value)))
                .filter(|(_, value)| !value.is_null());
            let members: serde_json::Map<_, _> = members.collect();
            if members.is_empty() { Value::Null } else { Value::Object(members) }
        }
        Value::String(text) if text.is_empty() => Value::Null,
        Value::Bool(false) => Value::Null,
        Value::Number(number) if number.as_f64() == Some(0.0) => Value::Null,
        other => other.clone(),
    }
}

fn collect_differences(path: &str, actual: &Value, golden: &Value, out: &mut Vec<String>) {
    match (actual, golden) {
        (Value::Object(a), Value::Object(b)) => {
            let keys: BTreeMap<&String, ()> = a.keys().chain(b.keys()).map(|key| (key, ())).collect();
            for key in keys.keys() {
                collect_differences(
                    &format!("{path}.{key}"),
                    a.get(*key).unwrap_or(&Value::Null),
                    b.get(*key).unwrap_or(&Value::Null),
                    out,
                );
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (index, (a, b)) in a.iter().zip(b).enumerate() {
                collect_differences(&format!("{path}[{index}]"), a, b, out);
            }
        }
        (a, b) if a == b => {}
        (a, b) => out.push(format!("{path}: {a} instead of {b}")),
    }
}

#[test]
fn every_valid_file_equals_its_golden_json() {
    let Some(dir) = corpus_dir() else { return };
    let (mut count, mut failures) = (0, Vec::new());
    for entry in manifest(&dir) {
        let path = entry["path"].as_str().unwrap();
        if entry["expected"] != "valid" {
            continue;
        }
        count += 1;
        let text = read(&dir, path);
        let files = DirectoryFiles(dir.join(path).parent().unwrap().to_owned());
        let files: Option<&dyn FileAccess> = if entry["filesystem_functions"] == true { Some(&files) } else { None };
        let golden: Value = serde_json::from_str(&read(&dir, entry["golden"].as_str().unwrap())).unwrap();
        let is_hcl1 = entry["dialect"] == "hcl1";
        for dialect in if is_hcl1 { vec![Dialect::Auto, Dialect::Hcl1] } else { vec![Dialect::Auto] } {
            let options = Options { dialect, files, ..Options::default() };
            let mut parsed = match parse(Source { name: path, text: &text }, &options) {
                Ok(parsed) => parsed,
                Err(errors) => {
                    failures.push(format!("{path} ({dialect:?}): {errors}"));
                    continue;
                }
            };
            parsed.job.fill_defaults();
            let actual = serde_json::to_value(&parsed.job).unwrap();
            let mut differences = Vec::new();
            if entry["golden_note"].is_string() {
                collect_differences("", &without_zero_values(&actual), &without_zero_values(&golden), &mut differences);
            } else {
                collect_differences("", &actual, &golden, &mut differences);
            }
            if !differences.is_empty() {
                failures.push(format!("{path} ({dialect:?}):\n    {}", differences.join("\n    ")));
            }
        }
    }
    assert!(failures.is_empty(), "{} of {count} valid files differ:\n{}", failures.len(), failures.join("\n"));
    assert_eq!(count, 193);
}

#[test]
fn every_invalid_file_is_rejected_at_the_same_position_as_in_nomad() {
    let Some(dir) = corpus_dir() else { return };
    let (mut count, mut failures) = (0, Vec::new());
    for entry in manifest(&dir) {
        if entry["expected"] != "invalid" {
            continue;
        }
        count += 1;
        let path = entry["path"].as_str().unwrap();
        let nomad_error = entry["nomad_error"].as_str().unwrap();
        let nomad_position =
            nomad_error.strip_prefix(path).unwrap().trim_start_matches(':').split(['-', ':']).next().unwrap();
        let text = read(&dir, path);
        let files = DirectoryFiles(dir.clone());
        let files: Option<&dyn FileAccess> = if entry["filesystem_functions"] == true { Some(&files) } else { None };
        match parse(Source { name: path, text: &text }, &Options { files, ..Options::default() }) {
            Ok(_) => failures.push(format!("{path}: accepted, but Nomad reports {nomad_error}")),
            Err(errors) => {
                let first = &errors.0[0];
                println!("{errors}\n");
                if nomad_position != format!("{},{}", first.line, first.column) {
                    failures.push(format!("{nomad_error}\n  but here: {errors}"));
                }
            }
        }
    }
    assert!(
        failures.is_empty(),
        "{} of {count} invalid files are rejected at another position:\n{}",
        failures.len(),
        failures.join("\n")
    );
    assert_eq!(count, 19);
}

#[test]
fn formatting_is_idempotent_and_keeps_every_job_and_comment() {
    let Some(dir) = corpus_dir() else { return };
    let mut count = 0;
    for entry in manifest(&dir).iter().filter(|entry| entry["expected"] == "valid") {
        let path = entry["path"].as_str().unwrap();
        let text = read(&dir, path);
        if text.trim_start().starts_with('{') {
            continue;
        }
        let files = DirectoryFiles(dir.join(path).parent().unwrap().to_owned());
        let options = Options { files: Some(&files), ..Options::default() };
        let job = |text: &str| parse(Source { name: path, text }, &options).unwrap().job;
        let format = |text: &str| nomadd_hcl::format(path, text).unwrap_or_else(|error| panic!("{error}"));
        let without_blanks = |text: &str| text.replace([' ', '\t', '\u{feff}'], "");
        let formatted = format(&text);
        assert_eq!(format(&formatted), formatted, "{path}");
        assert_eq!(job(&formatted), job(&text), "{path}");
        assert_eq!(without_blanks(&formatted), without_blanks(&text), "{path}");
        count += 1;
    }
    assert!(count > 180, "{count}");
}
