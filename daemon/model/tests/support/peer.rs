//! Reads the HTTP exchanges that were recorded from real Nomad, which the file name calls the peer. They are stored
//! next to the repository, in `shared/peer/http`.

use std::path::Path;

use serde_json::Value;

/// The request and response JSON of one exchange, with `null` for an empty body.
///
/// Returns `None` if the recordings are missing. With CI=true they are required.
pub fn read_exchange(path: &str) -> Option<(Value, Value)> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/peer/http").join(path);
    let Ok(text) = std::fs::read_to_string(&file) else {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "required when CI=true: {}", file.display());
        println!("skipped: no {}", file.display());
        return None;
    };
    let request: String = text.lines().filter_map(|line| line.strip_prefix("> ")).collect::<Vec<_>>().join("\n");
    let response = text.split_once("\nHTTP/1.1").unwrap().1.split_once("\n\n").unwrap().1;
    let json = |text: &str| if text.trim().is_empty() { Value::Null } else { serde_json::from_str(text).unwrap() };
    Some((json(&request), json(response)))
}
