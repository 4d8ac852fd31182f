//! Globs in which `*` is the only wildcard.

/// Whether a pattern in which `*` stands for any text matches a name.
pub fn glob(pattern: &str, name: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut name) = name.strip_prefix(prefix) else { return false };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let suffix = parts.pop().unwrap_or_default();
    for part in parts {
        let Some(position) = name.find(part) else { return false };
        name = &name[position + part.len()..];
    }
    name.ends_with(suffix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_matches_any_string() {
        for (pattern, name, expected) in [
            ("gpu", "gpu", true),
            ("gpu", "gpu1", false),
            ("*", "", true),
            ("gpu*", "gpu-a", true),
            ("*-eu-*", "prod-eu-1", true),
            ("*-eu-*", "prod-us-1", false),
            ("a*b*c", "aXbYc", true),
            ("a*a", "a", false),
            ("a*b", "aXc", false),
        ] {
            assert_eq!(glob(pattern, name), expected, "{pattern} {name}");
        }
    }
}
