//! consul-template's functions on lists and maps.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::{Call, Function, fixed_arity, insert_unless_cyclic};
use crate::error::{CallError, CallResult, fail};
use crate::value::{Map, MapKind, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("contains", 2, |c| Ok(contains(c.value(1), c.value(0)).into())),
    fixed_arity("in", 2, |c| Ok(contains(c.value(0), c.value(1)).into())),
    fixed_arity("containsAll", 2, |c| Ok((count_contained(c)? == c.list(0)?.len()).into())),
    fixed_arity("containsNotAll", 2, |c| Ok((count_contained(c)? < c.list(0)?.len()).into())),
    fixed_arity("containsAny", 2, |c| Ok((count_contained(c)? > 0).into())),
    fixed_arity("containsNone", 2, |c| Ok((count_contained(c)? == 0).into())),
    fixed_arity("byTag", 1, |c| {
        group_by(c.list(0)?, MapKind::Lists, |service| match field(service, "Tags")? {
            Value::List(tags) => Ok(tags.iter().map(Value::to_string).collect()),
            _ => Ok(Vec::new()),
        })
    }),
    fixed_arity("byPort", 1, |c| {
        group_by(c.list(0)?, MapKind::ListsByNumber, |s| Ok(vec![field(s, "Port")?.to_string()]))
    }),
    fixed_arity("byMeta", 2, |c| {
        group_by(c.list(1)?, MapKind::Lists, |service| Ok(vec![meta_key(c.str(0)?, service)?]))
    }),
    fixed_arity("byKey", 1, by_key),
    fixed_arity("explode", 1, |c| {
        let pairs = c.list(0)?.iter().map(|pair| Ok((field(pair, "Key")?, field(pair, "Value")?)));
        explode(pairs.collect::<CallResult<_>>()?)
    }),
    fixed_arity("explodeMap", 1, |c| explode(c.map(0)?.pairs())),
    fixed_arity("mergeMap", 2, |c| merge_all(c, MergeConflict::Keep)),
    fixed_arity("mergeMapWithOverride", 2, |c| merge_all(c, MergeConflict::Overwrite)),
    fixed_arity("scratch", 0, |_| Ok(Value::Scratch)),
];

/// How a merge resolves a key that is in both maps.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum MergeConflict {
    Keep,
    Overwrite,
}

/// Merges all other arguments into the first, and returns that.
pub(super) fn merge_all(call: &Call<'_>, conflict: MergeConflict) -> CallResult {
    for index in 1..call.arguments.len() {
        merge(call.map(0)?, call.map(index)?, conflict)?;
    }
    Ok(call.value(0).clone())
}

fn merge(target: &Rc<Map>, source: &Map, conflict: MergeConflict) -> CallResult<()> {
    let entries = source.entries().clone();
    entries.into_iter().try_for_each(|(key, value)| match (target.get(&key), &value) {
        (Some(Value::Map(inner)), Value::Map(source)) => merge(&inner, source, conflict),
        (Some(existing), _) if existing.is_truthy() && conflict == MergeConflict::Keep => Ok(()),
        _ => insert_unless_cyclic(target, &key, &value),
    })
}

fn contains(haystack: &Value, needle: &Value) -> bool {
    match (haystack, needle.as_str()) {
        (Value::List(items), Some(text)) => items.iter().any(|item| item.as_str() == Some(text)),
        (Value::List(items), None) => items.contains(needle),
        (other, text) => other.as_str().zip(text).is_some_and(|(haystack, needle)| haystack.contains(needle)),
    }
}

/// Counts the needles in the first argument that occur in the second.
fn count_contained(call: &Call<'_>) -> CallResult<usize> {
    Ok(call.list(0)?.iter().filter(|needle| contains(call.value(1), needle)).count())
}

fn field(value: &Value, name: &str) -> CallResult {
    let found = if let Value::Map(map) = value { map.get(name) } else { value.field(name) };
    found.ok_or_else(|| CallError(format!("an item of type {} has no {name}", value.type_name())))
}

fn group_by(items: &[Value], kind: MapKind, keys: impl Fn(&Value) -> CallResult<Vec<String>>) -> CallResult {
    let mut groups: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for item in items {
        for key in keys(item)? {
            groups.entry(key).or_default().push(item);
        }
    }
    Ok(Value::map(kind, groups.into_iter().map(|(key, items)| (key, Value::list(items)))))
}

fn meta_key(names: &str, service: &Value) -> CallResult<String> {
    let meta = field(service, "ServiceMeta")?;
    let parts = names.split(',').map(|name| {
        let (key, is_number) = name.strip_suffix("|int").map_or((name, false), |key| (key, true));
        match field(&meta, key).ok().filter(Value::is_truthy).map(|value| value.to_string()) {
            None if is_number => Ok("00000".to_owned()),
            None => Ok(format!("_no_{key}_")),
            Some(text) if is_number => match text.parse::<i64>() {
                Ok(number) => Ok(format!("{number:05}")),
                Err(_) => fail!("cannot parse {text:?} as a number"),
            },
            Some(text) => Ok(text),
        }
    });
    Ok(parts.collect::<CallResult<Vec<_>>>()?.join("_"))
}

fn by_key(call: &Call<'_>) -> CallResult {
    let mut groups: BTreeMap<String, BTreeMap<String, Value>> = BTreeMap::new();
    for pair in call.list(0)? {
        if let Some((first_segment, key)) = field(pair, "Key")?.to_string().split_once('/') {
            let inner = Value::record("KeyPair", vec![("Key", key.into()), ("Value", field(pair, "Value")?)]);
            groups.entry(first_segment.to_owned()).or_default().insert(key.to_owned(), inner);
        }
    }
    Ok(Value::map(
        MapKind::Any,
        groups.into_iter().map(|(first_segment, pairs)| (first_segment, Value::map(MapKind::Any, pairs))),
    ))
}

/// Turns keys with slashes into nested maps.
fn explode(pairs: Vec<(Value, Value)>) -> CallResult {
    let root = Value::empty_map(MapKind::Any);
    for (path, value) in pairs {
        let path = path.to_string();
        let mut parent = root.clone();
        let mut segments = path.split('/').peekable();
        while let Some(segment) = segments.next() {
            let Value::Map(map) = parent else { fail!("{path:?} is below a key that has a value") };
            parent = match segments.peek() {
                Some(_) => map.get(segment).unwrap_or_else(|| Value::empty_map(MapKind::Any)),
                None => value.deep_copy(),
            };
            if !segment.is_empty() {
                map.insert(segment, parent.clone());
            }
        }
    }
    Ok(root)
}
