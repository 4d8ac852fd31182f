//! The unevaluated syntax tree that HCL2, HCL1 and JSON files share.
//!
//! Spans point into the file. An expression parsed from a JSON string has the span of that string.

use std::sync::Arc;

use crate::number::Number;
use crate::source::Span;

/// The contents of a file or block.
#[derive(Debug, Default)]
pub struct Body {
    pub items: Vec<Item>,
}

#[derive(Debug)]
pub enum Item {
    Attribute(Attribute),
    Block(Block),
}

#[derive(Debug)]
pub struct Attribute {
    pub name: String,
    pub name_span: Span,
    /// Name and value.
    pub span: Span,
    pub value: Expression,
}

#[derive(Debug)]
pub struct Block {
    pub kind: String,
    pub kind_span: Span,
    pub labels: Vec<Label>,
    /// The opening brace.
    pub brace_span: Span,
    pub body: Body,
}

impl Block {
    /// Type and labels.
    pub fn header_span(&self) -> Span {
        self.labels.last().map_or(self.kind_span, |label| self.kind_span.to(label.span))
    }
}

#[derive(Debug, Clone)]
pub struct Label {
    pub text: String,
    pub span: Span,
}

#[derive(Debug)]
pub struct Expression {
    pub span: Span,
    pub kind: ExpressionKind,
}

#[derive(Debug)]
pub enum ExpressionKind {
    Null,
    Bool(bool),
    Number(Number),
    Text(Arc<str>),
    Template(Vec<TemplatePart>),
    List(Vec<Expression>),
    /// An object as written; a bare word as key is a `Text`.
    Object(Vec<(Expression, Expression)>),
    Reference(Box<Reference>),
    Traversal(Box<Traversal>),
    Call(Box<Call>),
    Unary(UnaryOp, Box<Expression>),
    Binary(BinaryOp, Box<(Expression, Expression)>),
    Conditional(Box<(Expression, Expression, Expression)>),
    For(Box<For>),
}

/// A variable with its traversal, such as `var.x[0].y`.
#[derive(Debug)]
pub struct Reference {
    pub root: Arc<str>,
    pub steps: Vec<TraversalStep>,
    /// The source text, which stays in the job if the name is a runtime variable such as `${attr.kernel.name}`.
    pub text: Arc<str>,
}

/// A traversal applied to the result of an expression.
#[derive(Debug)]
pub struct Traversal {
    pub base: Expression,
    pub steps: Vec<TraversalStep>,
}

#[derive(Debug)]
pub struct TraversalStep {
    pub span: Span,
    pub kind: TraversalStepKind,
}

#[derive(Debug)]
pub enum TraversalStepKind {
    Attribute(Arc<str>),
    Index(Expression),
    /// `.*`: the attributes after it are taken from each element.
    AttributeSplat,
    /// `[*]`: everything after it is taken from each element.
    FullSplat,
}

#[derive(Debug)]
pub struct Call {
    pub name: String,
    /// The name and the opening parenthesis.
    pub name_span: Span,
    pub arguments: Vec<Expression>,
    /// `f(list...)`
    pub expands_last_argument: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnaryOp {
    Negate,
    Not,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BinaryOp {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    And,
    Or,
}

#[derive(Debug)]
pub struct For {
    pub key_name: Option<Arc<str>>,
    pub value_name: Arc<str>,
    pub collection: Expression,
    /// Present in the object form.
    pub key: Option<Expression>,
    pub value: Expression,
    pub condition: Option<Expression>,
    /// `=> value...`
    pub is_grouping: bool,
}

/// A part of a template.
#[derive(Debug)]
pub enum TemplatePart {
    Text(String),
    Value(Expression),
    If(Expression, Vec<TemplatePart>, Vec<TemplatePart>),
    For(TemplateFor),
}

#[derive(Debug)]
pub struct TemplateFor {
    pub key_name: Option<Arc<str>>,
    pub value_name: Arc<str>,
    pub collection: Expression,
    pub body: Vec<TemplatePart>,
}
