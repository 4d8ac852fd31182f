//! Decodes blocks with user-defined keys: maps of strings, maps of lists, and schemaless blocks such as `config`.

use serde_json::{Map, Value as Json};

use super::dynamic::DynamicBlock;
use super::{BlockInstance, Decoder, DetectedSyntax};
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::evaluate::Scope;
use crate::tree::{self, Attribute, Block, Body, Item};
use crate::value::Value;

impl Decoder<'_, '_> {
    pub(super) fn decode_text_map(&mut self, body: &Body, scope: &Scope<'_>) -> Map<String, Json> {
        let mut map = Map::new();
        self.visit_map_items(body, scope, &mut |decoder, attribute, value| {
            let Some(text) = value.to_text() else {
                let diagnostic = decoder
                    .unsuitable_value(&attribute.value, &format!("string required, but have {}", value.type_name()));
                return decoder.report(diagnostic);
            };
            map.insert(attribute.name.clone(), Json::String(text.to_string()));
        });
        map
    }

    pub(super) fn decode_list_map(&mut self, body: &Body, scope: &Scope<'_>) -> Map<String, Json> {
        let mut map = Map::new();
        self.visit_map_items(body, scope, &mut |decoder, attribute, value| match decoder
            .convert_text_list(&value, &attribute.value)
        {
            Ok(strings) => {
                map.insert(attribute.name.clone(), strings);
            }
            Err(diagnostic) => decoder.report(diagnostic),
        });
        map
    }

    /// Visits the arguments of a block that allows any name but no nested blocks.
    pub(super) fn visit_map_items(
        &mut self,
        body: &Body,
        scope: &Scope<'_>,
        visit: &mut dyn FnMut(&mut Self, &Attribute, Value),
    ) {
        for item in &body.items {
            if self.is_at_error_limit() {
                break;
            }
            match item {
                Item::Attribute(attribute) => match self.evaluator.evaluate(&attribute.value, scope) {
                    Ok(Value::Null) => {}
                    // Evaluating a reference is free, but its value is copied here, so it is charged to the budget: a
                    // limit in bytes on the work for one file.
                    Ok(value) => match self.evaluator.charge_budget(attribute.span, value.size()) {
                        Ok(()) => visit(self, attribute, value),
                        Err(diagnostic) => self.report(diagnostic),
                    },
                    Err(diagnostic) => self.report(diagnostic),
                },
                Item::Block(block) => {
                    let detail = "Only arguments (name = value) are allowed here, not blocks.";
                    self.report(SpanDiagnostic::new(
                        block.kind_span,
                        format!("Unexpected {:?} block", block.kind),
                        detail,
                    ));
                }
            }
        }
    }

    /// Decodes a block without a schema. Nested blocks become lists, each label becomes a level of nested objects, and
    /// an object literal counts as a block.
    pub(super) fn decode_schemaless(&mut self, body: &Body, scope: &Scope<'_>) -> Map<String, Json> {
        let mut map = Map::new();
        for item in &body.items {
            if self.is_at_error_limit() {
                break;
            }
            match item {
                Item::Attribute(attribute) => match self.evaluator.evaluate(&attribute.value, scope) {
                    Ok(Value::Null) => {}
                    Ok(value) => {
                        if let Err(diagnostic) = self.evaluator.charge_budget(attribute.span, value.size()) {
                            return self.report_and_return(diagnostic, map);
                        }
                        let json = value.to_json();
                        let is_object_literal = self.dialect != DetectedSyntax::Json
                            && matches!(attribute.value.kind, tree::ExpressionKind::Object(_));
                        map.insert(
                            attribute.name.clone(),
                            if is_object_literal { Json::Array(vec![json]) } else { json },
                        );
                    }
                    Err(diagnostic) => self.report(diagnostic),
                },
                Item::Block(block) if block.kind == "dynamic" => {
                    if let Err(diagnostic) = self.expand_schemaless_dynamic(block, scope, &mut map) {
                        self.report(diagnostic);
                    }
                }
                Item::Block(block) => self.decode_schemaless_block(&BlockInstance::from_block(block), scope, &mut map),
            }
        }
        map
    }

    pub(super) fn report_and_return(
        &mut self,
        diagnostic: SpanDiagnostic,
        map: Map<String, Json>,
    ) -> Map<String, Json> {
        self.report(diagnostic);
        map
    }

    pub(super) fn expand_schemaless_dynamic(
        &mut self,
        block: &Block,
        scope: &Scope<'_>,
        map: &mut Map<String, Json>,
    ) -> ParseResult<()> {
        let dynamic = DynamicBlock::parse(block)?;
        for bindings in dynamic.iterations(self.evaluator, scope)? {
            let child_scope = scope.child(&bindings);
            let instance = dynamic.instance(dynamic.labels(self.evaluator, &child_scope)?);
            self.decode_schemaless_block(&instance, &child_scope, map);
        }
        Ok(())
    }

    pub(super) fn decode_schemaless_block(
        &mut self,
        block: &BlockInstance<'_>,
        scope: &Scope<'_>,
        map: &mut Map<String, Json>,
    ) {
        if let Err(diagnostic) = self.evaluator.charge_budget(block.header_span, 512) {
            return self.report(diagnostic);
        }
        let body = Json::Object(self.decode_schemaless(block.body, scope));
        let value = block.labels.iter().rev().fold(body, |body, label| {
            let level = Map::from_iter([(label.text.clone(), Json::Array(vec![body]))]);
            Json::Object(level)
        });
        match map.entry(block.kind).or_insert_with(|| Json::Array(Vec::new())) {
            Json::Array(items) => items.push(value),
            other => *other = Json::Array(vec![value]),
        }
    }
}
