//! Evaluates the syntax tree of a Go template. As in Go, `dot` is the current value, `{{ . }}`. `scratch` is
//! consul-template's temporary key-value store, and a `RenderPass` is one attempt to render with the data fetched so
//! far.

use std::collections::BTreeMap;

use gotmpl::parse::{BranchNode, Expr, ListNode, Node, Number, PipeNode, Pos, SmolStr};

use super::{ParsedTemplate, fields};
use crate::error::{CallError, ErrorKind, TemplateError};
use crate::functions;
use crate::limits::{MAX_CALL_DEPTH, MAX_EVALUATION_STEPS, MAX_OUTPUT_BYTES, output_too_large};
use crate::pass::RenderPass;
use crate::value::Value;

/// Functions that need the evaluator: the first two do not evaluate all of their arguments.
pub(super) const EVALUATOR_BUILTINS: [&str; 3] = ["and", "or", "executeTemplate"];

type EvalResult<T = Value> = Result<T, TemplateError>;

pub(crate) fn render(parsed: &ParsedTemplate<'_>, render_pass: &RenderPass) -> EvalResult<Vec<u8>> {
    let mut evaluator = Evaluator {
        parsed,
        render_pass,
        output: Vec::new(),
        variables: Vec::new(),
        scratch: BTreeMap::new(),
        steps: 0,
        depth: 0,
    };
    evaluator.eval_template(&parsed.root, Value::Nil)?;
    Ok(evaluator.output)
}

#[derive(Clone, Copy, PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

struct Evaluator<'a> {
    parsed: &'a ParsedTemplate<'a>,
    render_pass: &'a RenderPass,
    output: Vec<u8>,
    variables: Vec<(&'a str, Value)>,
    scratch: BTreeMap<String, Value>,
    steps: u64,
    depth: usize,
}

impl<'a> Evaluator<'a> {
    fn error(&self, pos: Pos, message: impl Into<String>) -> TemplateError {
        TemplateError::at_offset(ErrorKind::Execution, self.parsed.text, pos.offset, message)
    }

    fn limit_error(&self, pos: Pos, message: String) -> TemplateError {
        TemplateError::at_offset(ErrorKind::Limit, self.parsed.text, pos.offset, message)
    }

    fn eval_template(&mut self, body: &'a ListNode, dot: Value) -> EvalResult<()> {
        let outer_variables = std::mem::replace(&mut self.variables, vec![("$", dot.clone())]);
        self.eval_list(body, &dot)?;
        self.variables = outer_variables;
        Ok(())
    }

    fn eval_named_template(&mut self, pos: Pos, name: &str, dot: Value) -> EvalResult<()> {
        let body = self
            .parsed
            .named_templates
            .get(name)
            .ok_or_else(|| self.error(pos, format!("template {name:?} not defined")))?;
        self.eval_template(body, dot)
    }

    fn eval_list(&mut self, list: &'a ListNode, dot: &Value) -> EvalResult<Flow> {
        self.steps += 1 + list.nodes.len() as u64;
        if self.steps > MAX_EVALUATION_STEPS {
            return Err(
                self.limit_error(list.pos, format!("the template takes more than {MAX_EVALUATION_STEPS} steps"))
            );
        }
        if self.depth >= MAX_CALL_DEPTH {
            return Err(
                self.limit_error(list.pos, format!("blocks and templates nest more than {MAX_CALL_DEPTH} deep"))
            );
        }
        self.depth += 1;
        let mut flow = Flow::Next;
        for node in &list.nodes {
            flow = self.eval_node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.depth -= 1;
        Ok(flow)
    }

    fn eval_node(&mut self, node: &'a Node, dot: &Value) -> EvalResult<Flow> {
        match node {
            Node::Text(text) => self.write(text.text.as_bytes())?,
            Node::Action(action) => match self.eval_pipe(&action.pipe, dot)? {
                value if !action.pipe.decl.is_empty() => self.bind(&action.pipe, [value]),
                Value::Nil => self.write(b"<no value>")?,
                Value::Bytes(bytes) => self.write(&bytes)?,
                value => self.write(value.to_string().as_bytes())?,
            },
            Node::List(list) => return self.eval_list(list, dot),
            Node::If(branch) => return self.eval_conditional(branch, dot, |_| dot.clone()),
            Node::With(branch) => return self.eval_conditional(branch, dot, |value| value),
            Node::Range(branch) => return self.eval_range(branch, dot),
            Node::Template(call) => {
                let argument = call.pipe.as_ref().map_or(Ok(Value::Nil), |pipe| self.eval_pipe(pipe, dot))?;
                self.eval_named_template(call.pos, &call.name, argument)?;
            }
            Node::Define(_) => {}
            Node::Break(_) => return Ok(Flow::Break),
            Node::Continue(_) => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    fn write(&mut self, bytes: &[u8]) -> EvalResult<()> {
        if self.output.len() + bytes.len() > MAX_OUTPUT_BYTES {
            return Err(output_too_large());
        }
        self.output.extend_from_slice(bytes);
        Ok(())
    }

    /// Declares or assigns the variables of a pipeline.
    fn bind(&mut self, pipe: &'a PipeNode, values: impl IntoIterator<Item = Value>) {
        for (name, value) in pipe.decl.iter().zip(values) {
            if !pipe.is_assign {
                self.variables.push((name, value));
            } else if let Some((_, slot)) = self.variables.iter_mut().rfind(|(declared, _)| name == declared) {
                *slot = value;
            }
        }
    }

    fn eval_conditional(
        &mut self,
        branch: &'a BranchNode,
        dot: &Value,
        body_dot: impl FnOnce(Value) -> Value,
    ) -> EvalResult<Flow> {
        let scope_start = self.variables.len();
        let value = self.eval_pipe(&branch.pipe, dot)?;
        self.bind(&branch.pipe, [value.clone()]);
        let flow = match &branch.else_body {
            _ if value.is_truthy() => self.eval_list(&branch.body, &body_dot(value))?,
            Some(body) => self.eval_list(body, dot)?,
            None => Flow::Next,
        };
        self.variables.truncate(scope_start);
        Ok(flow)
    }

    fn eval_range(&mut self, branch: &'a BranchNode, dot: &Value) -> EvalResult<Flow> {
        let scope_start = self.variables.len();
        let value = self.eval_pipe(&branch.pipe, dot)?;
        let pairs: Box<dyn Iterator<Item = (Value, Value)>> = match &value {
            Value::Nil => Box::new(std::iter::empty()),
            Value::Int(count) => Box::new((0..*count).map(|index| (index.into(), index.into()))),
            Value::List(items) => Box::new(items.iter().enumerate().map(|(index, item)| (index.into(), item.clone()))),
            Value::Map(map) => Box::new(map.pairs().into_iter()),
            other => return Err(self.error(branch.pos, format!("range can't iterate over a {}", other.type_name()))),
        };
        let mut is_empty = true;
        for (key, item) in pairs {
            is_empty = false;
            self.bind(&branch.pipe, [key, item.clone()].into_iter().skip(usize::from(branch.pipe.decl.len() == 1)));
            let flow = self.eval_list(&branch.body, &item)?;
            self.variables.truncate(scope_start);
            if flow == Flow::Break {
                break;
            }
        }
        let Some(body) = branch.else_body.as_ref().filter(|_| is_empty) else { return Ok(Flow::Next) };
        self.bind(&branch.pipe, [value.clone(), value]);
        let flow = self.eval_list(body, dot)?;
        self.variables.truncate(scope_start);
        Ok(flow)
    }

    fn eval_pipe(&mut self, pipe: &'a PipeNode, dot: &Value) -> EvalResult {
        let mut piped = None;
        for command in &pipe.commands {
            if let Some((head, arguments)) = command.args.split_first() {
                piped = Some(self.eval_expr(head, arguments, piped, dot)?);
            }
        }
        Ok(piped.unwrap_or(Value::Nil))
    }

    fn eval_arguments(&mut self, exprs: &'a [Expr], piped: Option<Value>, dot: &Value) -> EvalResult<Vec<Value>> {
        exprs.iter().map(|expr| self.eval_expr(expr, &[], None, dot)).chain(piped.map(Ok)).collect()
    }

    fn eval_expr(&mut self, expr: &'a Expr, arguments: &'a [Expr], piped: Option<Value>, dot: &Value) -> EvalResult {
        let (base, path): (Value, &[SmolStr]) = match expr {
            Expr::Identifier(pos, name) => return self.eval_call(*pos, name, arguments, piped, dot),
            Expr::Dot(_) => (dot.clone(), &[]),
            Expr::Field(_, path) => (dot.clone(), path),
            Expr::Variable(pos, name, path) => match self.variables.iter().rfind(|(declared, _)| name == declared) {
                Some((_, value)) => (value.clone(), path),
                None => return Err(self.error(*pos, format!("undefined variable {name:?}"))),
            },
            Expr::Chain(_, base, path) => (self.eval_expr(base, &[], None, dot)?, path),
            Expr::Pipe(_, pipe) => (self.eval_pipe(pipe, dot)?, &[]),
            Expr::String(_, text) => (Value::from(&**text), &[]),
            Expr::Number(_, Number::Int(number)) => (Value::Int(*number), &[]),
            Expr::Number(_, Number::Float(number)) => (Value::Float(*number), &[]),
            Expr::Number(pos, Number::Uint(number)) => return Err(self.error(*pos, format!("{number} overflows int"))),
            Expr::Bool(_, value) => (Value::Bool(*value), &[]),
            Expr::Nil(_) => (Value::Nil, &[]),
        };
        let arguments = self.eval_arguments(arguments, piped, dot)?;
        if path.is_empty() && !arguments.is_empty() {
            return Err(self.error(expr.pos(), "can't give an argument to something that is not a function"));
        }
        path.iter().enumerate().try_fold(base, |receiver, (index, name)| {
            let arguments = if index + 1 == path.len() { arguments.as_slice() } else { &[] };
            let result = match receiver {
                Value::Scratch => fields::scratch_method(&mut self.scratch, name, self.render_pass, arguments),
                _ => fields::resolve_field(&receiver, name, self.render_pass, arguments),
            };
            result.map_err(|CallError(message)| self.error(expr.pos(), message))
        })
    }

    fn eval_call(
        &mut self,
        pos: Pos,
        name: &str,
        arguments: &'a [Expr],
        piped: Option<Value>,
        dot: &Value,
    ) -> EvalResult {
        let call_error = |this: &Self, error: CallError| this.error(pos, format!("error calling {name}: {error}"));
        if matches!(name, "and" | "or") {
            let mut last = None;
            for argument in arguments {
                let value = self.eval_expr(argument, &[], None, dot)?;
                if value.is_truthy() == (name == "or") {
                    return Ok(value);
                }
                last = Some(value);
            }
            return piped.or(last).ok_or_else(|| call_error(self, CallError::new("want at least 1 argument, got 0")));
        }
        let arguments = self.eval_arguments(arguments, piped, dot)?;
        self.render_pass.check_function_enabled(name).map_err(|error| call_error(self, error))?;
        let Some(function) = functions::find(name) else { return self.execute_template(pos, &arguments) };
        let value = function.call(self.render_pass, &arguments).map_err(|error| call_error(self, error))?;
        // The output limit is not enough: a string in a variable can keep doubling without ever being written.
        if value.as_bytes().is_some_and(|bytes| bytes.len() > MAX_OUTPUT_BYTES) {
            return Err(
                self.limit_error(pos, format!("the result of {name} is larger than {} MiB", MAX_OUTPUT_BYTES >> 20))
            );
        }
        Ok(value)
    }

    fn execute_template(&mut self, pos: Pos, arguments: &[Value]) -> EvalResult {
        let (name, dot) = match arguments {
            [Value::Str(name)] => (name, Value::Nil),
            [Value::Str(name), dot] => (name, dot.clone()),
            _ => return Err(self.error(pos, "executeTemplate takes the name of a template and at most one value")),
        };
        let outer_output = std::mem::take(&mut self.output);
        self.eval_named_template(pos, name, dot)?;
        Ok(Value::from_bytes(std::mem::replace(&mut self.output, outer_output)))
    }
}
