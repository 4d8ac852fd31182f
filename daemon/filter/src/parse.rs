//! The parser for filter expressions.

use regex::RegexBuilder;

use super::{Expression, FilterError, MAX_DEPTH, Operator};

/// The largest compiled regular expression, in bytes.
const MAX_REGEX_BYTES: usize = 1 << 18;
/// The maximum number of regular expressions. A short one such as `\w{9}` compiles to a large program, which stays in
/// memory for the duration of a blocking query.
const MAX_PATTERNS: usize = 8;

pub(super) fn parse_expression(text: &str) -> Result<Expression, FilterError> {
    let mut parser = Parser { text, position: 0, depth: 0, pattern_count: 0 };
    let parsed = parser.parse_or()?;
    parser.skip_whitespace();
    if parser.position < text.len() {
        return Err(parser.syntax_error("an operator or the end of the expression was expected"));
    }
    Ok(parsed)
}

struct Parser<'a> {
    text: &'a str,
    position: usize,
    depth: usize,
    pattern_count: usize,
}

impl<'a> Parser<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }
    fn syntax_error(&self, reason: impl Into<String>) -> FilterError {
        FilterError::Syntax { offset: self.position, reason: reason.into() }
    }
    fn skip_whitespace(&mut self) {
        let rest = self.rest();
        self.position += rest.len() - rest.trim_start().len();
    }
    fn eat_symbol(&mut self, symbol: &str) -> bool {
        self.skip_whitespace();
        let found = self.rest().starts_with(symbol);
        if found {
            self.position += symbol.len();
        }
        found
    }
    /// Consumes a keyword, unless it is only the start of a longer name.
    fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.skip_whitespace();
        let found = self.rest().strip_prefix(keyword).is_some_and(|after| !after.starts_with(is_name_char));
        if found {
            self.position += keyword.len();
        }
        found
    }
    fn enter_nesting(&mut self) -> Result<(), FilterError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            Err(self.syntax_error(format!("nested more than {MAX_DEPTH} deep")))
        } else {
            Ok(())
        }
    }

    fn parse_or(&mut self) -> Result<Expression, FilterError> {
        let mut left = self.parse_and()?;
        while self.eat_keyword("or") {
            left = Expression::Or(Box::new(left), Box::new(self.parse_and()?));
        }
        Ok(left)
    }
    fn parse_and(&mut self) -> Result<Expression, FilterError> {
        let mut left = self.parse_unary()?;
        while self.eat_keyword("and") {
            left = Expression::And(Box::new(left), Box::new(self.parse_unary()?));
        }
        Ok(left)
    }
    fn parse_unary(&mut self) -> Result<Expression, FilterError> {
        self.enter_nesting()?;
        let parsed = if self.eat_keyword("not") {
            Expression::Not(Box::new(self.parse_unary()?))
        } else if self.eat_symbol("(") {
            let inner = self.parse_or()?;
            if !self.eat_symbol(")") {
                return Err(self.syntax_error("\")\" was expected"));
            }
            inner
        } else if self.eat_keyword("any") {
            self.parse_quantifier(false)?
        } else if self.eat_keyword("all") {
            self.parse_quantifier(true)?
        } else {
            self.parse_match()?
        };
        self.depth -= 1;
        Ok(parsed)
    }
    fn parse_quantifier(&mut self, all: bool) -> Result<Expression, FilterError> {
        let selector = self.parse_selector()?;
        if !self.eat_keyword("as") {
            return Err(self.syntax_error("\"as\" was expected"));
        }
        let mut bound_names = vec![self.parse_name()?];
        if self.eat_symbol(",") {
            bound_names.push(self.parse_name()?);
        }
        if !self.eat_symbol("{") {
            return Err(self.syntax_error("\"{\" was expected"));
        }
        let inner = Box::new(self.parse_or()?);
        if !self.eat_symbol("}") {
            return Err(self.syntax_error("\"}\" was expected"));
        }
        Ok(Expression::Quantifier { all, selector, bound_names, inner })
    }

    fn parse_match(&mut self) -> Result<Expression, FilterError> {
        self.skip_whitespace();
        let start = self.position;
        // `value in selector` begins with a value; everything else begins with a selector.
        if let Ok(value) = self.parse_value() {
            if self.eat_keyword("in") {
                return Ok(Expression::Match { selector: self.parse_selector()?, operator: Operator::Contains(value) });
            }
            let before_not = self.position;
            if self.eat_keyword("not") && self.eat_keyword("in") {
                return Ok(Expression::Match {
                    selector: self.parse_selector()?,
                    operator: Operator::NotContains(value),
                });
            }
            self.position = before_not;
        }
        self.position = start;
        let selector = self.parse_selector()?;
        let operator = if self.eat_symbol("==") {
            Operator::Equal(self.parse_value()?)
        } else if self.eat_symbol("!=") {
            Operator::NotEqual(self.parse_value()?)
        } else if self.eat_keyword("contains") {
            Operator::Contains(self.parse_value()?)
        } else if self.eat_keyword("matches") {
            Operator::Matches(self.parse_regex()?)
        } else if self.eat_keyword("is") {
            if self.eat_keyword("empty") || self.eat_keyword("nil") {
                Operator::Empty
            } else if self.eat_keyword("not") && (self.eat_keyword("empty") || self.eat_keyword("nil")) {
                Operator::NotEmpty
            } else {
                self.skip_whitespace();
                return Err(self.syntax_error("no match found, expected: \"empty\", \"nil\", \"not\" or [ \\t\\r\\n]"));
            }
        } else if self.eat_keyword("not") {
            if self.eat_keyword("contains") {
                Operator::NotContains(self.parse_value()?)
            } else if self.eat_keyword("matches") {
                Operator::NotMatches(self.parse_regex()?)
            } else {
                return Err(self.syntax_error("no match found, expected: \"contains\", \"in\" or \"matches\""));
            }
        } else {
            self.skip_whitespace();
            return Err(self.syntax_error(
                "no match found, expected: \"!=\", \"==\", \"contains\", \"in\", \"is\", \"matches\" or \"not\"",
            ));
        };
        Ok(Expression::Match { selector, operator })
    }

    fn parse_name(&mut self) -> Result<String, FilterError> {
        self.skip_whitespace();
        let rest = self.rest();
        let end = rest.find(|c: char| !is_name_char(c)).unwrap_or(rest.len());
        if end == 0 || rest.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(self.syntax_error("a name was expected"));
        }
        self.position += end;
        Ok(rest[..end].to_owned())
    }
    fn parse_selector(&mut self) -> Result<Vec<String>, FilterError> {
        self.skip_whitespace();
        if self.rest().starts_with("\"/") {
            let pointer = self.parse_quoted()?;
            return Ok(pointer[1..].split('/').map(|part| part.replace("~1", "/").replace("~0", "~")).collect());
        }
        let mut parts = vec![self.parse_name()?];
        loop {
            if self.rest().starts_with('.') {
                self.position += 1;
                parts.push(self.parse_name_or_number()?);
            } else if self.rest().starts_with('[') {
                self.position += 1;
                self.skip_whitespace();
                parts.push(self.parse_quoted()?);
                if !self.eat_symbol("]") {
                    return Err(self.syntax_error("\"]\" was expected"));
                }
            } else {
                return Ok(parts);
            }
        }
    }
    fn parse_name_or_number(&mut self) -> Result<String, FilterError> {
        let rest = self.rest();
        let end = rest.find(|c: char| !is_name_char(c)).unwrap_or(rest.len());
        if end == 0 {
            return Err(self.syntax_error("a name was expected"));
        }
        self.position += end;
        Ok(rest[..end].to_owned())
    }
    fn parse_quoted(&mut self) -> Result<String, FilterError> {
        let rest = self.rest();
        let Some(quote @ ('"' | '`')) = rest.chars().next() else {
            return Err(self.syntax_error("a quoted string was expected"));
        };
        let mut text = String::new();
        let mut escaped = false;
        for (index, c) in rest.char_indices().skip(1) {
            match c {
                _ if escaped => {
                    if !matches!(c, '"' | '\\') {
                        text.push('\\');
                    }
                    text.push(c);
                    escaped = false;
                }
                '\\' if quote == '"' => escaped = true,
                _ if c == quote => {
                    self.position += index + c.len_utf8();
                    return Ok(text);
                }
                _ => text.push(c),
            }
        }
        Err(self.syntax_error("the quote is not closed"))
    }
    fn parse_value(&mut self) -> Result<String, FilterError> {
        self.skip_whitespace();
        let rest = self.rest();
        if rest.starts_with(['"', '`']) {
            return self.parse_quoted();
        }
        let end = rest.find(|c: char| !(is_name_char(c) || matches!(c, '-' | '.' | '+'))).unwrap_or(rest.len());
        if end == 0 {
            return Err(self.syntax_error("a value was expected"));
        }
        self.position += end;
        Ok(rest[..end].to_owned())
    }
    fn parse_regex(&mut self) -> Result<regex::Regex, FilterError> {
        self.skip_whitespace();
        self.pattern_count += 1;
        if self.pattern_count > MAX_PATTERNS {
            return Err(self.syntax_error(format!("more than {MAX_PATTERNS} regular expressions")));
        }
        let start = self.position;
        let pattern = self.parse_value()?;
        RegexBuilder::new(&pattern).size_limit(MAX_REGEX_BYTES).build().map_err(|error| FilterError::Syntax {
            offset: start,
            reason: format!("invalid regular expression {pattern:?}: {}", error.to_string().replace('\n', " ")),
        })
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
