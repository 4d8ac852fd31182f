//! Evaluates operators and conditionals. `charge_budget` counts their cost, in bytes, against the limit on evaluating
//! one job file.

use super::{Evaluator, Scope};
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::number::Number;
use crate::source::Span;
use crate::tree::{BinaryOp, Expression, ExpressionKind, UnaryOp};
use crate::value::Value;

impl Evaluator<'_> {
    pub(super) fn number_operand(&self, value: &Value, span: Span) -> ParseResult<Number> {
        self.charge_budget(span, value.size())?;
        let number = value.to_number().ok_or_else(|| invalid_operand(value, "a number", span))?;
        self.charge_budget(span, number.cost())?;
        Ok(number)
    }

    pub(super) fn bool_operand(&self, value: &Value, span: Span) -> ParseResult<bool> {
        self.charge_budget(span, value.size())?;
        value.to_bool().ok_or_else(|| invalid_operand(value, "a bool", span))
    }

    pub(super) fn evaluate_unary(
        &self,
        operator: UnaryOp,
        expression: &Expression,
        span: Span,
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        let value = self.evaluate(expression, scope)?;
        self.charge_budget(span, 48)?;
        match operator {
            UnaryOp::Negate => Ok(Value::Number(self.number_operand(&value, expression.span)?.negate())),
            UnaryOp::Not => Ok(Value::Bool(!self.bool_operand(&value, expression.span)?)),
        }
    }

    pub(super) fn evaluate_binary(
        &self,
        operator: BinaryOp,
        left: &Expression,
        right: &Expression,
        span: Span,
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        let first = self.evaluate(left, scope)?;
        if let BinaryOp::And | BinaryOp::Or = operator {
            let first = self.bool_operand(&first, left.span)?;
            if first == (operator == BinaryOp::Or) {
                return Ok(Value::Bool(first));
            }
            let second = self.evaluate(right, scope)?;
            return Ok(Value::Bool(self.bool_operand(&second, right.span)?));
        }
        let second = self.evaluate(right, scope)?;
        if let BinaryOp::Equal | BinaryOp::NotEqual = operator {
            self.charge_budget(span, first.size().min(second.size()))?;
            return Ok(Value::Bool(first.strictly_equals(&second) == (operator == BinaryOp::Equal)));
        }
        let (a, b) = (self.number_operand(&first, left.span)?, self.number_operand(&second, right.span)?);
        self.charge_budget(span, 256)?;
        let result = match operator {
            BinaryOp::Less => return Ok(Value::Bool(a < b)),
            BinaryOp::LessOrEqual => return Ok(Value::Bool(a <= b)),
            BinaryOp::Greater => return Ok(Value::Bool(a > b)),
            BinaryOp::GreaterOrEqual => return Ok(Value::Bool(a >= b)),
            BinaryOp::Add => a.add(&b),
            BinaryOp::Subtract => a.subtract(&b),
            BinaryOp::Multiply => a.multiply(&b),
            BinaryOp::Divide if b.is_zero() => {
                return Err(SpanDiagnostic::new(right.span, "Division by zero", "Can't divide by zero."));
            }
            BinaryOp::Divide => a.divide(&b),
            BinaryOp::Remainder if b.is_zero() => {
                return Err(SpanDiagnostic::new(
                    right.span,
                    "Division by zero",
                    "Can't take the remainder of a division by zero.",
                ));
            }
            _ => a.remainder(&b),
        };
        result
            .map(Value::Number)
            .ok_or_else(|| SpanDiagnostic::new(span, "Operation failed", "The result has too many digits."))
    }

    pub(super) fn evaluate_conditional(
        &self,
        condition: &Expression,
        if_true: &Expression,
        if_false: &Expression,
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        let value = self.evaluate(condition, scope)?;
        if value.is_null() {
            return Err(SpanDiagnostic::new(
                condition.span,
                "Null condition",
                "A condition is true or false, but this one is null.",
            ));
        }
        let Some(is_true) = value.to_bool() else {
            let detail = format!("A condition is true or false, but this one is a {}.", value.type_name());
            return Err(SpanDiagnostic::new(condition.span, "Incorrect condition type", detail));
        };
        let (taken_branch, other_branch) = if is_true { (if_true, if_false) } else { (if_false, if_true) };
        let value = self.evaluate(taken_branch, scope)?;
        // Both branches have one type, so a number is converted if the other branch is a string. Errors in the other
        // branch are ignored.
        if let (Value::Number(_) | Value::Bool(_), ExpressionKind::Text(_) | ExpressionKind::Template(_)) =
            (&value, &other_branch.kind)
            && let Some(text) = value.to_text()
        {
            return Ok(Value::Text(text));
        }
        Ok(value)
    }
}

fn invalid_operand(value: &Value, expected: &str, span: Span) -> SpanDiagnostic {
    let detail = match value {
        Value::Text(text) if text.starts_with("${") => {
            format!(
                "Unsuitable value for this operand: {expected} is required, but {text} is known only where the task runs."
            )
        }
        Value::Null => format!("Unsuitable value for this operand: {expected} is required, but this is null."),
        other => {
            format!("Unsuitable value for this operand: {expected} is required, but this is a {}.", other.type_name())
        }
    };
    SpanDiagnostic::new(span, "Invalid operand", detail)
}
