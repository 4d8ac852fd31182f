//! Every source file has a header, stays within the size limit, and has no unfinished code.

use std::path::{Path, PathBuf};

/// The maximum number of lines in a source file.
const MAX_LINES: usize = 1000;

pub fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Every `.rs` file of the tree.
fn source_files() -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = ["daemon", "ctl", "tests"].map(|top| repo_root().join(top)).to_vec();
    while let Some(directory) = pending.pop() {
        let Ok(entries) = std::fs::read_dir(&directory) else { continue };
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    assert!(found.len() > 50, "the tree was not found");
    found.sort();
    found
}

#[test]
fn every_file_has_a_header_comment() {
    let missing_header: Vec<_> =
        source_files().into_iter().filter(|path| !std::fs::read_to_string(path).unwrap().starts_with("//!")).collect();
    assert!(missing_header.is_empty(), "these files do not begin with //!: {missing_header:#?}");
}

#[test]
fn no_file_exceeds_the_line_limit() {
    let oversized: Vec<_> = source_files()
        .into_iter()
        .map(|path| (std::fs::read_to_string(&path).unwrap().lines().count(), path))
        .filter(|(lines, _)| *lines > MAX_LINES)
        .collect();
    assert!(oversized.is_empty(), "these files have more than {MAX_LINES} lines: {oversized:#?}");
}

#[test]
fn no_module_is_named_mod_rs() {
    let mod_files: Vec<_> = source_files().into_iter().filter(|path| path.ends_with("mod.rs")).collect();
    assert!(mod_files.is_empty(), "use foo.rs next to foo/ instead of foo/mod.rs: {mod_files:#?}");
}

#[test]
fn no_file_has_unfinished_code_markers() {
    let markers = [concat!("to", "do!("), concat!("unimpl", "emented!("), concat!("FIX", "ME"), concat!("X", "XX")];
    let mut found = Vec::new();
    for path in source_files() {
        let text = std::fs::read_to_string(&path).unwrap();
        for (index, line) in text.lines().enumerate() {
            if markers.iter().any(|marker| line.contains(marker)) {
                found.push(format!("{}:{}: {}", path.display(), index + 1, line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}
