//! consul-template's string functions.

use std::cell::RefCell;

use regex::{Regex, RegexBuilder};

use super::{Call, Function, fixed_arity, printf, variadic};
use crate::error::{CallError, CallResult};
use crate::value::{MapKind, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("split", 2, |c| {
        Ok(Value::list(split(c.str(1)?.trim(), c.str(0)?).into_iter().filter(|_| !is_blank(c, 1))))
    }),
    fixed_arity("splitToMap", 3, |c| {
        let (pairs, separator) = (split(c.str(2)?.trim(), c.str(0)?), c.str(1)?);
        Ok(Value::map(MapKind::Strings, pairs.into_iter().filter_map(|pair| pair.split_once(separator))))
    }),
    fixed_arity("join", 2, |c| Ok(c.list(1)?.iter().map(Value::to_string).collect::<Vec<_>>().join(c.str(0)?).into())),
    fixed_arity("trim", 2, trim),
    fixed_arity("trimPrefix", 2, trim_prefix),
    fixed_arity("trimSuffix", 2, trim_suffix),
    fixed_arity("trimSpace", 1, |c| Ok(c.str(0)?.trim().into())),
    fixed_arity("toLower", 1, |c| Ok(c.str(0)?.to_lowercase().into())),
    fixed_arity("toUpper", 1, |c| Ok(c.str(0)?.to_uppercase().into())),
    fixed_arity("toTitle", 1, title),
    fixed_arity("indent", 2, |c| {
        let padding = " ".repeat(c.argument_as_count(0)?);
        let lines = c.str(1)?.split_inclusive('\n');
        Ok(lines.flat_map(|line| [if line == "\n" { "" } else { &padding }, line]).collect::<String>().into())
    }),
    fixed_arity("replaceAll", 3, replace),
    fixed_arity("regexReplaceAll", 3, |c| Ok((*compile_regex(c.str(0)?)?.replace_all(c.str(2)?, c.str(1)?)).into())),
    fixed_arity("regexMatch", 2, regex_match),
    variadic("spew_sdump", 0, |c| {
        Ok(c.arguments.iter().map(|v| format!("({}) {v}\n", v.type_name())).collect::<String>().into())
    }),
    variadic("spew_sprintf", 1, |c| printf::format(c.str(0)?, c.arguments_from(1))),
];

fn is_blank(call: &Call<'_>, index: usize) -> bool {
    call.str(index).is_ok_and(|text| text.trim_start().is_empty())
}

/// Go's `strings.Split`, in which an empty separator splits into characters.
pub(super) fn split<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    text.split(separator).filter(|part| !separator.is_empty() || !part.is_empty()).collect()
}

pub(super) fn trim(call: &Call<'_>) -> CallResult {
    let cutset = call.str(0)?;
    Ok(call.str(1)?.trim_matches(|c| cutset.contains(c)).into())
}

pub(super) fn trim_prefix(call: &Call<'_>) -> CallResult {
    Ok(call.str(1)?.strip_prefix(call.str(0)?).unwrap_or(call.str(1)?).into())
}

pub(super) fn trim_suffix(call: &Call<'_>) -> CallResult {
    Ok(call.str(1)?.strip_suffix(call.str(0)?).unwrap_or(call.str(1)?).into())
}

pub(super) fn replace(call: &Call<'_>) -> CallResult {
    Ok(call.str(2)?.replace(call.str(0)?, call.str(1)?).into())
}

pub(super) fn title(call: &Call<'_>) -> CallResult {
    let is_separator = |c: char| if c.is_ascii() { !c.is_ascii_alphanumeric() && c != '_' } else { c.is_whitespace() };
    let words = call.str(0)?.split_inclusive(is_separator);
    Ok(words.map(|word| map_first_char(word, str::to_uppercase)).collect::<String>().into())
}

/// Converts the first character of a word.
pub(super) fn map_first_char(word: &str, convert: fn(&str) -> String) -> String {
    let (first, rest) = word.split_at(word.chars().next().map_or(0, char::len_utf8));
    convert(first) + rest
}

pub(super) fn regex_match(call: &Call<'_>) -> CallResult {
    Ok(compile_regex(call.str(0)?)?.is_match(call.str(1)?).into())
}

/// Compiles a pattern. The most recent ones are cached, because templates match inside loops.
pub(super) fn compile_regex(pattern: &str) -> CallResult<Regex> {
    thread_local!(static RECENT: RefCell<Vec<Regex>> = const { RefCell::new(Vec::new()) });
    RECENT.with_borrow_mut(|recent| {
        if let Some(cached) = recent.iter().find(|cached| cached.as_str() == pattern) {
            return Ok(cached.clone());
        }
        let compiled = RegexBuilder::new(pattern).octal(true).build();
        let regex = compiled.map_err(|error| {
            let reason = error.to_string();
            CallError(format!("invalid regular expression {pattern:?}: {}", reason.lines().last().unwrap_or_default()))
        })?;
        recent.insert(0, regex.clone());
        recent.truncate(8);
        Ok(regex)
    })
}
