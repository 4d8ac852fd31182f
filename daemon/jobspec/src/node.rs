//! A decoded block of a job file: its fields under their names in Nomad's JSON API, its nested blocks and its span.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};

use crate::source::{File, Span};

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub span: Span,
    pub fields: Vec<(&'static str, Field)>,
}

#[derive(Debug, Clone)]
pub(crate) enum Field {
    Value(Json),
    Block(Node),
    Blocks(Vec<Node>),
    KeyedBlocks(Vec<(String, Node)>),
}

impl Node {
    pub fn new(span: Span) -> Self {
        Self { span, fields: Vec::new() }
    }

    fn get(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|(field_name, _)| *field_name == name).map(|(_, field)| field)
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        match self.get(name) {
            Some(Field::Value(Json::String(text))) => Some(text),
            _ => None,
        }
    }

    pub fn bool(&self, name: &str) -> Option<bool> {
        match self.get(name) {
            Some(Field::Value(Json::Bool(bool))) => Some(*bool),
            _ => None,
        }
    }

    pub fn integer(&self, name: &str) -> Option<i64> {
        match self.get(name) {
            Some(Field::Value(json)) => json.as_i64(),
            _ => None,
        }
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> u64 {
        let fields = self.fields.iter().map(|(_, field)| match field {
            Field::Value(json) => size(json),
            Field::Block(node) => node.size(),
            Field::Blocks(nodes) => nodes.iter().map(Self::size).sum(),
            Field::KeyedBlocks(nodes) => nodes.iter().map(|(key, node)| key.len() as u64 + node.size()).sum(),
        });
        fields.fold(64, |sum, field| sum + 64 + field)
    }

    /// Sets or replaces a value. It is dropped if `name` is empty, which marks an argument that the API does not have.
    pub fn set(&mut self, name: &'static str, json: Json) {
        self.set_field(name, Field::Value(json));
    }

    pub fn set_field(&mut self, name: &'static str, field: Field) {
        if name.is_empty() {
            return;
        }
        match self.fields.iter_mut().find(|(field_name, _)| *field_name == name) {
            Some((_, old)) => *old = field,
            None => self.fields.push((name, field)),
        }
    }

    /// Sets a value unless the field already has one.
    pub fn set_default(&mut self, name: &'static str, json: Json) {
        if !self.has(name) {
            self.set(name, json);
        }
    }

    /// Appends a block to a field.
    pub fn append(&mut self, name: &'static str, field: Field) {
        match (self.fields.iter_mut().find(|(field_name, _)| *field_name == name), field) {
            (Some((_, Field::Blocks(existing))), Field::Blocks(added)) => existing.extend(added),
            (Some((_, Field::KeyedBlocks(existing))), Field::KeyedBlocks(added)) => existing.extend(added),
            (Some((_, old)), field) => *old = field,
            (None, field) => self.set_field(name, field),
        }
    }

    pub fn take(&mut self, name: &str) -> Option<Field> {
        let index = self.fields.iter().position(|(field_name, _)| *field_name == name)?;
        Some(self.fields.remove(index).1)
    }

    pub fn take_block(&mut self, name: &str) -> Option<Node> {
        match self.take(name) {
            Some(Field::Block(node)) => Some(node),
            _ => None,
        }
    }

    pub fn take_blocks(&mut self, name: &str) -> Vec<Node> {
        match self.take(name) {
            Some(Field::Blocks(nodes)) => nodes,
            _ => Vec::new(),
        }
    }

    /// Returns the blocks of a repeatable field.
    pub fn blocks_mut(&mut self, name: &str) -> &mut [Node] {
        match self.fields.iter_mut().find(|(field_name, _)| *field_name == name) {
            Some((_, Field::Blocks(nodes))) => nodes,
            _ => &mut [],
        }
    }

    /// Converts to JSON, and records the position of each block under its path, such as `TaskGroups[0].Tasks[1]`.
    pub fn into_json(
        self,
        file: &File<'_>,
        path: &str,
        block_positions: &mut BTreeMap<String, (usize, usize)>,
    ) -> Json {
        block_positions.insert(path.to_owned(), file.position(self.span.start));
        let child_path = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        let mut map = Map::new();
        for (name, field) in self.fields {
            let json = match field {
                Field::Value(json) => json,
                Field::Block(node) => node.into_json(file, &child_path(name), block_positions),
                Field::Blocks(nodes) => {
                    let nodes = nodes.into_iter().enumerate();
                    Json::Array(
                        nodes
                            .map(|(index, node)| {
                                node.into_json(file, &format!("{}[{index}]", child_path(name)), block_positions)
                            })
                            .collect(),
                    )
                }
                Field::KeyedBlocks(nodes) => {
                    let nodes = nodes.into_iter().map(|(key, node)| {
                        let json = node.into_json(file, &format!("{}[{key}]", child_path(name)), block_positions);
                        (key, json)
                    });
                    Json::Object(nodes.collect())
                }
            };
            map.insert(name.to_owned(), json);
        }
        Json::Object(map)
    }
}

fn size(json: &Json) -> u64 {
    let contents: u64 = match json {
        Json::String(text) => text.len() as u64,
        Json::Array(items) => items.iter().map(size).sum(),
        Json::Object(members) => members.iter().map(|(name, item)| 64 + name.len() as u64 + size(item)).sum(),
        _ => 0,
    };
    48 + contents
}
