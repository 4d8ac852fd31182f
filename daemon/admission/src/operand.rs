//! Validates regular expressions and version requirements, parsing them as the scheduler does.

use nomadd_scheduler::constraint::version::Requirements;

/// The maximum compiled size of a regular expression, in bytes, which bounds server memory.
const MAX_COMPILED_PATTERN_BYTES: usize = 1 << 20;

/// Checks the syntax and size of a regular expression. A `${...}` reference to a node attribute is not checked.
pub(crate) fn check_regexp(text: &str) -> Result<(), String> {
    if is_reference(text) {
        return Ok(());
    }
    match regex::RegexBuilder::new(text).size_limit(MAX_COMPILED_PATTERN_BYTES).build() {
        Ok(_) => Ok(()),
        // The last line states the cause; the earlier ones point at the position.
        Err(error) => {
            Err(error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
        }
    }
}

/// Checks a list of version requirements, such as `>= 1.2, < 3`.
pub(crate) fn check_version(text: &str) -> Result<(), String> {
    check_requirements(text, false)
}

/// Checks a list of SemVer 2.0 requirements.
pub(crate) fn check_semver(text: &str) -> Result<(), String> {
    check_requirements(text, true)
}

fn check_requirements(text: &str, strict_semver: bool) -> Result<(), String> {
    if is_reference(text) {
        return Ok(());
    }
    Requirements::parse(text, strict_semver).map(drop).map_err(|error| error.to_string())
}

fn is_reference(text: &str) -> bool {
    text.starts_with("${")
}
