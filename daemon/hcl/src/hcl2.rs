//! Parses HCL2's native syntax with hcl-rs, and rewrites that parser's errors to have Nomad's positions and wording.
//!
//! Only this module and its children use `hcl::edit`.

mod template;

use std::sync::Arc;

use hcl::edit::expr::{self as edit, BinaryOperator, ObjectKey, TraversalOperator, UnaryOperator};
use hcl::edit::structure::{self, BlockLabel, Structure};
use hcl::edit::{Span as _, parser};

use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::number::Number;
use crate::scan;
use crate::source::Span;
use crate::tree::{
    Attribute, BinaryOp, Block, Body, Call, Expression, ExpressionKind, For, Item, Label, Reference, Traversal,
    TraversalStep, TraversalStepKind, UnaryOp,
};

/// Summaries of errors that show a file is meant to be HCL2, so that it does not fall back to HCL1.
pub const HCL2_ONLY_ERRORS: [&str; 6] = [
    "Attribute redefined",
    "Duplicate object key",
    "Nesting too deep",
    "Object too large",
    "Unclosed template directive",
    "Unexpected template directive",
];

const MISPLACED_TOKEN: &str = "Argument or block definition required";

/// Reads a whole file.
pub fn parse_body(source: &str) -> ParseResult<Body> {
    let body = parse_structure(source).map_err(|diagnostic| diagnostic.with_invisible_char_hint(source))?;
    TreeBuilder { source, span_override: None }.body(&body)
}

fn parse_structure(source: &str) -> ParseResult<structure::Body> {
    let scanned = scan::scan(source);
    if let Err(diagnostic) = &scanned
        && diagnostic.summary != scan::UNCLOSED_BLOCK
    {
        return scanned.map(|()| structure::Body::default());
    }
    let parsed = parser::parse_body(source).map_err(|error| diagnostic_from_parser_error(source, &error));
    match (scanned, parsed) {
        (Ok(()), parsed) => parsed,
        // A misplaced token is reported before a brace that is missing at the end.
        (Err(_), Err(diagnostic)) if diagnostic.summary == MISPLACED_TOKEN => Err(diagnostic),
        (Err(diagnostic), _) => Err(diagnostic),
    }
}

/// Parses a standalone expression. If `span_override` is set, it replaces every span.
pub fn parse_expression(source: &str, span_override: Option<Span>) -> ParseResult<Expression> {
    let relocate = |diagnostic| override_span(diagnostic, span_override);
    let source = source.trim();
    scan::scan(source).map_err(relocate)?;
    let expression = parser::parse_expr(source).map_err(|error| {
        let mut diagnostic = diagnostic_from_parser_error(source, &error);
        if diagnostic.summary == "Invalid syntax" || diagnostic.summary == MISPLACED_TOKEN {
            diagnostic.summary = "Extra characters after expression".into();
            diagnostic.detail = "An expression was read, but what follows does not belong to it.".to_owned();
        }
        relocate(diagnostic.with_invisible_char_hint(source))
    })?;
    TreeBuilder { source, span_override }.expression(&expression)
}

/// Parses a string that may contain `${…}`, such as a string in a JSON file.
pub fn parse_template(source: &str, span_override: Span) -> ParseResult<Expression> {
    if !source.contains("${") && !source.contains("%{") {
        return Ok(Expression { span: span_override, kind: ExpressionKind::Text(Arc::from(source)) });
    }
    let template = parser::parse_template(source)
        .map_err(|error| override_span(diagnostic_from_parser_error(source, &error), Some(span_override)))?;
    let builder = TreeBuilder { source, span_override: Some(span_override) };
    let kind = builder.template(&template, template::TemplateStyle::Quoted)?;
    Ok(builder.new_expression(kind, span_override))
}

fn override_span(mut diagnostic: SpanDiagnostic, span_override: Option<Span>) -> SpanDiagnostic {
    if let Some(span_override) = span_override {
        diagnostic.span = span_override;
    }
    diagnostic
}

struct TreeBuilder<'a> {
    source: &'a str,
    span_override: Option<Span>,
}

impl TreeBuilder<'_> {
    fn span(&self, range: Option<std::ops::Range<usize>>) -> Span {
        self.span_override.unwrap_or_else(|| range.map(Span::from).unwrap_or_default())
    }

    fn slice(&self, range: Option<std::ops::Range<usize>>) -> &str {
        range.and_then(|range| self.source.get(range)).unwrap_or_default()
    }

    fn body(&self, body: &structure::Body) -> ParseResult<Body> {
        let mut items = Vec::with_capacity(body.len());
        for structure in body {
            items.push(match structure {
                Structure::Attribute(attribute) => Item::Attribute(Attribute {
                    name: attribute.key.as_str().to_owned(),
                    name_span: self.span(attribute.key.span()),
                    span: self.span(attribute.span()),
                    value: self.expression(&attribute.value)?,
                }),
                Structure::Block(block) => Item::Block(self.block(block)?),
            });
        }
        Ok(Body { items })
    }

    fn block(&self, block: &structure::Block) -> ParseResult<Block> {
        let labels = block.labels.iter().map(|label| {
            let (text, span) = match label {
                BlockLabel::Ident(ident) => (ident.as_str(), ident.span()),
                BlockLabel::String(string) => (string.as_str(), string.span()),
            };
            Label { text: text.to_owned(), span: self.span(span) }
        });
        let labels: Vec<Label> = labels.collect();
        let kind_span = self.span(block.ident.span());
        let header_end = labels.last().map_or(kind_span, |label| label.span).end as usize;
        let brace = self
            .source
            .get(header_end..)
            .and_then(|rest| rest.find('{'))
            .map_or(header_end, |offset| header_end + offset);
        let body = self.body(&block.body)?;
        Ok(Block {
            kind: block.ident.as_str().to_owned(),
            kind_span,
            labels,
            brace_span: Span::new(brace, brace + 1),
            body,
        })
    }

    fn new_expression(&self, kind: ExpressionKind, span: Span) -> Expression {
        Expression { span, kind }
    }

    fn expressions<'e>(&self, items: impl IntoIterator<Item = &'e edit::Expression>) -> ParseResult<Vec<Expression>> {
        items.into_iter().map(|item| self.expression(item)).collect()
    }

    fn expression(&self, expression: &edit::Expression) -> ParseResult<Expression> {
        let span = self.span(expression.span());
        let kind = match expression {
            edit::Expression::Null(_) => ExpressionKind::Null,
            edit::Expression::Bool(bool) => ExpressionKind::Bool(*bool.value()),
            edit::Expression::Number(_) => {
                let text: String = self.slice(expression.span()).split_whitespace().collect();
                let number = Number::parse(&text);
                ExpressionKind::Number(number.ok_or_else(|| {
                    SpanDiagnostic::new(
                        span,
                        "Invalid number literal",
                        "This number is invalid or has too many digits.",
                    )
                })?)
            }
            edit::Expression::String(text) => ExpressionKind::Text(Arc::from(text.as_str())),
            edit::Expression::Array(items) => ExpressionKind::List(self.expressions(items)?),
            edit::Expression::Object(object) => {
                let items =
                    object.iter().map(|(key, value)| Ok((self.object_key(key)?, self.expression(value.expr())?)));
                ExpressionKind::Object(items.collect::<ParseResult<_>>()?)
            }
            edit::Expression::StringTemplate(template) => self.template(template, template::TemplateStyle::Quoted)?,
            edit::Expression::HeredocTemplate(heredoc) => {
                let indented = self.slice(expression.span()).starts_with("<<-");
                self.template(
                    &heredoc.template,
                    if indented { template::TemplateStyle::IndentedHeredoc } else { template::TemplateStyle::Heredoc },
                )?
            }
            edit::Expression::Parenthesis(inner) => return self.expression(inner.inner()),
            edit::Expression::Variable(name) => {
                let text = format!("${{{}}}", name.as_str());
                ExpressionKind::Reference(Box::new(Reference {
                    root: Arc::from(name.as_str()),
                    steps: Vec::new(),
                    text: Arc::from(text),
                }))
            }
            edit::Expression::Conditional(expr) => ExpressionKind::Conditional(Box::new((
                self.expression(&expr.cond_expr)?,
                self.expression(&expr.true_expr)?,
                self.expression(&expr.false_expr)?,
            ))),
            edit::Expression::FuncCall(call) => self.call(call)?,
            edit::Expression::Traversal(traversal) => self.traversal(traversal, expression.span())?,
            edit::Expression::UnaryOp(operation) => {
                let operator = match *operation.operator.value() {
                    UnaryOperator::Neg => UnaryOp::Negate,
                    UnaryOperator::Not => UnaryOp::Not,
                };
                ExpressionKind::Unary(operator, Box::new(self.expression(&operation.expr)?))
            }
            edit::Expression::BinaryOp(operation) => {
                let operator = binary_operator(*operation.operator.value());
                ExpressionKind::Binary(
                    operator,
                    Box::new((self.expression(&operation.lhs_expr)?, self.expression(&operation.rhs_expr)?)),
                )
            }
            edit::Expression::ForExpr(expr) => ExpressionKind::For(Box::new(For {
                key_name: expr.intro.key_var.as_ref().map(|name| Arc::from(name.as_str())),
                value_name: Arc::from(expr.intro.value_var.as_str()),
                collection: self.expression(&expr.intro.collection_expr)?,
                key: expr.key_expr.as_ref().map(|key| self.expression(key)).transpose()?,
                value: self.expression(&expr.value_expr)?,
                condition: expr.cond.as_ref().map(|condition| self.expression(&condition.expr)).transpose()?,
                is_grouping: expr.grouping,
            })),
        };
        Ok(self.new_expression(kind, span))
    }

    fn object_key(&self, key: &ObjectKey) -> ParseResult<Expression> {
        match key {
            ObjectKey::Ident(name) => {
                Ok(self.new_expression(ExpressionKind::Text(Arc::from(name.as_str())), self.span(name.span())))
            }
            ObjectKey::Expression(edit::Expression::Traversal(traversal)) => {
                let detail = "A key with a dot can mean two things: put it in quotes if it is a name, in parentheses if it is a reference.";
                Err(SpanDiagnostic::new(self.span(traversal.span()), "Ambiguous attribute key", detail))
            }
            ObjectKey::Expression(expression) => self.expression(expression),
        }
    }

    fn call(&self, call: &edit::FuncCall) -> ParseResult<ExpressionKind> {
        let name_span = self.span(call.name.name.span());
        let path = call.name.namespace.iter().map(|part| part.as_str()).chain([call.name.name.as_str()]);
        let end = name_span.end as usize;
        let after_paren = self.source.get(end..).and_then(|rest| rest.find('(')).map_or(end, |offset| end + offset + 1);
        let name_and_paren_span =
            self.span_override.unwrap_or(Span { start: name_span.start, end: after_paren as u32 });
        let arguments = self.expressions(call.args.iter())?;
        let name = path.collect::<Vec<_>>().join("::");
        Ok(ExpressionKind::Call(Box::new(Call {
            name,
            name_span: name_and_paren_span,
            arguments,
            expands_last_argument: call.args.expand_final(),
        })))
    }

    fn traversal(
        &self,
        traversal: &edit::Traversal,
        range: Option<std::ops::Range<usize>>,
    ) -> ParseResult<ExpressionKind> {
        let steps = traversal.operators.iter().map(|operator| {
            let span = self.span(operator.span());
            let kind = match operator.value() {
                TraversalOperator::GetAttr(name) => TraversalStepKind::Attribute(Arc::from(name.as_str())),
                TraversalOperator::Index(key) => TraversalStepKind::Index(self.expression(key)?),
                TraversalOperator::LegacyIndex(index) => {
                    let number = Number::parse(&index.value().to_string()).unwrap_or_else(Number::zero);
                    TraversalStepKind::Index(self.new_expression(ExpressionKind::Number(number), span))
                }
                TraversalOperator::AttrSplat(_) => TraversalStepKind::AttributeSplat,
                TraversalOperator::FullSplat(_) => TraversalStepKind::FullSplat,
            };
            Ok(TraversalStep { span, kind })
        });
        let steps: Vec<TraversalStep> = steps.collect::<ParseResult<_>>()?;
        if let edit::Expression::Variable(name) = &traversal.expr {
            let text = format!("${{{}}}", self.slice(range));
            return Ok(ExpressionKind::Reference(Box::new(Reference {
                root: Arc::from(name.as_str()),
                steps,
                text: Arc::from(text),
            })));
        }
        Ok(ExpressionKind::Traversal(Box::new(Traversal { base: self.expression(&traversal.expr)?, steps })))
    }
}

fn binary_operator(operator: BinaryOperator) -> BinaryOp {
    match operator {
        BinaryOperator::Eq => BinaryOp::Equal,
        BinaryOperator::NotEq => BinaryOp::NotEqual,
        BinaryOperator::LessEq => BinaryOp::LessOrEqual,
        BinaryOperator::GreaterEq => BinaryOp::GreaterOrEqual,
        BinaryOperator::Less => BinaryOp::Less,
        BinaryOperator::Greater => BinaryOp::Greater,
        BinaryOperator::Plus => BinaryOp::Add,
        BinaryOperator::Minus => BinaryOp::Subtract,
        BinaryOperator::Mul => BinaryOp::Multiply,
        BinaryOperator::Div => BinaryOp::Divide,
        BinaryOperator::Mod => BinaryOp::Remainder,
        BinaryOperator::And => BinaryOp::And,
        BinaryOperator::Or => BinaryOp::Or,
    }
}

/// Translates an hcl-rs error into a message for the author of the file.
fn diagnostic_from_parser_error(source: &str, error: &parser::Error) -> SpanDiagnostic {
    let mut offset = error.location().offset();
    // At the end of the input, the parser reports the last character instead of the position after it.
    if offset + 1 >= source.len() && error.message().contains("newline") {
        offset = source.len();
    }
    while !source.is_char_boundary(offset) {
        offset -= 1;
    }
    let rest = &source[offset..];
    let line_start = source[..offset].rfind('\n').map_or(0, |newline| newline + 1);
    let before = source[line_start..offset].trim();
    let next = rest.chars().next();
    let word_length = rest.find(|c: char| !(c.is_alphanumeric() || matches!(c, '_' | '-'))).unwrap_or(rest.len());
    let length = if rest.starts_with("...") { 3 } else { word_length.max(next.map_or(0, char::len_utf8)) };
    let span = Span::new(offset, offset + length);
    let message = error.message();
    if message.contains("nesting depth") || message.contains("chained binary operators") {
        return SpanDiagnostic::new(
            span,
            "Nesting too deep",
            "Blocks, expressions and operators are nested too deep here.",
        );
    }
    if message.contains("redefined attribute") {
        let name = &rest[..word_length];
        let detail = format!("The argument {name:?} was already set above. Each argument may be set only once.");
        return SpanDiagnostic::new(span, "Attribute redefined", detail);
    }
    if message.contains("redefined object key") {
        return SpanDiagnostic::new(span, "Duplicate object key", "This key was already set in the same object.");
    }
    if message.contains("escape sequence") || message.contains("unicode") {
        let backslash = source[..offset].rfind('\\').unwrap_or(offset);
        let span = Span::new(backslash, (backslash + 1).max(offset));
        let detail = "The valid escape sequences are \\n, \\r, \\t, \\\", \\\\, \\uNNNN and \\UNNNNNNNN. Write \\\\ for a \
             backslash.";
        return SpanDiagnostic::new(span, "Invalid escape sequence", detail);
    }
    if message.starts_with("invalid expression") || (before.ends_with('=') && !before.ends_with("==")) {
        let detail = "Expected the start of an expression, but found an invalid expression token.";
        return match next {
            None => SpanDiagnostic::new(
                span,
                "Missing expression",
                "Expected the start of an expression, but found the end of the file.",
            ),
            Some('\'') => {
                SpanDiagnostic::new(span, "Invalid character", "Strings need double quotes (\"), not single quotes.")
            }
            _ => SpanDiagnostic::new(span, "Invalid expression", detail),
        };
    }
    if before.is_empty() && !message.contains("structure") {
        return match next {
            Some('"') => {
                let end = rest[1..].find(['"', '\n']).map_or(rest.len(), |end| end + 2);
                SpanDiagnostic::new(
                    Span::new(offset, offset + end),
                    "Invalid argument name",
                    "Argument names must not be quoted.",
                )
            }
            _ if rest.starts_with("...") => {
                let detail = "An argument or block definition is required here.";
                SpanDiagnostic::new(span, MISPLACED_TOKEN, detail)
                    .with_hint("... is a placeholder for omitted lines: replace it with the real ones")
            }
            None => SpanDiagnostic::new(
                span,
                "Unexpected end of file",
                "An argument, a block or a closing brace is required here.",
            ),
            _ => SpanDiagnostic::new(span, MISPLACED_TOKEN, "An argument or block definition is required here."),
        };
    }
    if message.contains("newline") || message.contains("\\n") {
        return match next {
            Some(',') => {
                let detail = "Each argument needs its own line, without a trailing comma.";
                SpanDiagnostic::new(span, "Unexpected comma after argument", detail)
            }
            _ if before.contains('{') && !before.contains('}') => {
                let detail =
                    "The opening brace must be followed by a newline, or by one argument and the closing brace.";
                SpanDiagnostic::new(span, "Invalid single-argument block definition", detail)
            }
            _ if before.ends_with('}') => SpanDiagnostic::new(
                span,
                "Missing newline after block definition",
                "A block definition must end with a newline.",
            ),
            _ => SpanDiagnostic::new(
                span,
                "Missing newline after argument",
                "An argument definition must end with a newline.",
            ),
        };
    }
    if message.starts_with("invalid structure") {
        let detail = "A label in quotes, an opening brace or an equals sign must follow here.";
        return SpanDiagnostic::new(span, "Invalid block definition", detail);
    }
    // If a brace is expected and a string is found, the string is a label that contains a template.
    if next == Some('"') && message.contains('{') {
        let detail = "A label must be a literal string, without ${…}. To compute a job's ID, use id = … instead.";
        return SpanDiagnostic::new(span, "Invalid string literal", detail);
    }
    let found = match next {
        None => "the end of the file".to_owned(),
        Some('\n' | '\r') => "the end of the line".to_owned(),
        Some(_) => format!("{:?}", &rest[..length]),
    };
    SpanDiagnostic::new(span, "Invalid syntax", format!("Found {found}: {message}."))
}
