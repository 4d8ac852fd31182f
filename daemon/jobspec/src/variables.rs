//! Resolves the variables and locals of a file: declarations, supplied values, types and validation rules.
//!
//! In increasing precedence: default, environment, variable files in order, inline content, flags.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_text::closest_match;

use crate::diagnostic::{Diagnostic, SpanDiagnostic};
use crate::evaluate::{Evaluator, Local, LocalState, Scope, UnknownNamePolicy};
use crate::source::{File, Span};
use crate::tree::{Attribute, Block, Body, Expression, ExpressionKind, Item};
use crate::types::Type;
use crate::value::Value;
use crate::{Options, hcl2, json_body};

/// The prefix of environment variables that set a variable.
pub(crate) const ENV_PREFIX: &str = "NOMAD_VAR_";

struct Declaration<'t> {
    span: Span,
    value_type: Option<Type>,
    value: Option<Value>,
    validations: Vec<&'t Block>,
}

pub(crate) struct Resolver<'c, 'a> {
    file: &'c File<'c>,
    evaluator: &'c Evaluator<'a>,
    declarations: BTreeMap<String, Declaration<'a>>,
    diagnostics: Vec<Diagnostic>,
    pub warnings: Vec<String>,
}

/// The variables' values, and warnings.
pub(crate) type ValuesAndWarnings = (BTreeMap<String, Value>, Vec<String>);

/// Reads variables and locals into the evaluator.
pub(crate) fn resolve<'a>(
    body: &'a Body,
    file: &File<'_>,
    options: &Options<'_>,
    evaluator: &Evaluator<'a>,
) -> Result<ValuesAndWarnings, Vec<Diagnostic>> {
    let mut resolver =
        Resolver { file, evaluator, declarations: BTreeMap::new(), diagnostics: Vec::new(), warnings: Vec::new() };
    let mut locals = BTreeMap::new();
    for item in &body.items {
        let Item::Block(block) = item else { continue };
        match block.kind.as_str() {
            "variable" => resolver.declare(block),
            "variables" => resolver.declare_from_variables_block(block),
            "locals" => resolver.declare_locals(block, &mut locals),
            _ => {}
        }
    }
    resolver.apply_inputs(options);
    resolver.check_values();
    if !resolver.diagnostics.is_empty() {
        return Err(resolver.diagnostics);
    }
    let values: BTreeMap<String, Value> = resolver
        .declarations
        .iter()
        .map(|(name, declaration)| (name.clone(), declaration.value.clone().unwrap_or(Value::Null)))
        .collect();
    *evaluator.variables.borrow_mut() =
        Some(Value::object(values.iter().map(|(name, value)| (Arc::from(name.as_str()), value.clone())).collect()));
    *evaluator.locals.borrow_mut() = Some(locals);
    Ok((values, resolver.warnings))
}

impl<'a> Resolver<'_, 'a> {
    fn report(&mut self, diagnostic: SpanDiagnostic) {
        self.diagnostics.push(Diagnostic::from_span_diagnostic(self.file, diagnostic));
    }

    fn declare(&mut self, block: &'a Block) {
        let [label] = &*block.labels else {
            let span = block.labels.get(1).map_or(block.brace_span, |label| label.span);
            return self.report(SpanDiagnostic::new(
                span,
                "Missing name for variable",
                "All variable blocks must have 1 labels (name).",
            ));
        };
        let mut declaration =
            Declaration { span: block.header_span(), value_type: None, value: None, validations: Vec::new() };
        let mut default = None;
        for item in &block.body.items {
            match item {
                Item::Attribute(attribute) => match attribute.name.as_str() {
                    "default" => default = Some(&attribute.value),
                    "type" => match self.parse_type(&attribute.value) {
                        Ok(value_type) => declaration.value_type = Some(value_type),
                        Err(diagnostic) => self.report(diagnostic),
                    },
                    "description" => {}
                    name => {
                        let mut detail = format!("An argument named {name:?} is not expected here.");
                        if let Some(suggestion) = closest_match(name, ["default", "type", "description"]) {
                            detail.push_str(&format!(" Did you mean {suggestion:?}?"));
                        }
                        self.report(SpanDiagnostic::new(attribute.name_span, "Unsupported argument", detail));
                    }
                },
                Item::Block(rule) if rule.kind == "validation" => declaration.validations.push(rule),
                Item::Block(other) => {
                    let detail = format!("Blocks of type {:?} are not expected here.", other.kind);
                    self.report(SpanDiagnostic::new(other.kind_span, "Unsupported block type", detail));
                }
            }
        }
        if let Some(expression) = default {
            declaration.value = self.evaluate_default(expression, declaration.value_type.as_ref());
            if declaration.value.is_none() {
                // The error is already reported, so the variable must not also be reported as unset.
                declaration.value = Some(Value::Null);
            }
        }
        self.insert(&label.text, declaration);
    }

    fn parse_type(&self, expression: &Expression) -> crate::diagnostic::ParseResult<Type> {
        // In JSON the type is a string.
        if let ExpressionKind::Text(text) = &expression.kind {
            return Type::parse(&hcl2::parse_expression(text, Some(expression.span))?, self.evaluator);
        }
        Type::parse(expression, self.evaluator)
    }

    fn evaluate_default(&mut self, expression: &Expression, value_type: Option<&Type>) -> Option<Value> {
        // Other variables are not known yet: a reference would stay in the job as text.
        self.evaluator.unknown_names.set(UnknownNamePolicy::Error);
        let value = self.evaluator.evaluate(expression, &Scope::root(&[]));
        self.evaluator.unknown_names.set(UnknownNamePolicy::KeepAsText);
        let result = value.and_then(|value| match value_type {
            None => Ok(value),
            Some(value_type) => value_type.convert(&value).map_err(|mismatch| {
                let detail = format!(
                    "This default value is not compatible with the variable's type constraint: {}.",
                    mismatch.message()
                );
                SpanDiagnostic::new(expression.span, "Invalid default value for variable", detail)
            }),
        });
        result.map_err(|diagnostic| self.report(diagnostic)).ok()
    }

    fn declare_from_variables_block(&mut self, block: &'a Block) {
        for item in &block.body.items {
            match item {
                Item::Attribute(attribute) => {
                    let value = self.evaluate_default(&attribute.value, None).or(Some(Value::Null));
                    self.insert(
                        &attribute.name,
                        Declaration { span: attribute.name_span, value_type: None, value, validations: Vec::new() },
                    );
                }
                Item::Block(other) => {
                    let detail = "Only arguments (name = default) are allowed in a variables block.";
                    self.report(SpanDiagnostic::new(other.kind_span, "Unsupported block type", detail));
                }
            }
        }
    }

    fn insert(&mut self, name: &str, mut declaration: Declaration<'a>) {
        if let Some(previous) = self.declarations.get(name) {
            let detail =
                format!("A variable named {name:?} is already declared at {}.", self.file.format_span(previous.span));
            return self.report(SpanDiagnostic::new(declaration.span, "Duplicate variable", detail));
        }
        // A value that overrides a numeric default is a number too, so that `var.n == 3` holds with `-var n=3`.
        declaration.value_type =
            declaration.value_type.or_else(|| declaration.value.as_ref().map(Type::infer_from_default));
        self.declarations.insert(name.to_owned(), declaration);
    }

    fn declare_locals(&mut self, block: &'a Block, locals: &mut BTreeMap<String, Local<'a>>) {
        for item in &block.body.items {
            match item {
                Item::Attribute(attribute) if locals.contains_key(&attribute.name) => {
                    let detail = format!("The local value {:?} is defined more than once.", attribute.name);
                    self.report(SpanDiagnostic::new(attribute.name_span, "Duplicate value in locals", detail));
                }
                Item::Attribute(attribute) => {
                    locals.insert(
                        attribute.name.clone(),
                        Local { expression: &attribute.value, state: LocalState::Pending },
                    );
                }
                Item::Block(other) => {
                    self.report(SpanDiagnostic::new(
                        other.kind_span,
                        "Unsupported block type",
                        "Only arguments (name = value) are allowed in a locals block.",
                    ));
                }
            }
        }
    }

    fn apply_inputs(&mut self, options: &Options<'_>) {
        let inputs = &options.variables;
        for (name, text) in &inputs.env {
            if let Some(name) = name.strip_prefix(ENV_PREFIX).filter(|name| self.declarations.contains_key(*name)) {
                self.set_from_text(name, text, &format!("the environment variable {ENV_PREFIX}{name}"));
            }
        }
        for (name, text) in &inputs.files {
            self.apply_variable_file(name, text, options.rejects_undeclared_variables);
        }
        if !inputs.inline.trim().is_empty() {
            self.apply_variable_file("input.vars.hcl", &inputs.inline, options.rejects_undeclared_variables);
        }
        for (name, text) in &inputs.flags {
            if self.declarations.contains_key(name) {
                self.set_from_text(name, text, &format!("-var {name}"));
            } else {
                let detail = format!(
                    "A {name:?} variable was passed in the command line but was not found in known variables. To declare variable {name:?}, place this block in your job file: variable {name:?} {{}}"
                );
                self.report_undefined("Undefined -var variable", name, detail, options.rejects_undeclared_variables);
            }
        }
    }

    fn report_undefined(&mut self, summary: &str, name: &str, detail: String, rejects_undeclared: bool) {
        if !rejects_undeclared {
            return self.warnings.push(format!("{summary}: {detail}"));
        }
        let mut diagnostic = Diagnostic::without_position(self.file.name, summary, detail);
        diagnostic.suggestion =
            closest_match(name, self.declarations.keys().map(String::as_str).take(crate::MAX_SUGGESTION_CANDIDATES))
                .map(|suggestion| format!("did you mean {suggestion:?}?"));
        self.diagnostics.push(diagnostic);
    }

    /// Sets a variable from a string. It is literal for strings, numbers and untyped variables, and an expression
    /// otherwise.
    fn set_from_text(&mut self, name: &str, text: &str, origin: &str) {
        let value_type = self.declarations.get(name).and_then(|declaration| declaration.value_type.clone());
        let source_name = format!("<value of {origin}>");
        let value = match &value_type {
            None => Ok(Value::text(text)),
            Some(value_type) if value_type.takes_verbatim_input() => Ok(Value::text(text)),
            Some(_) => hcl2::parse_expression(text, None).and_then(|expression| {
                self.evaluator.unknown_names.set(UnknownNamePolicy::Error);
                let value = self.evaluator.evaluate(&expression, &Scope::root(&[]));
                self.evaluator.unknown_names.set(UnknownNamePolicy::KeepAsText);
                value
            }),
        };
        match value {
            Ok(value) => self.set(name, value, origin, None),
            Err(diagnostic) => {
                let trimmed = text.trim();
                self.diagnostics.push(Diagnostic::from_span_diagnostic(&File::new(&source_name, trimmed), diagnostic));
            }
        }
    }

    fn set(&mut self, name: &str, value: Value, origin: &str, location: Option<(&File<'_>, Span)>) {
        let Some(declaration) = self.declarations.get_mut(name) else { return };
        let converted = match &declaration.value_type {
            None => Ok(value),
            Some(value_type) => value_type.convert(&value),
        };
        match converted {
            Ok(value) => declaration.value = Some(value),
            Err(mismatch) => {
                let detail = format!(
                    "The value of variable {name:?} set through {origin} is not compatible with the variable's type constraint: {}.",
                    mismatch.message()
                );
                let span = declaration.span;
                declaration.value = Some(Value::Null);
                let (file, span) = location.unwrap_or((self.file, span));
                self.diagnostics.push(Diagnostic::from_span_diagnostic(
                    file,
                    SpanDiagnostic::new(span, "Invalid value for variable", detail),
                ));
            }
        }
    }

    fn apply_variable_file(&mut self, name: &str, text: &str, rejects_undeclared: bool) {
        let text = &*nomadd_text::normalize_bom_and_newlines(text);
        let file = File::new(name, text);
        self.warnings.extend(crate::line_endings::check_file(&file));
        match read_variable_file(text, self.evaluator) {
            Err(diagnostics) => self
                .diagnostics
                .extend(diagnostics.into_iter().map(|diagnostic| Diagnostic::from_span_diagnostic(&file, diagnostic))),
            Ok(values) => {
                for (key, span, value) in values {
                    if self.declarations.contains_key(&key) {
                        self.set(&key, value, &format!("file {name}"), Some((&file, span)));
                    } else {
                        let detail = format!(
                            "A {key:?} variable was set in {name} but was not found in known variables. To declare variable {key:?}, place this block in your job file: variable {key:?} {{}}"
                        );
                        self.report_undefined("Undefined variable", &key, detail, rejects_undeclared);
                    }
                }
            }
        }
    }

    fn check_values(&mut self) {
        let unset = self.declarations.iter().filter(|(_, declaration)| declaration.value.is_none());
        let unset: Vec<(String, Span)> = unset.map(|(name, declaration)| (name.clone(), declaration.span)).collect();
        for (name, span) in unset {
            let detail = "A used variable must be set or have a default value.";
            let hint = format!(
                "set it with -var {name}=…, in a file given by -var-file, or as {ENV_PREFIX}{name} in the environment"
            );
            self.report(SpanDiagnostic::new(span, format!("Unset variable {name:?}"), detail).with_hint(hint));
        }
        if self.diagnostics.is_empty() {
            self.validate();
        }
    }

    fn validate(&mut self) {
        let rules: Vec<(String, Value, &'a Block)> = self
            .declarations
            .iter()
            .flat_map(|(name, declaration)| {
                let value = declaration.value.clone().unwrap_or(Value::Null);
                declaration.validations.iter().map(move |rule| (name.clone(), value.clone(), *rule))
            })
            .collect();
        for (name, value, rule) in rules {
            if let Err(diagnostic) = self.validate_rule(&name, value, rule) {
                self.report(diagnostic);
            }
        }
    }

    fn validate_rule(&self, name: &str, value: Value, rule: &Block) -> crate::diagnostic::ParseResult<()> {
        let find = |argument_name: &str| {
            let found = rule.body.items.iter().find_map(|item| match item {
                Item::Attribute(attribute) if attribute.name == argument_name => Some(attribute),
                _ => None,
            });
            let detail = format!("The argument {argument_name:?} is required, but no definition was found.");
            found.ok_or_else(|| SpanDiagnostic::new(rule.kind_span, "Missing required argument", detail))
        };
        let is_unsupported = |attribute: &&Attribute| !matches!(attribute.name.as_str(), "condition" | "error_message");
        let attributes = rule
            .body
            .items
            .iter()
            .filter_map(|item| if let Item::Attribute(attribute) = item { Some(attribute) } else { None });
        if let Some(other) = attributes.into_iter().find(is_unsupported) {
            let detail = format!(
                "An argument named {:?} is not expected here: a validation block has condition and error_message.",
                other.name
            );
            return Err(SpanDiagnostic::new(other.name_span, "Unsupported argument", detail));
        }
        let (condition, message) = (find("condition")?, find("error_message")?);
        let variables_object = Value::object([(Arc::from(name), value)].into_iter().collect());
        let bindings = [(Arc::from("var"), variables_object)];
        let scope = Scope::root(&bindings);
        let outcome = self.evaluator.evaluate(&condition.value, &scope)?;
        match outcome.to_bool() {
            Some(true) => Ok(()),
            Some(false) => {
                let text = self.evaluator.evaluate(&message.value, &scope)?;
                self.evaluator.charge_budget(message.value.span, text.size())?;
                let detail = text.to_text().map_or_else(
                    || format!("The value of {name:?} does not meet its condition."),
                    |text| text.to_string(),
                );
                Err(SpanDiagnostic::new(condition.value.span, "Invalid value for variable", detail)
                    .with_hint(format!("the variable {name:?} must meet this condition")))
            }
            None => {
                let detail = format!(
                    "The result of a validation condition must be a bool, but this is a {}.",
                    outcome.type_name()
                );
                Err(SpanDiagnostic::new(condition.value.span, "Invalid variable validation result", detail))
            }
        }
    }
}

/// The name, span and value of one assignment in a variable file.
pub(crate) type Assignment = (String, Span, Value);

/// Parses a variable file in HCL or JSON.
pub(crate) fn read_variable_file(
    text: &str,
    evaluator: &Evaluator<'_>,
) -> Result<Vec<Assignment>, Vec<SpanDiagnostic>> {
    let body = if json_body::is_json(text) { json_body::parse_attributes(text) } else { hcl2::parse_body(text) };
    let body = body.map_err(|diagnostic| vec![diagnostic])?;
    let (mut values, mut diagnostics) = (Vec::new(), Vec::new());
    evaluator.unknown_names.set(UnknownNamePolicy::Error);
    for item in &body.items {
        match item {
            Item::Attribute(attribute) => match evaluator.evaluate(&attribute.value, &Scope::root(&[])) {
                Ok(value) => values.push((attribute.name.clone(), attribute.value.span, value)),
                Err(diagnostic) => diagnostics.push(diagnostic),
            },
            Item::Block(block) => {
                let detail = "Blocks are not allowed here: a variable file has lines of the form name = value.";
                diagnostics.push(SpanDiagnostic::new(
                    block.kind_span,
                    format!("Unexpected {:?} block", block.kind),
                    detail,
                ));
            }
        }
    }
    evaluator.unknown_names.set(UnknownNamePolicy::KeepAsText);
    if diagnostics.is_empty() { Ok(values) } else { Err(diagnostics) }
}
