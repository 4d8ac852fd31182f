//! Building blocks for job diffs: fields, string sets, blocks, and their order. The two sides are the old and the new
//! job.
//!
//! A block is flattened into a map of strings keyed by its API field names, so that no field can be forgotten.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use super::Detail;
use crate::plan::{FieldDiff, ObjectDiff};

/// The type of change to a field or block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiffType {
    None,
    Added,
    Deleted,
    Edited,
}

impl DiffType {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::None => "None",
            Self::Added => "Added",
            Self::Deleted => "Deleted",
            Self::Edited => "Edited",
        }
    }

    /// The type of change, given whether the old and the new block exist.
    pub(super) fn from_presence<T>(old: Option<&T>, new: Option<&T>) -> Self {
        match (old, new) {
            (None, None) => Self::None,
            (None, Some(_)) => Self::Added,
            (Some(_), None) => Self::Deleted,
            (Some(_), Some(_)) => Self::Edited,
        }
    }
}

impl From<DiffType> for String {
    fn from(kind: DiffType) -> Self {
        kind.as_str().to_owned()
    }
}

/// Returns `Edited` if the sides differ, and `None` otherwise.
pub(super) fn edited_if(differs: bool) -> DiffType {
    if differs { DiffType::Edited } else { DiffType::None }
}

/// The fields of a block as strings, by name.
pub(super) type FlatFields = BTreeMap<String, String>;

/// Fields that are string maps, which are shown per key.
const MAP_FIELDS: &[&str] =
    &["Meta", "Env", "CanaryMeta", "TaggedAddresses", "GetterOptions", "GetterHeaders", "Target", "Args"];

/// Flattens the scalar fields of a block. Lists, nested blocks and absent fields are omitted.
pub(super) fn flatten<T: Serialize>(block: Option<&T>, skip: &[&str]) -> FlatFields {
    let mut flat = FlatFields::new();
    let Some(Ok(Value::Object(fields))) = block.map(serde_json::to_value) else { return flat };
    for (name, value) in fields {
        if skip.contains(&name.as_str()) {
            continue;
        }
        match value {
            Value::Object(map) if MAP_FIELDS.contains(&name.as_str()) => {
                for (key, value) in map {
                    if let Some(text) = scalar_text(&value) {
                        flat.insert(format!("{name}[{key}]"), text);
                    }
                }
            }
            value => {
                if let Some(text) = scalar_text(&value) {
                    flat.insert(name, text);
                }
            }
        }
    }
    flat
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Flattens a free-form map recursively: `args[0]`, `labels[0][name]`.
pub(super) fn flatten_deep(map: &serde_json::Map<String, Value>) -> FlatFields {
    fn walk(path: String, value: &Value, flat: &mut FlatFields) {
        match value {
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    walk(format!("{path}[{index}]"), item, flat);
                }
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    walk(format!("{path}[{name}]"), field, flat);
                }
            }
            value => {
                flat.insert(path, scalar_text(value).unwrap_or_else(|| "nil".into()));
            }
        }
    }
    let mut flat = FlatFields::new();
    for (name, value) in map {
        walk(name.clone(), value, &mut flat);
    }
    flat
}

/// The changed fields, sorted by name. `Detail::Context` includes unchanged ones.
pub(super) fn diff_fields(old: &FlatFields, new: &FlatFields, detail: Detail) -> Vec<FieldDiff> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let value_of = |flat: &FlatFields, name| flat.get(name).cloned().unwrap_or_default();
    names
        .into_iter()
        .map(|name| diff_field(name, value_of(old, name), value_of(new, name)))
        .filter(|field| detail == Detail::Context || field.kind != DiffType::None.as_str())
        .collect()
}

fn diff_field(name: &str, old: String, new: String) -> FieldDiff {
    let kind = match (old.as_str(), new.as_str()) {
        (old, new) if old == new => DiffType::None,
        ("", _) => DiffType::Added,
        (_, "") => DiffType::Deleted,
        _ => DiffType::Edited,
    };
    FieldDiff { annotations: Vec::new(), name: name.to_owned(), new, old, kind: kind.into() }
}

/// Diffs a set of strings, with one field per string.
pub(super) fn diff_string_set<T: AsRef<str>>(name: &str, old: &[T], new: &[T], detail: Detail) -> Option<ObjectDiff> {
    let to_set =
        |strings: &[T]| -> BTreeSet<String> { strings.iter().map(|string| string.as_ref().to_owned()).collect() };
    let (old, new) = (to_set(old), to_set(new));
    let mut fields: Vec<FieldDiff> =
        new.difference(&old).map(|string| diff_field(name, String::new(), string.clone())).collect();
    let added = !fields.is_empty();
    let deleted: Vec<FieldDiff> =
        old.difference(&new).map(|string| diff_field(name, string.clone(), String::new())).collect();
    let kind = match (added, !deleted.is_empty()) {
        (false, false) => return None,
        (true, false) => DiffType::Added,
        (false, true) => DiffType::Deleted,
        (true, true) => DiffType::Edited,
    };
    fields.extend(deleted);
    if detail == Detail::Context {
        fields.extend(old.intersection(&new).map(|string| diff_field(name, string.clone(), string.clone())));
    }
    fields.sort_by(field_order);
    Some(ObjectDiff { fields, name: name.to_owned(), objects: Vec::new(), kind: kind.into() })
}

/// Diffs a block of scalar fields. Returns `None` if none changed.
pub(super) fn diff_scalar_block<T: Serialize>(
    name: &str,
    old: Option<&T>,
    new: Option<&T>,
    skip: &[&str],
    detail: Detail,
) -> Option<ObjectDiff> {
    diff_flat(name, &flatten(old, skip), &flatten(new, skip), detail)
}

/// Like `diff_scalar_block`, for fields that are already flattened.
pub(super) fn diff_flat(name: &str, old: &FlatFields, new: &FlatFields, detail: Detail) -> Option<ObjectDiff> {
    let fields = diff_fields(old, new, detail);
    let has_kind = |kind: DiffType| fields.iter().any(|field| field.kind == kind.as_str());
    let kind = match (has_kind(DiffType::Edited), has_kind(DiffType::Added), has_kind(DiffType::Deleted)) {
        (true, ..) | (_, true, true) => DiffType::Edited,
        (_, true, false) => DiffType::Added,
        (_, false, true) => DiffType::Deleted,
        (false, false, false) => return None,
    };
    Some(ObjectDiff { fields, name: name.to_owned(), objects: Vec::new(), kind: kind.into() })
}

/// Diffs a block with nested blocks. Returns `None` if the two sides are equal.
pub(super) fn diff_block<T: Serialize + PartialEq>(
    name: &str,
    old: Option<&T>,
    new: Option<&T>,
    skip: &[&str],
    objects: Vec<ObjectDiff>,
    detail: Detail,
) -> Option<ObjectDiff> {
    if old == new {
        return None;
    }
    let fields = diff_fields(&flatten(old, skip), &flatten(new, skip), detail);
    Some(ObjectDiff { fields, name: name.to_owned(), objects, kind: DiffType::from_presence(old, new).into() })
}

/// Diffs an unordered list of blocks with scalar fields.
pub(super) fn diff_set<T: Serialize + PartialEq>(name: &str, old: &[T], new: &[T], detail: Detail) -> Vec<ObjectDiff> {
    diff_set_with(old, new, |old, new| diff_scalar_block(name, old, new, &[], detail))
}

/// Like `diff_set`. `compare` is called with a single side for each added or removed block.
pub(super) fn diff_set_with<T: Serialize + PartialEq>(
    old: &[T],
    new: &[T],
    compare: impl Fn(Option<&T>, Option<&T>) -> Option<ObjectDiff>,
) -> Vec<ObjectDiff> {
    if old == new {
        return Vec::new();
    }
    // Blocks have no order or hash of their own, so they are indexed by their JSON.
    let key = |block: &T| serde_json::to_string(block).unwrap_or_default();
    let (in_old, in_new) = (index_by(old, key), index_by(new, key));
    let removed =
        old.iter().filter(|block| !in_new.contains_key(&key(block))).filter_map(|block| compare(Some(block), None));
    let added =
        new.iter().filter(|block| !in_old.contains_key(&key(block))).filter_map(|block| compare(None, Some(block)));
    let mut objects: Vec<ObjectDiff> = removed.chain(added).collect();
    objects.sort_by(object_order);
    objects
}

/// Diffs a list of blocks, matching them by `key`.
pub(super) fn diff_keyed_blocks<T, K: Ord>(
    old: &[T],
    new: &[T],
    key: impl Fn(&T) -> K,
    compare: impl Fn(Option<&T>, Option<&T>) -> Option<ObjectDiff>,
) -> Vec<ObjectDiff> {
    let (in_old, in_new) = (index_by(old, &key), index_by(new, &key));
    let existing = old.iter().map(|block| (Some(block), in_new.get(&key(block)).copied()));
    let added = new.iter().filter(|block| !in_old.contains_key(&key(block))).map(|block| (None, Some(block)));
    let mut objects: Vec<ObjectDiff> = existing.chain(added).filter_map(|(old, new)| compare(old, new)).collect();
    objects.sort_by(object_order);
    objects
}

/// Indexes blocks by `key`. Of several with one key, the first is used.
pub(super) fn index_by<T, K: Ord>(blocks: &[T], key: impl Fn(&T) -> K) -> BTreeMap<K, &T> {
    blocks.iter().rev().map(|block| (key(block), block)).collect()
}

fn field_order(a: &FieldDiff, b: &FieldDiff) -> Ordering {
    (&a.name, &a.old, &a.new).cmp(&(&b.name, &b.old, &b.new))
}

/// Sorts by name, then by type (edited, added, deleted), then by size, then by content.
pub(super) fn object_order(a: &ObjectDiff, b: &ObjectDiff) -> Ordering {
    let rank = |object: &ObjectDiff| match object.kind.as_str() {
        "Edited" => 0,
        "Added" => 1,
        "Deleted" => 2,
        _ => 3,
    };
    a.name
        .cmp(&b.name)
        .then_with(|| rank(a).cmp(&rank(b)))
        .then_with(|| a.objects.len().cmp(&b.objects.len()))
        .then_with(|| a.fields.len().cmp(&b.fields.len()))
        .then_with(|| {
            let pairs = a.fields.iter().zip(&b.fields).map(|(a, b)| field_order(a, b));
            pairs.into_iter().find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        })
        .then_with(|| {
            let pairs = a.objects.iter().zip(&b.objects).map(|(a, b)| object_order(a, b));
            pairs.into_iter().find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        })
}
