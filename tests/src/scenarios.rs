//! Reads third-party scenario files in place, from `../shared/scenarios` next to this repository.

use std::path::Path;

/// The text of a file below `scenarios`. If that directory is absent, the test is reported as skipped.
///
/// # Panics
/// If it is absent under `CI=true`.
pub fn read_scenario(path: &str) -> Option<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/scenarios").join(path);
    let text = std::fs::read_to_string(&file).ok();
    assert!(
        text.is_some() || std::env::var("CI").as_deref() != Ok("true"),
        "{} is required with CI=true",
        file.display()
    );
    if text.is_none() {
        println!("SKIPPED: there is no {}", file.display());
    }
    text
}
