//! The table of all template functions, and typed access to their arguments.

mod builtin;
mod collections;
mod encoding;
mod numbers;
mod printf;
mod sprig;
mod text;
mod time;
mod toml;

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::LazyLock;

pub(crate) use time::time_record;

use crate::error::{CallError, CallResult, fail};
use crate::limits::MAX_GENERATED_ITEMS;
use crate::pass::RenderPass;
use crate::value::{Map, Value};

/// A template function. A piped value is its last argument.
///
/// The tables declare one by its number of arguments: `fixed_arity` (a fixed number), `arity_range` (a minimum and a
/// maximum) or `variadic` (a minimum only).
pub(crate) struct Function {
    name: &'static str,
    min_arguments: usize,
    max_arguments: usize,
    run: FunctionImpl,
}

type FunctionImpl = fn(&Call<'_>) -> CallResult;

pub(crate) const fn arity_range(
    name: &'static str,
    min_arguments: usize,
    max_arguments: usize,
    run: FunctionImpl,
) -> Function {
    Function { name, min_arguments, max_arguments, run }
}

pub(crate) const fn fixed_arity(name: &'static str, arity: usize, run: FunctionImpl) -> Function {
    arity_range(name, arity, arity, run)
}

const fn variadic(name: &'static str, min_arguments: usize, run: FunctionImpl) -> Function {
    arity_range(name, min_arguments, usize::MAX, run)
}

static FUNCTIONS_BY_NAME: LazyLock<HashMap<&'static str, &'static Function>> = LazyLock::new(|| {
    let tables = [
        crate::data::FUNCTIONS,
        builtin::FUNCTIONS,
        collections::FUNCTIONS,
        encoding::FUNCTIONS,
        numbers::FUNCTIONS,
        text::FUNCTIONS,
        time::FUNCTIONS,
    ];
    tables.into_iter().chain(sprig::FUNCTION_TABLES).flatten().map(|function| (function.name, function)).collect()
});

pub(crate) fn find(name: &str) -> Option<&'static Function> {
    FUNCTIONS_BY_NAME.get(name).copied()
}

/// The reason a consul-template function is unavailable, worded to follow the function's name in an error message.
pub(crate) fn unavailable_reason(name: &str) -> Option<&'static str> {
    Some(match name {
        "connect" | "caRoots" | "caLeaf" | "peerings" | "partitions" | "exportedServices" | "importedServices" => {
            "needs Consul's service mesh, which nomadd does not have"
        }
        "plugin" | "writeToFile" => {
            "is not available: a template may not run programs or write other files on the node"
        }
        "spew_dump" | "spew_printf" => {
            "is not available: it prints to the agent's output; use spew_sdump or spew_sprintf"
        }
        "sprig_derivePassword" => "is not available: nomadd has no scrypt",
        "sprig_encryptAES" | "sprig_decryptAES" => "is not available: nomadd has no AES in CBC mode",
        "sprig_genCA" | "sprig_genSelfSignedCert" | "sprig_genSignedCert" => {
            "is not available: nomadd cannot generate RSA keys; use its WithKey form with (sprig_genPrivateKey \"ecdsa\")"
        }
        _ => return None,
    })
}

/// The closest function name, for a "did you mean" hint.
pub(crate) fn closest_name(name: &str) -> Option<&'static str> {
    if name.len() > 40 {
        return None;
    }
    let prefixed = find(&format!("sprig_{name}")).map(|function| function.name);
    prefixed.or_else(|| nomadd_text::closest_match(name, FUNCTIONS_BY_NAME.keys().copied()))
}

/// Calls a method of a record (a Go struct value), if it has one of that name.
pub(crate) fn call_method(receiver: &Value, name: &str, call: &Call<'_>) -> Option<CallResult> {
    time::call_method(receiver, name, call).or_else(|| sprig::call_method(receiver, name, call))
}

/// Sets a key of a map, unless the map would then contain itself.
pub(crate) fn insert_unless_cyclic(map: &Rc<Map>, key: &str, value: &Value) -> CallResult<()> {
    if value.contains_map(map) {
        fail!("a map cannot contain itself");
    }
    map.insert(key, value.clone());
    Ok(())
}

impl Function {
    pub fn call(&self, render_pass: &RenderPass, arguments: &[Value]) -> CallResult {
        let Self { min_arguments: min, max_arguments: max, .. } = *self;
        match arguments.len() {
            got if got < min && min < max => fail!("wrong number of arguments: want at least {min}, got {got}"),
            got if got < min || got > max => fail!("wrong number of arguments: want {max}, got {got}"),
            _ => (self.run)(&Call { render_pass, arguments }),
        }
    }
}

/// One call of a function. Errors about an argument name its type and never its value.
pub(crate) struct Call<'a> {
    pub render_pass: &'a RenderPass,
    pub arguments: &'a [Value],
}

impl<'a> Call<'a> {
    pub fn value(&self, index: usize) -> &'a Value {
        self.arguments.get(index).unwrap_or(&Value::Nil)
    }

    pub fn arguments_from(&self, index: usize) -> &'a [Value] {
        self.arguments.get(index..).unwrap_or_default()
    }

    fn wrong_type(&self, index: usize, expected: &str) -> CallError {
        CallError(format!(
            "wrong type for argument {}: expected {expected}, got {}",
            index + 1,
            self.value(index).type_name()
        ))
    }

    pub fn str(&self, index: usize) -> CallResult<&'a str> {
        match self.value(index) {
            Value::Bytes(_) => fail!("argument {} is not UTF-8", index + 1),
            value => value.as_str().ok_or_else(|| self.wrong_type(index, "string")),
        }
    }

    pub fn str_or(&self, index: usize, default: &'a str) -> CallResult<&'a str> {
        if index < self.arguments.len() { self.str(index) } else { Ok(default) }
    }

    pub fn bytes(&self, index: usize) -> CallResult<&'a [u8]> {
        self.value(index).as_bytes().ok_or_else(|| self.wrong_type(index, "string"))
    }

    pub fn int(&self, index: usize) -> CallResult<i64> {
        match self.value(index) {
            Value::Int(number) => Ok(*number),
            _ => Err(self.wrong_type(index, "int")),
        }
    }

    /// A non-negative count argument, at most `MAX_GENERATED_ITEMS`.
    pub fn argument_as_count(&self, index: usize) -> CallResult<usize> {
        let count = usize::try_from(self.int(index)?).ok().filter(|count| *count <= MAX_GENERATED_ITEMS);
        count.ok_or_else(|| CallError(format!("argument {} must be between 0 and {MAX_GENERATED_ITEMS}", index + 1)))
    }

    pub fn list(&self, index: usize) -> CallResult<&'a [Value]> {
        match self.value(index) {
            Value::List(items) => Ok(items),
            Value::Nil => Ok(&[]),
            _ => Err(self.wrong_type(index, "list")),
        }
    }

    pub fn map(&self, index: usize) -> CallResult<&'a Rc<Map>> {
        match self.value(index) {
            Value::Map(map) => Ok(map),
            _ => Err(self.wrong_type(index, "map")),
        }
    }
}
