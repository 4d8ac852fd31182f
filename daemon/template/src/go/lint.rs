//! Checks what Go's `text/template` rejects at parse time and the gotmpl crate does not: unknown functions and
//! variables, and `break` outside a loop.

use std::collections::HashMap;

use gotmpl::parse::{BranchNode, Expr, ListNode, Node, PipeNode, Pos};

use super::ParsedTemplate;
use crate::error::{ErrorKind, TemplateError};
use crate::functions;

type LintResult = Result<(), TemplateError>;

pub(super) fn check(parsed: &ParsedTemplate<'_>) -> LintResult {
    let mut bodies: Vec<&ListNode> = parsed.named_templates.values().chain([&parsed.root]).collect();
    bodies.sort_by_key(|body| body.pos.offset);
    bodies.into_iter().try_for_each(|body| {
        Linter { parsed, declared: Vec::new(), declaration_counts: HashMap::new(), loop_depth: 0 }.check_list(body)
    })
}

struct Linter<'a> {
    parsed: &'a ParsedTemplate<'a>,
    /// The variables in scope, in declaration order. `declaration_counts` has the number of declarations of each name.
    declared: Vec<&'a str>,
    declaration_counts: HashMap<&'a str, usize>,
    loop_depth: usize,
}

impl<'a> Linter<'a> {
    fn error(&self, pos: Pos, message: String) -> LintResult {
        Err(TemplateError::at_offset(ErrorKind::Syntax, self.parsed.text, pos.offset, message))
    }

    fn check_list(&mut self, list: &'a ListNode) -> LintResult {
        list.nodes.iter().try_for_each(|node| match node {
            Node::List(inner) => self.check_list(inner),
            Node::Action(action) => self.check_pipe(&action.pipe),
            Node::If(branch) | Node::With(branch) => self.check_branch(branch, 0),
            Node::Range(branch) => self.check_branch(branch, 1),
            Node::Template(call) if !self.parsed.named_templates.contains_key(call.name.as_str()) => {
                self.error(call.pos, format!("template {:?} not defined", call.name))
            }
            Node::Template(call) => call.pipe.iter().try_for_each(|pipe| self.check_pipe(pipe)),
            Node::Break(pos) | Node::Continue(pos) if self.loop_depth == 0 => {
                self.error(*pos, "break and continue are only allowed inside range".to_owned())
            }
            Node::Text(_) | Node::Define(_) | Node::Break(_) | Node::Continue(_) => Ok(()),
        })
    }

    fn check_branch(&mut self, branch: &'a BranchNode, added_loop_depth: usize) -> LintResult {
        let scope_start = self.declared.len();
        self.check_pipe(&branch.pipe)?;
        self.loop_depth += added_loop_depth;
        self.check_list(&branch.body)?;
        self.loop_depth -= added_loop_depth;
        branch.else_body.iter().try_for_each(|body| self.check_list(body))?;
        for name in self.declared.drain(scope_start..) {
            self.declaration_counts.entry(name).and_modify(|count| *count -= 1);
        }
        Ok(())
    }

    fn check_pipe(&mut self, pipe: &'a PipeNode) -> LintResult {
        pipe.commands.iter().flat_map(|command| &command.args).try_for_each(|expr| self.check_expr(expr))?;
        for name in &pipe.decl {
            if pipe.is_assign {
                self.check_variable(pipe.pos, name)?;
            } else {
                self.declared.push(name);
                *self.declaration_counts.entry(name).or_default() += 1;
            }
        }
        Ok(())
    }

    fn check_variable(&self, pos: Pos, name: &str) -> LintResult {
        if name == "$" || self.declaration_counts.get(name).is_some_and(|count| *count > 0) {
            return Ok(());
        }
        self.error(pos, format!("undefined variable {name:?}"))
    }

    fn check_expr(&mut self, expr: &'a Expr) -> LintResult {
        match expr {
            Expr::Identifier(pos, name) => self.check_function(*pos, name),
            Expr::Variable(pos, name, _) => self.check_variable(*pos, name),
            Expr::Pipe(_, pipe) => self.check_pipe(pipe),
            Expr::Chain(_, base, _) => self.check_expr(base),
            _ => Ok(()),
        }
    }

    fn check_function(&self, pos: Pos, name: &str) -> LintResult {
        if functions::find(name).is_some() || super::eval::EVALUATOR_BUILTINS.contains(&name) {
            return Ok(());
        }
        if let Some(reason) = functions::unavailable_reason(name) {
            let message = format!("function {name:?} {reason}");
            return Err(TemplateError::at_offset(ErrorKind::Unsupported, self.parsed.text, pos.offset, message));
        }
        let hint =
            functions::closest_name(name).map(|similar| format!("; did you mean {similar:?}?")).unwrap_or_default();
        self.error(pos, format!("function {name:?} not defined{hint}"))
    }
}
