//! Evaluates expressions of the syntax tree.
//!
//! An unknown name such as `attr.kernel.name` or `NOMAD_PORT_http` stays in the job as text, for the Nomad client to
//! interpolate. Every value and call is charged, in bytes, to one budget, which bounds the work.

mod access;
mod loops;
mod operators;

pub(crate) use access::get_element;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::value::Time;

use crate::FileAccess;
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::functions;
use crate::source::Span;
use crate::tree::{Expression, ExpressionKind, Traversal};
use crate::value::{MAX_DEPTH, MAX_VALUE_BYTES, Value};

/// The evaluation budget: the total size of the values that one file may compute.
const MAX_ALLOCATED_BYTES: u64 = 192 << 20;
/// The maximum depth of evaluation, including locals that refer to other locals.
const MAX_RECURSION: u32 = 200;

/// The variables in scope, by name.
pub(crate) struct Scope<'s> {
    bindings: &'s [(Arc<str>, Value)],
    parent: Option<&'s Scope<'s>>,
}

impl<'s> Scope<'s> {
    pub fn root(bindings: &'s [(Arc<str>, Value)]) -> Self {
        Self { bindings, parent: None }
    }

    pub fn child(&'s self, bindings: &'s [(Arc<str>, Value)]) -> Self {
        Scope { bindings, parent: Some(self) }
    }

    fn get(&self, name: &str) -> Option<&Value> {
        let mut scope = Some(self);
        while let Some(current) = scope {
            if let Some((_, value)) = current.bindings.iter().find(|(bound_name, _)| &**bound_name == name) {
                return Some(value);
            }
            scope = current.parent;
        }
        None
    }
}

/// A local value, evaluated on first use.
pub(crate) struct Local<'t> {
    pub expression: &'t Expression,
    pub state: LocalState,
}

#[derive(Clone)]
pub(crate) enum LocalState {
    Pending,
    Evaluating,
    Evaluated(Value),
    Failed,
}

/// The treatment of an unknown name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownNamePolicy {
    /// It stays as text for the client.
    KeepAsText,
    /// It is an error, as in variable files.
    Error,
}

/// The external inputs of functions, and the evaluation budget.
pub(crate) struct FunctionContext<'a> {
    pub files: Option<&'a dyn FileAccess>,
    pub now: Time,
    pub seed: u64,
    used_bytes: Cell<u64>,
    counter: Cell<u64>,
}

impl FunctionContext<'_> {
    /// Charges work to the budget, and fails if that is exhausted.
    pub fn charge_budget(&self, bytes: u64) -> Result<(), String> {
        let used_bytes = self.used_bytes.get().saturating_add(bytes);
        self.used_bytes.set(used_bytes);
        if used_bytes <= MAX_ALLOCATED_BYTES {
            Ok(())
        } else {
            Err(format!("this file computes more than {} MiB of values", MAX_ALLOCATED_BYTES >> 20))
        }
    }

    /// Returns a deterministic counter that differs for each call.
    pub fn next_random_counter(&self) -> u64 {
        let count = self.counter.get();
        self.counter.set(count + 1);
        count
    }
}

/// Evaluates the expressions of one set of files, with one budget.
pub(crate) struct Evaluator<'a> {
    pub context: FunctionContext<'a>,
    pub unknown_names: Cell<UnknownNamePolicy>,
    pub variables: RefCell<Option<Value>>,
    pub locals: RefCell<Option<BTreeMap<String, Local<'a>>>>,
    /// Errors inside of `locals` blocks, reported once.
    pub locals_block_diagnostics: RefCell<Vec<SpanDiagnostic>>,
    depth: Cell<u32>,
}

/// The summary that marks a diagnostic as already reported.
pub(crate) const ALREADY_REPORTED: &str = "";

impl<'a> Evaluator<'a> {
    pub fn new(files: Option<&'a dyn FileAccess>, now: Time, seed: u64) -> Self {
        Self {
            context: FunctionContext { files, now, seed, used_bytes: Cell::new(0), counter: Cell::new(0) },
            unknown_names: Cell::new(UnknownNamePolicy::KeepAsText),
            variables: RefCell::new(None),
            locals: RefCell::new(None),
            locals_block_diagnostics: RefCell::new(Vec::new()),
            depth: Cell::new(0),
        }
    }

    pub fn charge_budget(&self, span: Span, bytes: u64) -> ParseResult<()> {
        self.context
            .charge_budget(bytes)
            .map_err(|detail| SpanDiagnostic::new(span, "Too much work", format!("Evaluation stopped: {detail}.")))
    }

    /// Charges a value to the budget, and rejects it if it is too large or too deep.
    fn check_limits(&self, span: Span, value: Value) -> ParseResult<Value> {
        if value.size() > MAX_VALUE_BYTES || value.depth() > MAX_DEPTH {
            let detail = format!("A value may take {} MiB and be nested {MAX_DEPTH} deep.", MAX_VALUE_BYTES >> 20);
            return Err(SpanDiagnostic::new(span, "Value too large", detail));
        }
        self.charge_budget(span, value.size())?;
        Ok(value)
    }

    pub fn evaluate(&self, expression: &Expression, scope: &Scope<'_>) -> ParseResult<Value> {
        let depth = self.depth.get();
        if depth >= MAX_RECURSION {
            return Err(SpanDiagnostic::new(
                expression.span,
                "Nesting too deep",
                "Expressions that refer to each other are nested too deep here.",
            ));
        }
        self.charge_budget(expression.span, 8)?;
        self.depth.set(depth + 1);
        let result = self.evaluate_kind(expression, scope);
        self.depth.set(depth);
        result
    }

    fn evaluate_kind(&self, expression: &Expression, scope: &Scope<'_>) -> ParseResult<Value> {
        let span = expression.span;
        match &expression.kind {
            ExpressionKind::Null => Ok(Value::Null),
            ExpressionKind::Bool(bool) => Ok(Value::Bool(*bool)),
            ExpressionKind::Number(number) => {
                self.charge_budget(span, 48)?;
                Ok(Value::Number(number.clone()))
            }
            ExpressionKind::Text(text) => {
                self.charge_budget(span, 24)?;
                Ok(Value::Text(Arc::clone(text)))
            }
            ExpressionKind::Template(parts) => {
                let mut text = String::new();
                self.render_template(parts, scope, span, &mut text)?;
                self.check_limits(span, Value::text(text))
            }
            ExpressionKind::List(items) => {
                let items = items.iter().map(|item| self.evaluate(item, scope)).collect::<ParseResult<_>>()?;
                self.check_limits(span, Value::tuple(items))
            }
            ExpressionKind::Object(items) => {
                let mut object = BTreeMap::new();
                for (key, value) in items {
                    let key = self.evaluate_key(key, scope)?;
                    object.insert(key, self.evaluate(value, scope)?);
                }
                self.check_limits(span, Value::object(object))
            }
            ExpressionKind::Reference(reference) => self.evaluate_reference(reference, span, scope),
            ExpressionKind::Traversal(access) => {
                let Traversal { base, steps } = &**access;
                let value = self.evaluate(base, scope)?;
                self.apply_steps(value, steps, scope)
            }
            ExpressionKind::Call(call) => {
                let value = functions::call(self, call, span, scope)?;
                self.check_limits(span, value)
            }
            ExpressionKind::Unary(operator, operand) => self.evaluate_unary(*operator, operand, span, scope),
            ExpressionKind::Binary(operator, sides) => self.evaluate_binary(*operator, &sides.0, &sides.1, span, scope),
            ExpressionKind::Conditional(parts) => self.evaluate_conditional(&parts.0, &parts.1, &parts.2, scope),
            ExpressionKind::For(for_expr) => {
                let value = self.evaluate_for(for_expr, scope)?;
                self.check_limits(span, value)
            }
        }
    }

    fn evaluate_key(&self, key: &Expression, scope: &Scope<'_>) -> ParseResult<Arc<str>> {
        match self.evaluate(key, scope)? {
            Value::Null => Err(SpanDiagnostic::new(key.span, "Null value as key", "A key cannot be null.")),
            value => value.to_text().ok_or_else(|| {
                SpanDiagnostic::new(
                    key.span,
                    "Incorrect key type",
                    format!("A key is a string, but this is a {}.", value.type_name()),
                )
            }),
        }
    }
}
