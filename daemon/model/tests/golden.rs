//! The golden jobs of the corpus (job files with their expected JSON) round-trip through the API types: unchanged, in
//! random letter case, with nulls, and in stored form (MessagePack).

#![expect(clippy::unwrap_used, reason = "a test that cannot read its input has failed")]

use std::path::{Path, PathBuf};

use nomadd_model::spec::Job;
use serde_json::{Map, Value};

/// The corpus next to the repository, or `None` if it is missing. With CI=true it is required.
fn corpus_dir() -> Option<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if directory.join("manifest.json").exists() {
        return Some(directory);
    }
    assert!(
        std::env::var("CI").as_deref() != Ok("true"),
        "the corpus is required when CI=true: {}",
        directory.display()
    );
    println!("skipped: no corpus at {}", directory.display());
    None
}

/// Every golden job by its path, with a flag for those from an older Nomad release.
fn golden_jobs() -> Vec<(String, bool, Value)> {
    let Some(directory) = corpus_dir() else { return Vec::new() };
    let read = |path: PathBuf| -> Value { serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap() };
    let manifest = read(directory.join("manifest.json"));
    let mut jobs = Vec::new();
    for entry in manifest.as_array().unwrap() {
        if let Some(golden) = entry["golden"].as_str() {
            jobs.push((golden.to_owned(), entry.get("golden_note").is_some(), read(directory.join(golden))));
        }
    }
    assert_eq!(jobs.len(), 193);
    jobs
}

/// Treats null, zero, empty and absent as equal.
fn strip_zero_values(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let non_zero: Map<_, _> = fields
                .iter()
                .map(|(k, v)| (k.clone(), strip_zero_values(v)))
                .filter(|(_, v)| !is_zero_value(v))
                .collect();
            Value::Object(non_zero)
        }
        Value::Array(items) => Value::Array(items.iter().map(strip_zero_values).collect()),
        other => other.clone(),
    }
}

fn is_zero_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(b) => !b,
        Value::Number(n) => n.as_f64() == Some(0.0),
        Value::String(s) => s.is_empty(),
        Value::Array(a) => a.is_empty(),
        Value::Object(o) => o.is_empty(),
    }
}

/// Flips the letter case of field names with a deterministic generator, and adds nulls. Keys of free-form maps are
/// unchanged.
fn randomize_case(value: &Value, rng_state: &mut u64) -> Value {
    const FREE_FORM_MAPS: &[&str] = &[
        "Meta",
        "Env",
        "Config",
        "Policy",
        "Volumes",
        "GetterOptions",
        "GetterHeaders",
        "CanaryMeta",
        "TaggedAddresses",
        "Header",
        "EnvoyGatewayBindAddresses",
        "Add",
        "Set",
        "Args",
        "Mesh",
    ];
    match value {
        Value::Object(fields) => {
            let mut out = Map::new();
            for (key, field) in fields {
                let name: String = key
                    .chars()
                    .map(|c| {
                        *rng_state =
                            rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                        if *rng_state >> 40 & 1 == 1 { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() }
                    })
                    .collect();
                let inner = if FREE_FORM_MAPS.contains(&key.as_str()) {
                    field.clone()
                } else {
                    randomize_case(field, rng_state)
                };
                out.insert(name, inner);
            }
            out.insert("a field from the future".into(), Value::Null);
            Value::Object(out)
        }
        Value::Array(items) => Value::Array(items.iter().map(|item| randomize_case(item, rng_state)).collect()),
        other => other.clone(),
    }
}

#[test]
fn golden_jobs_round_trip_unchanged() {
    for (path, is_old_release, golden) in golden_jobs() {
        let job: Job = serde_json::from_value(golden.clone()).unwrap_or_else(|e| panic!("{path}: {e}"));
        let round_tripped = serde_json::to_value(&job).unwrap();
        if is_old_release {
            assert_eq!(strip_zero_values(&round_tripped), strip_zero_values(&golden), "{path}");
        } else {
            assert_eq!(round_tripped, golden, "{path}");
        }
    }
}

#[test]
fn golden_jobs_deserialize_in_any_letter_case_and_with_nulls() {
    let mut rng_state = 7;
    for (path, _, golden) in golden_jobs() {
        let expected: Job = serde_json::from_value(golden.clone()).unwrap();
        let randomized = randomize_case(&golden, &mut rng_state);
        let job: Job = serde_json::from_value(randomized).unwrap_or_else(|e| panic!("{path}: {e}"));
        assert_eq!(job, expected, "{path}");
    }
}

#[test]
fn stored_form_is_at_most_half_the_size_of_json() {
    let (mut stored_bytes, mut json_bytes) = (0, 0);
    for (path, _, golden) in golden_jobs() {
        let job: Job = serde_json::from_value(golden).unwrap();
        let stored = rmp_serde::to_vec(&job).unwrap();
        assert_eq!(rmp_serde::from_slice::<Job>(&stored).unwrap(), job, "{path}");
        stored_bytes += stored.len();
        json_bytes += serde_json::to_vec(&job).unwrap().len();
    }
    assert!(stored_bytes * 2 <= json_bytes, "{stored_bytes} of {json_bytes} bytes");
}
