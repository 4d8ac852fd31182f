//! The string and regular expression functions of sprig, a Go template library.

use super::random_below;
use crate::error::{CallResult, fail};
use crate::functions::text::{self, compile_regex, map_first_char, split};
use crate::functions::{Call, Function, fixed_arity, printf, variadic};
use crate::limits::MAX_OUTPUT_BYTES;
use crate::value::{MapKind, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("sprig_hello", 0, |_| Ok("Hello!".into())),
    fixed_arity("sprig_abbrev", 2, |c| Ok(abbreviate(c.str(1)?, 0, c.int(0)?).into())),
    fixed_arity("sprig_abbrevboth", 3, |c| Ok(abbreviate(c.str(2)?, c.int(0)?, c.int(1)?).into())),
    fixed_arity("sprig_trunc", 2, |c| match (c.int(0)?, c.bytes(1)?) {
        (length @ 0.., text) => Ok(substring(text, 0, length)),
        (length, text) => Ok(substring(text, text.len() as i64 + length, -1)),
    }),
    fixed_arity("sprig_substr", 3, |c| Ok(substring(c.bytes(2)?, c.int(0)?, c.int(1)?))),
    fixed_arity("sprig_trim", 1, |c| Ok(c.str(0)?.trim().into())),
    fixed_arity("sprig_trimAll", 2, text::trim),
    fixed_arity("sprig_trimall", 2, text::trim),
    fixed_arity("sprig_trimPrefix", 2, text::trim_prefix),
    fixed_arity("sprig_trimSuffix", 2, text::trim_suffix),
    fixed_arity("sprig_upper", 1, |c| Ok(c.str(0)?.to_uppercase().into())),
    fixed_arity("sprig_lower", 1, |c| Ok(c.str(0)?.to_lowercase().into())),
    fixed_arity("sprig_title", 1, text::title),
    fixed_arity("sprig_untitle", 1, |c| {
        Ok(concat(c.str(0)?.split_inclusive(char::is_whitespace).map(|word| map_first_char(word, str::to_lowercase))))
    }),
    fixed_arity("sprig_repeat", 2, |c| match (c.argument_as_count(0)?, c.str(1)?) {
        (count, text) if count.saturating_mul(text.len()) > MAX_OUTPUT_BYTES => fail!("the result is too large"),
        (count, text) => Ok(text.repeat(count).into()),
    }),
    fixed_arity("sprig_nospace", 1, |c| Ok(concat(c.str(0)?.split_whitespace()))),
    fixed_arity("sprig_initials", 1, |c| {
        Ok(concat(c.str(0)?.split_whitespace().filter_map(|word| word.chars().next())))
    }),
    fixed_arity("sprig_swapcase", 1, |c| {
        let swap = |c: char| if c.is_uppercase() { c.to_lowercase().to_string() } else { c.to_uppercase().to_string() };
        Ok(concat(c.str(0)?.chars().map(swap)))
    }),
    fixed_arity("sprig_shuffle", 1, |c| {
        let mut characters: Vec<char> = c.str(0)?.chars().collect();
        for index in 1..characters.len() {
            characters.swap(index, random_below(index as u64 + 1)? as usize);
        }
        Ok(concat(characters))
    }),
    fixed_arity("sprig_snakecase", 1, |c| Ok(separate_words(c.str(0)?, '_'))),
    fixed_arity("sprig_kebabcase", 1, |c| Ok(separate_words(c.str(0)?, '-'))),
    fixed_arity("sprig_camelcase", 1, |c| {
        Ok(concat(c.str(0)?.split(is_word_separator).map(|w| map_first_char(w, str::to_uppercase))))
    }),
    fixed_arity("sprig_wrap", 2, |c| Ok(wrap(c.str(1)?, c.argument_as_count(0)?, "\n", LongWords::Keep))),
    fixed_arity("sprig_wrapWith", 3, |c| Ok(wrap(c.str(2)?, c.argument_as_count(0)?, c.str(1)?, LongWords::Break))),
    fixed_arity("sprig_contains", 2, |c| Ok(c.str(1)?.contains(c.str(0)?).into())),
    fixed_arity("sprig_hasPrefix", 2, |c| Ok(c.str(1)?.starts_with(c.str(0)?).into())),
    fixed_arity("sprig_hasSuffix", 2, |c| Ok(c.str(1)?.ends_with(c.str(0)?).into())),
    variadic("sprig_quote", 0, |c| format_each(c, "%q")),
    variadic("sprig_squote", 0, |c| format_each(c, "'%s'")),
    variadic("sprig_cat", 0, |c| format_each(c, "%s")),
    fixed_arity("sprig_indent", 2, |c| Ok(indent(c)?.into())),
    fixed_arity("sprig_nindent", 2, |c| Ok(format!("\n{}", indent(c)?).into())),
    fixed_arity("sprig_replace", 3, text::replace),
    fixed_arity("sprig_plural", 3, |c| Ok(c.str(usize::from(c.int(2)? != 1))?.into())),
    fixed_arity("sprig_split", 2, |c| Ok(indexed_map(split(c.str(1)?, c.str(0)?)))),
    fixed_arity("sprig_splitn", 3, |c| Ok(indexed_map(c.str(2)?.splitn(to_limit(c.int(1)?), c.str(0)?).collect()))),
    fixed_arity("sprig_splitList", 2, |c| Ok(Value::list(split(c.str(1)?, c.str(0)?)))),
    fixed_arity("sprig_join", 2, |c| Ok(to_strings(c.value(1)).join(c.str(0)?).into())),
    fixed_arity("sprig_sortAlpha", 1, |c| {
        let mut strings = to_strings(c.value(0));
        strings.sort();
        Ok(Value::list(strings))
    }),
    fixed_arity("sprig_toString", 1, |c| Ok(c.value(0).to_string().into())),
    fixed_arity("sprig_toStrings", 1, |c| Ok(Value::list(to_strings(c.value(0))))),
    fixed_arity("sprig_regexMatch", 2, |c| Ok(text::regex_match(c).unwrap_or(false.into()))),
    fixed_arity("sprig_mustRegexMatch", 2, text::regex_match),
    fixed_arity("sprig_regexFind", 2, find),
    fixed_arity("sprig_mustRegexFind", 2, find),
    fixed_arity("sprig_regexFindAll", 3, find_all),
    fixed_arity("sprig_mustRegexFindAll", 3, find_all),
    fixed_arity("sprig_regexReplaceAll", 3, replace_all),
    fixed_arity("sprig_mustRegexReplaceAll", 3, replace_all),
    fixed_arity("sprig_regexReplaceAllLiteral", 3, replace_literal),
    fixed_arity("sprig_mustRegexReplaceAllLiteral", 3, replace_literal),
    fixed_arity("sprig_regexSplit", 3, split_at_matches),
    fixed_arity("sprig_mustRegexSplit", 3, split_at_matches),
    fixed_arity("sprig_regexQuoteMeta", 1, |c| {
        let escape = |c: char| r"\.+*?()|[]{}^$".contains(c).then_some('\\').into_iter().chain([c]);
        Ok(concat(c.str(0)?.chars().flat_map(escape)))
    }),
];

#[derive(PartialEq)]
enum LongWords {
    Keep,
    Break,
}

fn concat<T>(parts: impl IntoIterator<Item = T>) -> Value
where
    String: FromIterator<T>,
{
    String::from_iter(parts).into()
}

/// Converts a count to a limit. A negative count means unlimited.
fn to_limit(count: i64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

fn substring(text: &[u8], start: i64, end: i64) -> Value {
    let end = to_limit(end).min(text.len());
    Value::from_bytes(text[to_limit(start.max(0)).min(end)..end].to_vec())
}

fn abbreviate(text: &str, offset: i64, width: i64) -> String {
    let characters: Vec<char> = text.chars().collect();
    if width < 4 || (offset > 0 && width < 7) || characters.len() <= to_limit(width) {
        return text.to_owned();
    }
    let (length, visible_len) = (characters.len(), to_limit(width) - 3);
    let part = |start: usize, end: usize| String::from_iter(&characters[start..end]);
    match to_limit(offset.max(0)).min(length - visible_len) {
        0..=4 => format!("{}...", part(0, visible_len)),
        offset if offset + visible_len < length => format!("...{}", abbreviate(&part(offset, length), 0, width - 3)),
        _ => format!("...{}", part(length - visible_len, length)),
    }
}

fn is_word_separator(character: char) -> bool {
    matches!(character, '-' | '_') || character.is_whitespace()
}

/// Lowercases a text and joins its words with `separator`: with `_`, both `HTTPServer` and `httpServer` become
/// `http_server`.
fn separate_words(text: &str, separator: char) -> Value {
    let characters: Vec<char> = text.chars().collect();
    let mut result = String::new();
    for (index, character) in characters.iter().copied().enumerate() {
        let previous = index.checked_sub(1).map(|previous| characters[previous]).filter(|c| c.is_alphanumeric());
        let next_is_lower = characters.get(index + 1).is_some_and(|next| next.is_lowercase());
        if character.is_uppercase() && previous.is_some_and(|previous| !previous.is_uppercase() || next_is_lower) {
            result.push(separator);
        }
        result.extend(if is_word_separator(character) { separator } else { character }.to_lowercase());
    }
    result.into()
}

fn wrap(text: &str, width: usize, newline: &str, long_words: LongWords) -> Value {
    let characters: Vec<char> = text.chars().collect();
    let (width, mut rest) = (width.max(1), characters.as_slice());
    let mut result = String::new();
    while rest.len() > width {
        let (end, next) = match rest[..=width].iter().rposition(|c| *c == ' ') {
            _ if rest[0] == ' ' => {
                rest = &rest[1..];
                continue;
            }
            Some(space) => (space, space + 1),
            None if long_words == LongWords::Break => (width, width),
            None => match rest.iter().position(|c| *c == ' ') {
                Some(space) => (space, space + 1),
                None => break,
            },
        };
        result.extend(&rest[..end]);
        result += if newline.is_empty() { "\n" } else { newline };
        rest = &rest[next..];
    }
    result.extend(rest);
    result.into()
}

fn to_strings(value: &Value) -> Vec<String> {
    let items = if let Value::List(items) = value { &**items } else { std::slice::from_ref(value) };
    items.iter().filter(|item| **item != Value::Nil).map(Value::to_string).collect()
}

fn format_each(call: &Call<'_>, format_string: &str) -> CallResult {
    let texts = to_strings(&Value::list(call.arguments)).into_iter();
    let formatted = texts.map(|text| Ok(printf::format(format_string, &[text.into()])?.to_string()));
    Ok(formatted.collect::<CallResult<Vec<_>>>()?.join(" ").into())
}

fn indent(call: &Call<'_>) -> CallResult<String> {
    let padding = " ".repeat(call.argument_as_count(0)?);
    Ok(format!("{padding}{}", call.str(1)?.replace('\n', &format!("\n{padding}"))))
}

fn indexed_map(parts: Vec<&str>) -> Value {
    Value::map(MapKind::Strings, parts.into_iter().enumerate().map(|(index, part)| (format!("_{index}"), part)))
}

fn find(call: &Call<'_>) -> CallResult {
    Ok(compile_regex(call.str(0)?)?.find(call.str(1)?).map_or("", |found| found.as_str()).into())
}

fn find_all(call: &Call<'_>) -> CallResult {
    Ok(Value::list(
        compile_regex(call.str(0)?)?.find_iter(call.str(1)?).take(to_limit(call.int(2)?)).map(|found| found.as_str()),
    ))
}

fn replace_all(call: &Call<'_>) -> CallResult {
    Ok((*compile_regex(call.str(0)?)?.replace_all(call.str(1)?, call.str(2)?)).into())
}

fn replace_literal(call: &Call<'_>) -> CallResult {
    Ok((*compile_regex(call.str(0)?)?.replace_all(call.str(1)?, regex::NoExpand(call.str(2)?))).into())
}

fn split_at_matches(call: &Call<'_>) -> CallResult {
    Ok(Value::list(compile_regex(call.str(0)?)?.splitn(call.str(1)?, to_limit(call.int(2)?))))
}
