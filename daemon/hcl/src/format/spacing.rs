//! Decides which adjacent tokens are separated by a space.

use super::lexer::{Kind, Syntax, Token};

/// The symbols after which a minus is a sign.
const BEFORE_SIGN: [&str; 21] =
    ["(", "{", "[", "=", ":", ",", "?", "+", "*", "/", "%", "-", "==", "!=", ">", ">=", "<", "<=", "&&", "||", "!"];

pub(super) fn join(tokens: &[Token<'_>], syntax: Syntax) -> String {
    let mut text = String::new();
    for (at, token) in tokens.iter().enumerate() {
        text.push_str(token.text);
        let before = at.checked_sub(1).and_then(|at| tokens.get(at));
        if tokens.get(at + 1).is_some_and(|next| is_separated(before, token, next, syntax)) {
            text.push(' ');
        }
    }
    text
}

/// Returns whether a space follows `token`. The first matching rule wins.
fn is_separated(before: Option<&Token<'_>>, token: &Token<'_>, next: &Token<'_>, syntax: Syntax) -> bool {
    let is_word = token.kind == Kind::Word;
    if matches!(token.kind, Kind::TextStart | Kind::Text) || matches!(next.kind, Kind::Text | Kind::TextEnd) {
        return false;
    }
    if next.is(",") || next.is("...") || [token, next].iter().any(|one| one.is(".") || one.is("::")) {
        return false;
    }
    if is_word && (next.is("(") || (syntax == Syntax::Hcl1 && next.is(":"))) {
        return false;
    }
    if token.is(",") || (is_word && token.text == "in" && before.is_some_and(|name| name.kind == Kind::Word)) {
        return true;
    }
    if token.is("!") || (next.is("[") && (is_word || token.kind == Kind::Number || token.nesting() < 0)) {
        return false;
    }
    if token.is("-") {
        return before.is_some_and(|before| !BEFORE_SIGN.iter().any(|symbol| before.is(symbol)));
    }
    if token.is("{") || next.is("}") {
        return !(token.is("{") && next.is("}"));
    }
    match (token.kind, next.kind) {
        (Kind::SequenceStart, _) => next.is("{"),
        (_, Kind::SequenceEnd) => token.is("}"),
        (Kind::SequenceEnd, _) => false,
        _ => token.nesting() <= 0 && next.nesting() >= 0,
    }
}
