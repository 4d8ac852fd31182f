//! The list and dictionary functions of sprig, a Go template library. A `must` variant differs from the base function
//! only in how Go reports its error.

use crate::error::{CallResult, fail};
use crate::functions::collections::{MergeConflict, merge_all};
use crate::functions::{Call, Function, arity_range, builtin, fixed_arity, insert_unless_cyclic, variadic};
use crate::value::{MapKind, Value};

macro_rules! with_must_variants {
    ($($function:expr,)* ; $($name:literal $must_name:literal $min:literal $max:expr => $run:expr,)*) => {
        &[$($function,)* $(arity_range($name, $min, $max, $run), arity_range($must_name, $min, $max, $run),)*]
    };
}

pub(super) static FUNCTIONS: &[Function] = with_must_variants![
    variadic("sprig_list", 0, |c| Ok(Value::list(c.arguments))),
    variadic("sprig_tuple", 0, |c| Ok(Value::list(c.arguments))),
    variadic("sprig_concat", 0, concat),
    variadic("sprig_dict", 0, dict),
    fixed_arity("sprig_get", 2, |c| Ok(c.map(0)?.get(c.str(1)?).unwrap_or("".into()))),
    fixed_arity("sprig_set", 3, |c| insert_unless_cyclic(c.map(0)?, c.str(1)?, c.value(2)).map(|()| c.value(0).clone())),
    fixed_arity("sprig_unset", 2, unset),
    fixed_arity("sprig_hasKey", 2, |c| Ok(c.map(0)?.get(c.str(1)?).is_some().into())),
    variadic("sprig_pluck", 1, pluck),
    variadic("sprig_keys", 0, keys),
    fixed_arity("sprig_values", 1, |c| Ok(Value::list(c.map(0)?.entries().values()))),
    variadic("sprig_pick", 1, |c| filter_keys(c, |is_listed| is_listed)),
    variadic("sprig_omit", 1, |c| filter_keys(c, |is_listed| !is_listed)),
    variadic("sprig_dig", 3, dig),
    ;
    "sprig_append" "sprig_mustAppend" 2 2 => append,
    "sprig_push" "sprig_mustPush" 2 2 => append,
    "sprig_prepend" "sprig_mustPrepend" 2 2 => |c| Ok(Value::list(c.arguments_from(1).iter().chain(c.list(0)?))),
    "sprig_first" "sprig_mustFirst" 1 1 => |c| Ok(c.list(0)?.first().map_or(Value::Nil, Into::into)),
    "sprig_last" "sprig_mustLast" 1 1 => |c| Ok(c.list(0)?.last().map_or(Value::Nil, Into::into)),
    "sprig_rest" "sprig_mustRest" 1 1 => |c| Ok(Value::list(c.list(0)?.iter().skip(1))),
    "sprig_initial" "sprig_mustInitial" 1 1 => |c| Ok(Value::list(c.list(0)?.iter().rev().skip(1).rev())),
    "sprig_reverse" "sprig_mustReverse" 1 1 => |c| Ok(Value::list(c.list(0)?.iter().rev())),
    "sprig_uniq" "sprig_mustUniq" 1 1 => unique,
    "sprig_without" "sprig_mustWithout" 1 usize::MAX => without,
    "sprig_has" "sprig_mustHas" 2 2 => |c| Ok(c.list(1)?.contains(c.value(0)).into()),
    "sprig_slice" "sprig_mustSlice" 1 3 => builtin::slice,
    "sprig_chunk" "sprig_mustChunk" 2 2 => chunk,
    "sprig_compact" "sprig_mustCompact" 1 1 => |c| Ok(Value::list(c.list(0)?.iter().filter(|item| item.is_truthy()))),
    "sprig_merge" "sprig_mustMerge" 1 usize::MAX => |c| merge_all(c, MergeConflict::Keep),
    "sprig_mergeOverwrite" "sprig_mustMergeOverwrite" 1 usize::MAX => |c| merge_all(c, MergeConflict::Overwrite),
    "sprig_deepCopy" "sprig_mustDeepCopy" 1 1 => |c| Ok(c.value(0).deep_copy()),
];

fn concat(call: &Call<'_>) -> CallResult {
    let lists: CallResult<Vec<_>> = (0..call.arguments.len()).map(|index| call.list(index)).collect();
    Ok(Value::list(lists?.concat()))
}

fn append(call: &Call<'_>) -> CallResult {
    Ok(Value::list(call.list(0)?.iter().chain(call.arguments_from(1))))
}

fn without(call: &Call<'_>) -> CallResult {
    Ok(Value::list(call.list(0)?.iter().filter(|item| !call.arguments_from(1).contains(item))))
}

fn unique(call: &Call<'_>) -> CallResult {
    let mut seen = std::collections::HashSet::new();
    Ok(Value::list(call.list(0)?.iter().filter(|item| seen.insert(format!("{item:?}")))))
}

fn chunk(call: &Call<'_>) -> CallResult {
    match call.argument_as_count(0)? {
        0 => fail!("the size of a chunk must be at least 1"),
        size => Ok(Value::list(call.list(1)?.chunks(size).map(Value::list))),
    }
}

fn dict(call: &Call<'_>) -> CallResult {
    let pairs = call.arguments.chunks(2).map(|pair| (pair[0].to_string(), pair.get(1).map_or("".into(), Value::clone)));
    Ok(Value::map(MapKind::Any, pairs))
}

fn unset(call: &Call<'_>) -> CallResult {
    call.map(0)?.entries.borrow_mut().remove(call.str(1)?);
    Ok(call.value(0).clone())
}

fn pluck(call: &Call<'_>) -> CallResult {
    let found: CallResult<Vec<_>> =
        (1..call.arguments.len()).map(|index| Ok(call.map(index)?.get(call.str(0)?))).collect();
    Ok(Value::list(found?.into_iter().flatten()))
}

fn keys(call: &Call<'_>) -> CallResult {
    let pairs: CallResult<Vec<_>> = (0..call.arguments.len()).map(|index| Ok(call.map(index)?.pairs())).collect();
    Ok(Value::list(pairs?.into_iter().flatten().map(|(key, _)| key)))
}

fn filter_keys(call: &Call<'_>, keep: fn(bool) -> bool) -> CallResult {
    let entries = call.map(0)?.entries();
    Ok(Value::map(
        MapKind::Any,
        entries.iter().filter(|(key, _)| keep(call.arguments_from(1).contains(&Value::from(*key)))),
    ))
}

/// `dig KEY... DEFAULT MAP`.
fn dig(call: &Call<'_>) -> CallResult {
    let [keys @ .., default, root] = call.arguments else { fail!("want keys, a default and a map") };
    let step = |value: Value, key: &Value| if let Value::Map(map) = value { map.get(key.as_str()?) } else { None };
    Ok(keys.iter().try_fold(root.clone(), step).unwrap_or_else(|| default.clone()))
}
