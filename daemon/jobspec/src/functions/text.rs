//! Functions on strings. Lengths and offsets count grapheme clusters.
//!
//! `charge_budget` counts their cost, in bytes, against the limit on evaluating one job file.

use regex::RegexBuilder;
use unicode_segmentation::UnicodeSegmentation as _;

use super::{Arguments, Function, FunctionError, FunctionResult, list_of_texts};
use crate::number::Number;
use crate::value::{MAX_VALUE_BYTES, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function {
        name: "chomp",
        parameters: &["str"],
        run: |a| Ok(Value::text(a.text(0)?.trim_end_matches(['\n', '\r']))),
    },
    Function { name: "indent", parameters: &["spaces", "str"], run: indent },
    Function { name: "join", parameters: &["separator", "lists..."], run: join },
    Function { name: "lower", parameters: &["str"], run: |a| Ok(Value::text(a.text(0)?.to_lowercase())) },
    Function { name: "regex_replace", parameters: &["str", "pattern", "replace"], run: regex_replace },
    Function { name: "replace", parameters: &["str", "substr", "replace"], run: replace },
    Function { name: "reverse", parameters: &["str"], run: reverse },
    Function { name: "split", parameters: &["separator", "str"], run: split },
    Function {
        name: "strlen",
        parameters: &["str"],
        run: |a| Ok(Value::Number(Number::from(a.text(0)?.graphemes(true).count()))),
    },
    Function { name: "strrev", parameters: &["str"], run: reverse },
    Function { name: "substr", parameters: &["str", "offset", "length"], run: substr },
    Function { name: "title", parameters: &["str"], run: title },
    Function { name: "trim", parameters: &["str", "cutset"], run: trim },
    Function { name: "trimprefix", parameters: &["str", "prefix"], run: trimprefix },
    Function { name: "trimspace", parameters: &["str"], run: |a| Ok(Value::text(a.text(0)?.trim())) },
    Function { name: "trimsuffix", parameters: &["str", "suffix"], run: trimsuffix },
    Function { name: "upper", parameters: &["str"], run: |a| Ok(Value::text(a.text(0)?.to_uppercase())) },
];

/// Rejects an oversized result before it is allocated.
pub(super) fn charge_result_bytes(a: &Arguments<'_>, bytes: u64) -> Result<(), FunctionError> {
    if bytes > MAX_VALUE_BYTES {
        return Err(FunctionError::Call(format!("the result would be larger than {} MiB", MAX_VALUE_BYTES >> 20)));
    }
    a.charge_budget(bytes)
}

fn indent(a: &Arguments<'_>) -> FunctionResult {
    let (spaces, text) = (a.integer(0)?, a.text(1)?);
    let spaces = usize::try_from(spaces).map_err(|_| FunctionError::Argument(0, "must not be negative".to_owned()))?;
    let newline_count = text.bytes().filter(|byte| *byte == b'\n').count();
    charge_result_bytes(a, (newline_count as u64).saturating_mul(spaces as u64).saturating_add(text.len() as u64))?;
    if newline_count == 0 {
        return Ok(Value::Text(text));
    }
    Ok(Value::text(text.replace('\n', &format!("\n{}", " ".repeat(spaces)))))
}

fn join(a: &Arguments<'_>) -> FunctionResult {
    let separator = a.text(0)?;
    if a.len() < 2 {
        return Err("at least one list is required".into());
    }
    let mut strings = Vec::new();
    for index in 1..a.len() {
        strings.extend(a.text_list(index)?);
    }
    let size = strings.iter().fold(0, |sum, text| sum + (text.len() + separator.len()) as u64);
    charge_result_bytes(a, size)?;
    Ok(Value::text(strings.join(&separator)))
}

fn replace(a: &Arguments<'_>) -> FunctionResult {
    let (text, from, to) = (a.text(0)?, a.text(1)?, a.text(2)?);
    let count = if from.is_empty() { text.len() + 1 } else { text.len() / from.len() };
    charge_result_bytes(a, (count as u64).saturating_mul(to.len() as u64).saturating_add(text.len() as u64))?;
    Ok(Value::text(text.replace(&*from, &to)))
}

fn regex_replace(a: &Arguments<'_>) -> FunctionResult {
    let (text, pattern, to) = (a.text(0)?, a.text(1)?, a.text(2)?);
    if pattern.len() > 4_096 {
        return Err(FunctionError::Argument(1, "a regular expression may have 4096 bytes".to_owned()));
    }
    // Even a short pattern may be slow to compile.
    a.charge_budget(1 << 16)?;
    let regex = RegexBuilder::new(&pattern).size_limit(1 << 20).dfa_size_limit(1 << 20).nest_limit(50).build();
    let regex = regex.map_err(|error| {
        let text = error.to_string();
        let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        FunctionError::Argument(1, format!("invalid regular expression {pattern:?}: {reason}"))
    })?;
    // Matching costs about pattern length times text length. Each match can capture every group, at most the whole
    // text.
    a.charge_budget((text.len() as u64).saturating_mul(1 + pattern.len() as u64 / 8))?;
    let mut out = String::new();
    let mut copied_to = 0;
    for captures in regex.captures_iter(&text) {
        let Some(full_match) = captures.get(0) else { continue };
        out.push_str(&text[copied_to..full_match.start()]);
        captures.expand(&to, &mut out);
        copied_to = full_match.end();
        // Finding the next match may scan all of the remaining text.
        a.charge_budget((to.len() + 16 + (text.len() - copied_to) / 64) as u64)?;
        if out.len() as u64 > MAX_VALUE_BYTES {
            return Err(FunctionError::Call(format!("the result would be larger than {} MiB", MAX_VALUE_BYTES >> 20)));
        }
    }
    out.push_str(&text[copied_to..]);
    Ok(Value::text(out))
}

fn reverse(a: &Arguments<'_>) -> FunctionResult {
    Ok(Value::text(a.text(0)?.graphemes(true).rev().collect::<String>()))
}

fn split(a: &Arguments<'_>) -> FunctionResult {
    let (separator, text) = (a.text(0)?, a.text(1)?);
    let part_count = if separator.is_empty() { text.len() } else { text.matches(&*separator).count() };
    a.charge_budget(64 * part_count as u64)?;
    if separator.is_empty() {
        return Ok(list_of_texts(text.chars().map(String::from)));
    }
    Ok(list_of_texts(text.split(&*separator)))
}

fn substr(a: &Arguments<'_>) -> FunctionResult {
    let (text, offset, length) = (a.text(0)?, a.integer(1)?, a.integer(2)?);
    let offset = if offset < 0 {
        let count = text.graphemes(true).count() as i64;
        (count + offset).max(0)
    } else {
        offset
    };
    let rest = text.graphemes(true).skip(usize::try_from(offset).unwrap_or(usize::MAX));
    Ok(Value::text(match usize::try_from(length) {
        Ok(length) => rest.take(length).collect::<String>(),
        Err(_) => rest.collect(),
    }))
}

fn title(a: &Arguments<'_>) -> FunctionResult {
    let mut out = String::new();
    let mut in_word = false;
    for c in a.text(0)?.chars() {
        let is_letter = c.is_alphanumeric() || c == '_' || c == '\'';
        if is_letter && !in_word {
            out.extend(c.to_uppercase());
        } else {
            out.push(c);
        }
        in_word = is_letter;
    }
    Ok(Value::text(out))
}

fn trim(a: &Arguments<'_>) -> FunctionResult {
    let (text, cutset) = (a.text(0)?, a.text(1)?);
    a.charge_budget((text.len() as u64).saturating_mul(cutset.len() as u64) / 16)?;
    Ok(Value::text(text.trim_matches(|c| cutset.contains(c))))
}

fn trimprefix(a: &Arguments<'_>) -> FunctionResult {
    let (text, prefix) = (a.text(0)?, a.text(1)?);
    Ok(Value::text(text.strip_prefix(&*prefix).unwrap_or(&text)))
}

fn trimsuffix(a: &Arguments<'_>) -> FunctionResult {
    let (text, suffix) = (a.text(0)?, a.text(1)?);
    Ok(Value::text(text.strip_suffix(&*suffix).unwrap_or(&text)))
}
