//! Suggests the intended name for a misspelt one.

/// Longer words are not compared, because the edit distance takes quadratic time.
const MAX_WORD_BYTES: usize = 64;
const MAX_EDITS: usize = 2;

/// Returns the candidate with the fewest edits from `word`, ignoring case.
///
/// A candidate must be at most two edits away and share at least one character with `word`. Ties go to the
/// candidate that sorts first.
pub fn closest_match<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > MAX_WORD_BYTES {
        return None;
    }
    let word = word.to_lowercase();
    let length = word.chars().count();
    candidates
        .into_iter()
        .filter(|name| name.chars().count().abs_diff(length) <= MAX_EDITS)
        .map(|name| (strsim::osa_distance(&word, &name.to_lowercase()), name))
        .filter(|(edits, name)| *edits <= MAX_EDITS && *edits < name.chars().count().min(length).max(1))
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_candidate_with_the_fewest_edits_wins() {
        let keys = ["enabled_task_drivers", "disabled_task_drivers", "JobID", "id"];
        assert_eq!(closest_match("disabled_task_driver", keys), Some("disabled_task_drivers"));
        assert_eq!(closest_match("jobdi", keys), Some("JobID"));
        assert_eq!(closest_match("xy", keys), None);
        assert_eq!(closest_match("drivers", keys), None);
    }
}
