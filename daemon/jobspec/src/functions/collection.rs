//! Functions on lists, sets and maps. `charge_budget` counts their cost, in bytes, against the limit on evaluating one
//! job file.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Arguments, Function, FunctionError, FunctionResult, list_of_texts};
use crate::evaluate::get_element;
use crate::number::Number;
use crate::source::Span;
use crate::types::unify_types;
use crate::value::{ListKind, MapKind, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function { name: "chunklist", parameters: &["list", "size"], run: chunklist },
    Function { name: "coalesce", parameters: &["vals..."], run: coalesce },
    Function { name: "coalescelist", parameters: &["vals..."], run: coalescelist },
    Function { name: "compact", parameters: &["list"], run: compact },
    Function { name: "concat", parameters: &["seqs..."], run: concat },
    Function { name: "contains", parameters: &["list", "value"], run: contains },
    Function { name: "distinct", parameters: &["list"], run: distinct },
    Function { name: "element", parameters: &["list", "index"], run: element },
    Function { name: "flatten", parameters: &["list"], run: flatten },
    Function { name: "index", parameters: &["collection", "key"], run: index },
    Function { name: "keys", parameters: &["inputMap"], run: keys },
    Function { name: "length", parameters: &["collection"], run: length },
    Function { name: "lookup", parameters: &["inputMap", "key", "default?"], run: lookup },
    Function { name: "merge", parameters: &["maps..."], run: merge },
    Function { name: "range", parameters: &["params..."], run: range },
    Function { name: "setintersection", parameters: &["first_set", "other_sets..."], run: setintersection },
    Function { name: "setproduct", parameters: &["sets..."], run: setproduct },
    Function { name: "setunion", parameters: &["first_set", "other_sets..."], run: setunion },
    Function { name: "slice", parameters: &["list", "start_index", "end_index"], run: slice },
    Function { name: "sort", parameters: &["list"], run: sort },
    Function { name: "values", parameters: &["mapping"], run: values },
    Function { name: "zipmap", parameters: &["keys", "values"], run: zipmap },
];

fn chunklist(a: &Arguments<'_>) -> FunctionResult {
    let (list, size) = (a.list(0)?, a.integer(1)?);
    let size =
        usize::try_from(size).map_err(|_| FunctionError::Argument(1, "the size must not be negative".to_owned()))?;
    let size = if size == 0 { list.items.len().max(1) } else { size };
    let chunks = list.items.chunks(size).map(|chunk| Value::list(list.kind, chunk.to_vec()));
    Ok(Value::tuple(chunks.collect()))
}

fn coalesce(a: &Arguments<'_>) -> FunctionResult {
    let mut values = a.values.to_vec();
    unify_types(&mut values);
    values.into_iter().find(|value| !value.is_null()).ok_or_else(|| "no non-null arguments".into())
}

fn coalescelist(a: &Arguments<'_>) -> FunctionResult {
    for index in 0..a.len() {
        if !a.value(index).is_null() && !a.list(index)?.items.is_empty() {
            return Ok(a.value(index).clone());
        }
    }
    Err("all lists are null or empty".into())
}

fn compact(a: &Arguments<'_>) -> FunctionResult {
    let strings = a
        .list(0)?
        .items
        .iter()
        .filter(|item| !item.is_null())
        .map(|item| item.to_text().ok_or_else(|| a.type_error(0, "a list of strings")));
    let strings = strings.collect::<Result<Vec<_>, _>>()?;
    Ok(list_of_texts(strings.into_iter().filter(|text| !text.is_empty())))
}

fn concat(a: &Arguments<'_>) -> FunctionResult {
    let mut items = Vec::new();
    let mut kind = ListKind::List;
    for index in 0..a.len() {
        let list = a.list(index)?;
        if list.kind != ListKind::List {
            kind = ListKind::Tuple;
        }
        items.extend(list.items.iter().cloned());
    }
    Ok(Value::list(kind, items))
}

fn contains(a: &Arguments<'_>) -> FunctionResult {
    let needle = a.value(1);
    Ok(Value::Bool(a.list(0)?.items.iter().any(|item| item.equals(needle))))
}

/// Keeps the first occurrence of each value. The search uses a sorted copy, so that long lists stay cheap.
fn distinct(a: &Arguments<'_>) -> FunctionResult {
    let list = a.list(0)?;
    let mut order: Vec<usize> = (0..list.items.len()).collect();
    order.sort_by(|x, y| list.items[*x].total_cmp(&list.items[*y]).then(x.cmp(y)));
    order.dedup_by(|later, first| list.items[*later].equals(&list.items[*first]));
    order.sort_unstable();
    Ok(Value::list(ListKind::List, order.into_iter().map(|index| list.items[index].clone()).collect()))
}

fn element(a: &Arguments<'_>) -> FunctionResult {
    let (list, index) = (a.list(0)?, a.integer(1)?);
    if list.items.is_empty() {
        return Err("the list is empty".into());
    }
    let index = usize::try_from(index).map_err(|_| FunctionError::Argument(1, "the index is negative".to_owned()))?;
    Ok(list.items[index % list.items.len()].clone())
}

fn flatten(a: &Arguments<'_>) -> FunctionResult {
    fn flatten_into(items: &[Value], out: &mut Vec<Value>) {
        for item in items {
            match item.as_list() {
                Some(list) => flatten_into(&list.items, out),
                None => out.push(item.clone()),
            }
        }
    }
    let mut out = Vec::new();
    flatten_into(&a.list(0)?.items, &mut out);
    Ok(Value::tuple(out))
}

/// Element access, not a search.
fn index(a: &Arguments<'_>) -> FunctionResult {
    get_element(a.value(0), a.value(1), Span::default())
        .map_err(|diagnostic| FunctionError::Call(diagnostic.detail.trim_end_matches('.').to_owned()))
}

/// Returns the list kind for the keys or values of a map.
fn list_kind_for(map: MapKind) -> ListKind {
    match map {
        MapKind::Object => ListKind::Tuple,
        MapKind::Map => ListKind::List,
    }
}

fn keys(a: &Arguments<'_>) -> FunctionResult {
    let map = a.map(0)?;
    Ok(Value::list(list_kind_for(map.kind), map.items.keys().map(Value::text).collect()))
}

fn values(a: &Arguments<'_>) -> FunctionResult {
    let map = a.map(0)?;
    Ok(Value::list(list_kind_for(map.kind), map.items.values().cloned().collect()))
}

fn length(a: &Arguments<'_>) -> FunctionResult {
    let count = match a.value(0) {
        Value::List(list) => list.items.len(),
        Value::Map(map) if map.kind == MapKind::Map => map.items.len(),
        Value::Map(_) => {
            return Err(FunctionError::Argument(
                0,
                "a list, set or map is required; convert(…, map(any)) makes a map of an object".to_owned(),
            ));
        }
        _ => return Err(FunctionError::Argument(0, "a list, set or map is required".to_owned())),
    };
    Ok(Value::Number(Number::from(count)))
}

fn lookup(a: &Arguments<'_>) -> FunctionResult {
    let (map, key) = (a.map(0)?, a.text(1)?);
    match map.items.get(&key) {
        Some(value) => Ok(value.clone()),
        None if a.len() > 2 => Ok(a.value(2).clone()),
        None => Err(FunctionError::Call(format!("lookup failed to find {key:?}"))),
    }
}

fn merge(a: &Arguments<'_>) -> FunctionResult {
    let mut merged = BTreeMap::new();
    let mut kind = MapKind::Map;
    for index in 0..a.len() {
        if a.value(index).is_null() {
            continue;
        }
        let map = a.map(index)?;
        if map.kind == MapKind::Object {
            kind = MapKind::Object;
        }
        merged.extend(map.items.iter().map(|(key, value)| (Arc::clone(key), value.clone())));
    }
    Ok(Value::map(kind, merged))
}

/// Nomad's limit on the result of `range`.
const MAX_RANGE_ITEMS: usize = 1_024;

fn range(a: &Arguments<'_>) -> FunctionResult {
    let one = || Number::from(1_i64);
    let default_step = |start: &Number, end: &Number| if end < start { one().negate() } else { one() };
    let (start, end, step) = match a.len() {
        1 => {
            let end = a.number(0)?;
            (Number::zero(), end.clone(), default_step(&Number::zero(), &end))
        }
        2 => {
            let (start, end) = (a.number(0)?, a.number(1)?);
            let step = default_step(&start, &end);
            (start, end, step)
        }
        3 => (a.number(0)?, a.number(1)?, a.number(2)?),
        _ => return Err("must have one, two, or three arguments".into()),
    };
    if step.is_zero() {
        return Err(FunctionError::Argument(2, "step must not be zero".to_owned()));
    }
    let descending = step.is_negative();
    if (descending && end > start) || (!descending && end < start) {
        let (sign, order) = if descending { ("negative", "less") } else { ("positive", "greater") };
        return Err(FunctionError::Call(format!("with a {sign} step the end must be {order} than the start")));
    }
    let mut items = Vec::new();
    let mut current = start;
    while if descending { current > end } else { current < end } {
        if items.len() >= MAX_RANGE_ITEMS {
            return Err(FunctionError::Call(format!("a range may have {MAX_RANGE_ITEMS} values")));
        }
        let next = current.add(&step).ok_or("the numbers are too large")?;
        a.charge_budget(next.cost())?;
        items.push(Value::Number(current));
        current = next;
    }
    Ok(Value::list(ListKind::List, items))
}

fn set_argument(a: &Arguments<'_>, index: usize) -> Result<Value, FunctionError> {
    Ok(Value::list(ListKind::Set, a.list(index)?.items.clone()))
}

fn setunion(a: &Arguments<'_>) -> FunctionResult {
    let mut items = Vec::new();
    for index in 0..a.len() {
        items.extend(a.list(index)?.items.iter().cloned());
    }
    unify_types(&mut items);
    Ok(Value::list(ListKind::Set, items))
}

fn setintersection(a: &Arguments<'_>) -> FunctionResult {
    let mut common = a.list(0)?.items.clone();
    for index in 1..a.len() {
        let other = set_argument(a, index)?;
        let sorted = other.as_list().map(|list| &*list.items).unwrap_or_default();
        common.retain(|item| sorted.binary_search_by(|probe| probe.total_cmp(item)).is_ok());
    }
    Ok(Value::list(ListKind::Set, common))
}

fn setproduct(a: &Arguments<'_>) -> FunctionResult {
    if a.len() < 2 {
        return Err("at least two arguments are required".into());
    }
    let mut total = 1_u64;
    let mut has_set = false;
    for index in 0..a.len() {
        let list = a.list(index)?;
        total = total.saturating_mul(list.items.len() as u64);
        has_set |= list.kind == ListKind::Set;
    }
    a.charge_budget(total.saturating_mul(32 + 32 * a.len() as u64))?;
    let mut combinations: Vec<Vec<Value>> = vec![Vec::new()];
    for index in 0..a.len() {
        let list = a.list(index)?;
        combinations = combinations
            .iter()
            .flat_map(|combination| list.items.iter().map(|item| combination.iter().chain([item]).cloned().collect()))
            .collect();
    }
    let kind = if has_set { ListKind::Set } else { ListKind::List };
    Ok(Value::list(kind, combinations.into_iter().map(Value::tuple).collect()))
}

fn slice(a: &Arguments<'_>) -> FunctionResult {
    let (list, start, end) = (a.list(0)?, a.integer(1)?, a.integer(2)?);
    if list.kind == ListKind::Set {
        return Err(FunctionError::Argument(
            0,
            "the elements of a set have no order; sort it or convert it to a list first".to_owned(),
        ));
    }
    let length = list.items.len();
    let start = usize::try_from(start)
        .map_err(|_| FunctionError::Argument(1, "start index must not be less than zero".to_owned()))?;
    let end = usize::try_from(end)
        .map_err(|_| FunctionError::Argument(2, "end index must not be less than zero".to_owned()))?;
    if end > length {
        return Err(FunctionError::Argument(2, "end index must not be greater than the length of the list".to_owned()));
    }
    if start > end {
        return Err(FunctionError::Argument(1, "start index must not be greater than end index".to_owned()));
    }
    Ok(Value::list(list.kind, list.items[start..end].to_vec()))
}

fn sort(a: &Arguments<'_>) -> FunctionResult {
    let mut strings = a.text_list(0)?;
    strings.sort();
    Ok(list_of_texts(strings))
}

fn zipmap(a: &Arguments<'_>) -> FunctionResult {
    let (keys, values) = (a.text_list(0)?, a.list(1)?);
    if keys.len() != values.items.len() {
        return Err(FunctionError::Call(format!(
            "the number of keys ({}) differs from the number of values ({})",
            keys.len(),
            values.items.len()
        )));
    }
    let kind = if values.kind == ListKind::List { MapKind::Map } else { MapKind::Object };
    Ok(Value::map(kind, keys.into_iter().zip(values.items.iter().cloned()).collect()))
}
