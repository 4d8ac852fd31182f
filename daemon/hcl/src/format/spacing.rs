//! Decides which adjacent tokens the HCL formatter separates by a space. A sequence is a template's `${…}` or `%{…}`.

use super::lexer::{Syntax, Token, TokenKind};

/// The symbols after which a minus is a sign.
const BEFORE_SIGN: [&str; 21] =
    ["(", "{", "[", "=", ":", ",", "?", "+", "*", "/", "%", "-", "==", "!=", ">", ">=", "<", "<=", "&&", "||", "!"];

pub(super) fn join(tokens: &[Token<'_>], syntax: Syntax) -> String {
    let mut text = String::new();
    for (index, token) in tokens.iter().enumerate() {
        text.push_str(token.text);
        let previous = index.checked_sub(1).and_then(|index| tokens.get(index));
        if tokens.get(index + 1).is_some_and(|next| is_separated(previous, token, next, syntax)) {
            text.push(' ');
        }
    }
    text
}

/// Returns whether a space follows `token`. The first matching rule wins.
fn is_separated(previous: Option<&Token<'_>>, token: &Token<'_>, next: &Token<'_>, syntax: Syntax) -> bool {
    let is_word = token.kind == TokenKind::Word;
    if matches!(token.kind, TokenKind::TextStart | TokenKind::Text)
        || matches!(next.kind, TokenKind::Text | TokenKind::TextEnd)
    {
        return false;
    }
    if next.is_symbol(",")
        || next.is_symbol("...")
        || [token, next].iter().any(|candidate| candidate.is_symbol(".") || candidate.is_symbol("::"))
    {
        return false;
    }
    if is_word && (next.is_symbol("(") || (syntax == Syntax::Hcl1 && next.is_symbol(":"))) {
        return false;
    }
    if token.is_symbol(",")
        || (is_word && token.text == "in" && previous.is_some_and(|name| name.kind == TokenKind::Word))
    {
        return true;
    }
    if token.is_symbol("!")
        || (next.is_symbol("[") && (is_word || token.kind == TokenKind::Number || token.nesting_delta() < 0))
    {
        return false;
    }
    if token.is_symbol("-") {
        return previous.is_some_and(|previous| !BEFORE_SIGN.iter().any(|symbol| previous.is_symbol(symbol)));
    }
    if token.is_symbol("{") || next.is_symbol("}") {
        return !(token.is_symbol("{") && next.is_symbol("}"));
    }
    match (token.kind, next.kind) {
        (TokenKind::SequenceStart, _) => next.is_symbol("{"),
        (_, TokenKind::SequenceEnd) => token.is_symbol("}"),
        (TokenKind::SequenceEnd, _) => false,
        _ => token.nesting_delta() <= 0 && next.nesting_delta() >= 0,
    }
}
