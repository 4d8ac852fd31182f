//! Type expressions (`list(object({ name = string }))`) and the conversion of values to them.
//!
//! Used for variables and by the function `convert`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::evaluate::{Evaluator, Scope};
use crate::tree::{Expression, ExpressionKind};
use crate::value::{ListKind, MapKind, Value};

#[derive(Clone, Debug)]
pub enum Type {
    Any,
    Text,
    Number,
    Bool,
    List(Box<Type>),
    Set(Box<Type>),
    Map(Box<Type>),
    Tuple(Vec<Type>),
    Object(BTreeMap<Arc<str>, ObjectAttribute>),
}

#[derive(Clone, Debug)]
pub struct ObjectAttribute {
    value_type: Type,
    /// `optional(type)` or `optional(type, default)`.
    default: Option<Value>,
}

/// A failed type conversion: the path within the value, and the requirement that it does not meet.
#[derive(Debug)]
pub struct TypeMismatch {
    path: String,
    requirement: String,
}

impl TypeMismatch {
    fn new(requirement: impl Into<String>) -> Self {
        Self { path: String::new(), requirement: requirement.into() }
    }
    fn prepend_step(mut self, step: &str) -> Self {
        self.path = format!("{step}{}", self.path);
        self
    }
    /// Returns a message such as `[0].port: a number is required`.
    pub fn message(&self) -> String {
        if self.path.is_empty() {
            self.requirement.clone()
        } else {
            format!("{}: {}", self.path.trim_start_matches('.'), self.requirement)
        }
    }
}

impl Type {
    /// Parses a type expression.
    pub fn parse(expression: &Expression, evaluator: &Evaluator<'_>) -> ParseResult<Self> {
        let valid_types = "string, number, bool, any, list(…), set(…), map(…), object({…}) and tuple([…])";
        match &expression.kind {
            ExpressionKind::Reference(reference) if reference.steps.is_empty() => match &*reference.root {
                "string" => Ok(Self::Text),
                "number" => Ok(Self::Number),
                "bool" => Ok(Self::Bool),
                "any" => Ok(Self::Any),
                "list" | "set" | "map" => {
                    let detail = format!("{} needs the type of its elements in parentheses.", reference.root);
                    Err(SpanDiagnostic::new(expression.span, "Invalid type specification", detail))
                }
                "object" | "tuple" => {
                    let detail = format!("{} needs the types of what it contains in parentheses.", reference.root);
                    Err(SpanDiagnostic::new(expression.span, "Invalid type specification", detail))
                }
                other => {
                    let detail = format!("{other:?} is not a type; the types are {valid_types}.");
                    Err(SpanDiagnostic::new(expression.span, "Invalid type specification", detail))
                }
            },
            ExpressionKind::Call(call) => {
                let [argument] = &*call.arguments else {
                    let detail = format!("{} takes one argument.", call.name);
                    return Err(SpanDiagnostic::new(call.name_span, "Invalid type specification", detail));
                };
                match call.name.as_str() {
                    "list" => Ok(Self::List(Box::new(Self::parse(argument, evaluator)?))),
                    "set" => Ok(Self::Set(Box::new(Self::parse(argument, evaluator)?))),
                    "map" => Ok(Self::Map(Box::new(Self::parse(argument, evaluator)?))),
                    "tuple" => match &argument.kind {
                        ExpressionKind::List(items) => Ok(Self::Tuple(
                            items.iter().map(|item| Self::parse(item, evaluator)).collect::<ParseResult<_>>()?,
                        )),
                        _ => Err(SpanDiagnostic::new(
                            argument.span,
                            "Invalid type specification",
                            "tuple needs a list of types: tuple([string, number]).",
                        )),
                    },
                    "object" => match &argument.kind {
                        ExpressionKind::Object(items) => {
                            let fields = items.iter().map(|(key, type_expression)| match &key.kind {
                                ExpressionKind::Text(name) => {
                                    Ok((Arc::clone(name), ObjectAttribute::parse(type_expression, evaluator)?))
                                }
                                _ => Err(SpanDiagnostic::new(
                                    key.span,
                                    "Invalid type specification",
                                    "The attributes of an object type have plain names.",
                                )),
                            });
                            Ok(Self::Object(fields.collect::<ParseResult<_>>()?))
                        }
                        _ => Err(SpanDiagnostic::new(
                            argument.span,
                            "Invalid type specification",
                            "object needs attributes with their types: object({ name = string }).",
                        )),
                    },
                    other => {
                        let detail = format!("{other:?} is not a type; the types are {valid_types}.");
                        Err(SpanDiagnostic::new(call.name_span, "Invalid type specification", detail))
                    }
                }
            }
            _ => Err(SpanDiagnostic::new(
                expression.span,
                "Invalid type specification",
                format!("A type specification is one of {valid_types}."),
            )),
        }
    }

    /// Infers the type of an untyped variable from its default. Lists and maps may have any length and elements.
    pub fn infer_from_default(default: &Value) -> Self {
        match default {
            Value::Text(_) => Self::Text,
            Value::Number(_) => Self::Number,
            Value::Bool(_) => Self::Bool,
            Value::Null | Value::List(_) | Value::Map(_) => Self::Any,
        }
    }

    /// Returns whether a value from the environment or a flag is used verbatim instead of being parsed.
    pub fn takes_verbatim_input(&self) -> bool {
        matches!(self, Self::Text | Self::Number)
    }

    /// Formats the type for an error message.
    pub fn describe(&self) -> String {
        match self {
            Self::Any => "any".to_owned(),
            Self::Text => "string".to_owned(),
            Self::Number => "number".to_owned(),
            Self::Bool => "bool".to_owned(),
            Self::List(element_type) => format!("list of {}", element_type.describe()),
            Self::Set(element_type) => format!("set of {}", element_type.describe()),
            Self::Map(element_type) => format!("map of {}", element_type.describe()),
            Self::Tuple(_) => "tuple".to_owned(),
            Self::Object(_) => "object".to_owned(),
        }
    }

    /// Converts as the language does: scalars into each other, collections element by element.
    pub fn convert(&self, value: &Value) -> Result<Value, TypeMismatch> {
        if value.is_null() {
            return Ok(Value::Null);
        }
        let mismatch_error =
            || TypeMismatch::new(format!("{} required, but have {}", self.describe_with_article(), value.type_name()));
        match self {
            Self::Any => Ok(value.clone()),
            Self::Text => value.to_text().map(Value::Text).ok_or_else(mismatch_error),
            Self::Number => value.to_number().map(Value::Number).ok_or_else(mismatch_error),
            Self::Bool => value.to_bool().map(Value::Bool).ok_or_else(mismatch_error),
            Self::List(element_type) | Self::Set(element_type) => {
                let list = value.as_list().ok_or_else(mismatch_error)?;
                let items = list.items.iter().enumerate();
                let items = items.map(|(index, item)| {
                    element_type.convert(item).map_err(|mismatch| mismatch.prepend_step(&format!("[{index}]")))
                });
                let mut items = items.collect::<Result<Vec<_>, _>>()?;
                if matches!(**element_type, Self::Any) {
                    unify_types(&mut items);
                }
                Ok(Value::list(if matches!(self, Self::Set(_)) { ListKind::Set } else { ListKind::List }, items))
            }
            Self::Map(element_type) => {
                let map = value.as_map().ok_or_else(mismatch_error)?;
                let items = map.items.iter().map(|(key, item)| {
                    let item =
                        element_type.convert(item).map_err(|mismatch| mismatch.prepend_step(&format!("[{key:?}]")))?;
                    Ok((Arc::clone(key), item))
                });
                let (keys, mut items): (Vec<_>, Vec<_>) = items.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
                if matches!(**element_type, Self::Any) {
                    unify_types(&mut items);
                }
                Ok(Value::map(MapKind::Map, keys.into_iter().zip(items).collect()))
            }
            Self::Tuple(element_types) => {
                let list = value.as_list().ok_or_else(mismatch_error)?;
                if list.items.len() != element_types.len() {
                    return Err(TypeMismatch::new(format!(
                        "tuple of {} elements required, but have {}",
                        element_types.len(),
                        list.items.len()
                    )));
                }
                let items = list.items.iter().zip(element_types).enumerate();
                let items = items.map(|(index, (item, element_type))| {
                    element_type.convert(item).map_err(|mismatch| mismatch.prepend_step(&format!("[{index}]")))
                });
                Ok(Value::tuple(items.collect::<Result<_, _>>()?))
            }
            Self::Object(fields) => {
                let map = value.as_map().ok_or_else(mismatch_error)?;
                let items = fields.iter().map(|(name, field)| {
                    let item = match (map.items.get(name), &field.default) {
                        (Some(Value::Null) | None, Some(default)) => default.clone(),
                        (Some(item), _) => field
                            .value_type
                            .convert(item)
                            .map_err(|mismatch| mismatch.prepend_step(&format!(".{name}")))?,
                        (None, None) => return Err(TypeMismatch::new(format!("attribute {name:?} is required"))),
                    };
                    Ok((Arc::clone(name), item))
                });
                Ok(Value::object(items.collect::<Result<_, _>>()?))
            }
        }
    }

    fn describe_with_article(&self) -> String {
        match self {
            Self::Text | Self::Number | Self::Bool => {
                format!("a {} is", self.describe()).trim_end_matches(" is").to_owned()
            }
            _ => self.describe(),
        }
    }
}

impl ObjectAttribute {
    fn parse(expression: &Expression, evaluator: &Evaluator<'_>) -> ParseResult<Self> {
        if let ExpressionKind::Call(call) = &expression.kind
            && call.name == "optional"
        {
            return match &*call.arguments {
                [value_type] => {
                    Ok(Self { value_type: Type::parse(value_type, evaluator)?, default: Some(Value::Null) })
                }
                [value_type, default] => {
                    let value_type = Type::parse(value_type, evaluator)?;
                    let value = evaluator.evaluate(default, &Scope::root(&[]))?;
                    let value = value_type.convert(&value).map_err(|mismatch| {
                        SpanDiagnostic::new(
                            default.span,
                            "Invalid default value for optional attribute",
                            format!(
                                "This default value is not compatible with the attribute's type: {}.",
                                mismatch.message()
                            ),
                        )
                    })?;
                    Ok(Self { value_type, default: Some(value) })
                }
                _ => Err(SpanDiagnostic::new(
                    call.name_span,
                    "Invalid type specification",
                    "optional() takes a type and an optional default value.",
                )),
            };
        }
        Ok(Self { value_type: Type::parse(expression, evaluator)?, default: None })
    }
}

/// Converts the elements of a collection to strings if their types differ and all of them can be converted.
pub fn unify_types(items: &mut [Value]) {
    let is_scalar = |value: &Value| matches!(value, Value::Text(_) | Value::Number(_) | Value::Bool(_) | Value::Null);
    let mixed = items.iter().any(|item| matches!(item, Value::Text(_)))
        && items.iter().any(|item| matches!(item, Value::Number(_) | Value::Bool(_)));
    if mixed && items.iter().all(is_scalar) {
        for item in items {
            if let (false, Some(text)) = (item.is_null(), item.to_text()) {
                *item = Value::Text(text);
            }
        }
    }
}
