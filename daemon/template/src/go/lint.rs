//! Checks what Go rejects at parse time and gotmpl does not: unknown functions and variables, and `break` outside a
//! loop.

use std::collections::HashMap;

use gotmpl::parse::{BranchNode, Expr, ListNode, Node, PipeNode, Pos};

use super::Parsed;
use crate::error::{ErrorKind, TemplateError};
use crate::functions;

type Checked = Result<(), TemplateError>;

pub(super) fn check(parsed: &Parsed<'_>) -> Checked {
    let mut bodies: Vec<&ListNode> = parsed.defines.values().chain([&parsed.root]).collect();
    bodies.sort_by_key(|body| body.pos.offset);
    bodies
        .into_iter()
        .try_for_each(|body| Lint { parsed, declared: Vec::new(), counts: HashMap::new(), loops: 0 }.list(body))
}

struct Lint<'a> {
    parsed: &'a Parsed<'a>,
    /// The variables in scope, in declaration order. `counts` has the number of declarations of each name.
    declared: Vec<&'a str>,
    counts: HashMap<&'a str, usize>,
    loops: usize,
}

impl<'a> Lint<'a> {
    fn error(&self, pos: Pos, message: String) -> Checked {
        Err(TemplateError::at(ErrorKind::Syntax, self.parsed.text, pos.offset, message))
    }

    fn list(&mut self, list: &'a ListNode) -> Checked {
        list.nodes.iter().try_for_each(|node| match node {
            Node::List(inner) => self.list(inner),
            Node::Action(action) => self.pipe(&action.pipe),
            Node::If(branch) | Node::With(branch) => self.branch(branch, 0),
            Node::Range(branch) => self.branch(branch, 1),
            Node::Template(call) if !self.parsed.defines.contains_key(call.name.as_str()) => {
                self.error(call.pos, format!("template {:?} not defined", call.name))
            }
            Node::Template(call) => call.pipe.iter().try_for_each(|pipe| self.pipe(pipe)),
            Node::Break(pos) | Node::Continue(pos) if self.loops == 0 => {
                self.error(*pos, "break and continue are only allowed inside range".to_owned())
            }
            Node::Text(_) | Node::Define(_) | Node::Break(_) | Node::Continue(_) => Ok(()),
        })
    }

    fn branch(&mut self, branch: &'a BranchNode, loops: usize) -> Checked {
        let outer = self.declared.len();
        self.pipe(&branch.pipe)?;
        self.loops += loops;
        self.list(&branch.body)?;
        self.loops -= loops;
        branch.else_body.iter().try_for_each(|body| self.list(body))?;
        for name in self.declared.drain(outer..) {
            self.counts.entry(name).and_modify(|count| *count -= 1);
        }
        Ok(())
    }

    fn pipe(&mut self, pipe: &'a PipeNode) -> Checked {
        pipe.commands.iter().flat_map(|command| &command.args).try_for_each(|expr| self.expr(expr))?;
        for name in &pipe.decl {
            if pipe.is_assign {
                self.variable(pipe.pos, name)?;
            } else {
                self.declared.push(name);
                *self.counts.entry(name).or_default() += 1;
            }
        }
        Ok(())
    }

    fn variable(&self, pos: Pos, name: &str) -> Checked {
        if name == "$" || self.counts.get(name).is_some_and(|count| *count > 0) {
            return Ok(());
        }
        self.error(pos, format!("undefined variable {name:?}"))
    }

    fn expr(&mut self, expr: &'a Expr) -> Checked {
        match expr {
            Expr::Identifier(pos, name) => self.function(*pos, name),
            Expr::Variable(pos, name, _) => self.variable(*pos, name),
            Expr::Pipe(_, pipe) => self.pipe(pipe),
            Expr::Chain(_, base, _) => self.expr(base),
            _ => Ok(()),
        }
    }

    fn function(&self, pos: Pos, name: &str) -> Checked {
        if functions::find(name).is_some() || super::eval::SPECIAL_FORMS.contains(&name) {
            return Ok(());
        }
        if let Some(reason) = functions::why_unavailable(name) {
            let message = format!("function {name:?} {reason}");
            return Err(TemplateError::at(ErrorKind::Unsupported, self.parsed.text, pos.offset, message));
        }
        let hint = functions::similar(name).map(|similar| format!("; did you mean {similar:?}?")).unwrap_or_default();
        self.error(pos, format!("function {name:?} not defined{hint}"))
    }
}
