//! The schema of a job file: each block's labels, arguments and nested blocks, with their API names.
//!
//! The decoder, the JSON reader and the suggestions use these tables. Each family of blocks has its own file.

mod connect;
mod group;
mod job;
mod service;
mod task;

pub(crate) use job::JOB_FILE;

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArgumentType {
    Text,
    Bool,
    Integer,
    Unsigned,
    /// Nanoseconds, or text such as "1h10m".
    Duration,
    TextList,
    IntegerList,
    /// A map of strings.
    TextMap,
}

pub(crate) struct Argument {
    pub hcl_name: &'static str,
    pub api_name: &'static str,
    pub kind: ArgumentType,
    pub required: bool,
}

/// How many blocks of a type there may be, and what they become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cardinality {
    /// At most one: an object.
    One,
    /// A list.
    Many,
    /// An object with one member per label.
    Keyed,
    /// At most one for each label: a list.
    OnePerLabel,
}

/// The kind of a block's body.
#[derive(Clone, Copy)]
pub(crate) enum BodyKind {
    Schema(&'static Schema),
    /// Any keys, with string values.
    TextMap,
    /// Any keys, with lists of strings as values.
    ListMap,
    /// Any arguments and nested blocks.
    Schemaless,
}

pub(crate) struct BlockSchema {
    pub hcl_name: &'static str,
    pub api_name: &'static str,
    pub cardinality: Cardinality,
    pub content: BodyKind,
}

impl BlockSchema {
    pub fn labels(&self) -> &'static [&'static str] {
        match self.content {
            BodyKind::Schema(schema) => schema.labels,
            _ => &[],
        }
    }
}

pub(crate) struct Schema {
    /// The API's names of the labels.
    pub labels: &'static [&'static str],
    pub arguments: &'static [Argument],
    pub blocks: &'static [BlockSchema],
    /// Arguments of older Nomad versions, which are dropped with a warning.
    pub obsolete: &'static [&'static str],
}

impl Schema {
    pub fn argument(&self, name: &str) -> Option<&'static Argument> {
        self.arguments.iter().find(|argument| argument.hcl_name == name)
    }

    pub fn block(&self, name: &str) -> Option<&'static BlockSchema> {
        self.blocks.iter().find(|block| block.hcl_name == name)
    }
}

const fn schema(arguments: &'static [Argument], blocks: &'static [BlockSchema]) -> Schema {
    Schema { labels: &[], arguments, blocks, obsolete: &[] }
}

const fn labelled_schema(
    labels: &'static [&'static str],
    arguments: &'static [Argument],
    blocks: &'static [BlockSchema],
) -> Schema {
    Schema { labels, arguments, blocks, obsolete: &[] }
}

const fn argument(hcl_name: &'static str, api_name: &'static str, kind: ArgumentType) -> Argument {
    Argument { hcl_name, api_name, kind, required: false }
}

const fn text(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::Text)
}

const fn bool(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::Bool)
}

const fn integer(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::Integer)
}

const fn unsigned(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::Unsigned)
}

const fn duration(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::Duration)
}

const fn text_list(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::TextList)
}

const fn text_map(hcl: &'static str, api: &'static str) -> Argument {
    argument(hcl, api, ArgumentType::TextMap)
}

const fn required(mut argument: Argument) -> Argument {
    argument.required = true;
    argument
}

const fn single_block(hcl_name: &'static str, api_name: &'static str, schema: &'static Schema) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::One, content: BodyKind::Schema(schema) }
}

const fn repeated_block(hcl_name: &'static str, api_name: &'static str, schema: &'static Schema) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::Many, content: BodyKind::Schema(schema) }
}

const fn keyed_block(hcl_name: &'static str, api_name: &'static str, schema: &'static Schema) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::Keyed, content: BodyKind::Schema(schema) }
}

const fn one_per_label(hcl_name: &'static str, api_name: &'static str, schema: &'static Schema) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::OnePerLabel, content: BodyKind::Schema(schema) }
}

const fn map_block(hcl_name: &'static str, api_name: &'static str) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::One, content: BodyKind::TextMap }
}

const fn list_map_block(hcl_name: &'static str, api_name: &'static str) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::One, content: BodyKind::ListMap }
}

const fn schemaless_block(hcl_name: &'static str, api_name: &'static str) -> BlockSchema {
    BlockSchema { hcl_name, api_name, cardinality: Cardinality::One, content: BodyKind::Schemaless }
}
