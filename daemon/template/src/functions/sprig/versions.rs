//! The semantic version functions of sprig, a Go template library. Its constraints differ from Cargo's, so each term
//! (an operator and a version, such as `>=1.2`) is translated.

use semver::{Version, VersionReq};

use crate::error::{CallError, CallResult};
use crate::functions::{Call, Function, fixed_arity};
use crate::value::Value;

const VERSION_TYPE: &str = "semver.Version";

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("sprig_semver", 1, |c| {
        let version = parse_version(c.str(0)?)?;
        let fields = vec![
            ("Major", version.major.into()),
            ("Minor", version.minor.into()),
            ("Patch", version.patch.into()),
            ("Prerelease", version.pre.as_str().into()),
            ("Metadata", version.build.as_str().into()),
            ("Original", c.value(0).clone()),
        ];
        Ok(Value::record_with_display_text(VERSION_TYPE, &version.to_string(), fields))
    }),
    fixed_arity("sprig_semverCompare", 2, |c| {
        let version = parse_version(c.str(1)?)?;
        let results: CallResult<Vec<bool>> = c.str(0)?.split("||").map(|terms| matches_all(terms, &version)).collect();
        Ok(results?.contains(&true).into())
    }),
];

/// The comparisons that are methods of a version.
pub(in crate::functions) fn call_method(receiver: &Value, name: &str, call: &Call<'_>) -> Option<CallResult> {
    let to_result: fn(i64) -> Value = match name {
        _ if receiver.type_name() != VERSION_TYPE => return None,
        "Compare" => Value::Int,
        "Equal" => |order| (order == 0).into(),
        "LessThan" => |order| (order < 0).into(),
        "GreaterThan" => |order| (order > 0).into(),
        _ => return None,
    };
    let other = parse_version(&call.value(0).to_string());
    Some(parse_version(&receiver.to_string()).and_then(|version| Ok(to_result(version.cmp_precedence(&other?) as i64))))
}

/// Accepts a leading `v`, and fills in a missing minor or patch number.
fn parse_version(text: &str) -> CallResult<Version> {
    let bare = text.trim_start_matches('v');
    let (numbers, suffix) = bare.split_at(bare.find(['-', '+']).unwrap_or(bare.len()));
    let padding = ".0".repeat(2_usize.saturating_sub(numbers.matches('.').count()));
    Version::parse(&format!("{numbers}{padding}{suffix}")).map_err(|_| CallError(format!("invalid version {text:?}")))
}

fn matches_all(terms: &str, version: &Version) -> CallResult<bool> {
    let is_operator = |c: char| "<>=!~^".contains(c);
    let tokens: Vec<&str> = terms.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    let mut rest = tokens.as_slice();
    let mut all_match = true;
    while !rest.is_empty() {
        let (is_match, after) = match rest {
            [low, "-", high, after @ ..] => {
                (matches_term(">=", low, version)? && matches_term("<=", high, version)?, after)
            }
            [operator, bound, after @ ..] if operator.chars().all(is_operator) => {
                (matches_term(operator, bound, version)?, after)
            }
            [term, after @ ..] => {
                let (operator, bound) = term.split_at(term.find(|c| !is_operator(c)).unwrap_or(term.len()));
                (matches_term(operator, bound, version)?, after)
            }
            [] => break,
        };
        all_match &= is_match;
        rest = after;
    }
    Ok(all_match)
}

fn matches_term(operator: &str, bound: &str, version: &Version) -> CallResult<bool> {
    let bound = bound.trim_start_matches('v');
    // A bound with a pre-release admits the pre-releases of every version, not only of its own.
    if bound.contains('-') && operator.starts_with(['<', '>']) {
        let order = version.cmp_precedence(&parse_version(bound)?);
        return Ok(if order.is_eq() { operator.ends_with('=') } else { order.is_lt() == operator.starts_with('<') });
    }
    let translated = match operator {
        _ if matches!(bound, "*" | "x" | "X") => "",
        "" | "!=" => "=",
        "~>" => "~",
        "=>" => ">=",
        "=<" => "<=",
        other => other,
    };
    let requirement = VersionReq::parse(&format!("{translated}{bound}"));
    let requirement = requirement.map_err(|_| CallError(format!("invalid constraint \"{operator}{bound}\"")))?;
    Ok(requirement.matches(version) != (operator == "!="))
}
