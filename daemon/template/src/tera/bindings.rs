//! The functions and filters of tera templates. Each maps named arguments to a function of the Go template engine.

use std::sync::Arc;

use tera::{Kwargs, State, Tera, TeraResult};

use crate::functions;
use crate::pass::RenderPass;
use crate::value::{MapKind, Value};

/// tera's name, Go's name, and the parameters in Go's order. A `?` marks an optional one; `_` is the value of a filter.
type Binding = (&'static str, &'static str, &'static [&'static str]);

/// A `tag` is joined to the `name` that follows it.
const FUNCTIONS: &[Binding] = &[
    ("service", "service", &["tag?", "name", "status?"]),
    ("services", "services", &[]),
    ("node", "node", &["name?"]),
    ("nodes", "nodes", &[]),
    ("datacenters", "datacenters", &[]),
    ("nomad_service", "nomadService", &["count?", "key?", "tag?", "name"]),
    ("nomad_services", "nomadServices", &[]),
    ("nomad_var", "nomadVar", &["path"]),
    ("nomad_var_exists", "nomadVarExists", &["path"]),
    ("nomad_var_list", "nomadVarList", &["prefix?"]),
    ("nomad_var_list_safe", "nomadVarListSafe", &["prefix?"]),
    ("key", "key", &["path", "default?"]),
    ("key_exists", "keyExists", &["path"]),
    ("key_or_default", "keyOrDefault", &["path", "default"]),
    ("ls", "ls", &["prefix"]),
    ("safe_ls", "safeLs", &["prefix"]),
    ("tree", "tree", &["prefix"]),
    ("safe_tree", "safeTree", &["prefix"]),
    ("secret", "secret", &["path", "data?"]),
    ("secrets", "secrets", &["path"]),
    ("pki_cert", "pkiCert", &["path", "data?"]),
    ("env", "env", &["name", "default?"]),
    ("must_env", "mustEnv", &["name"]),
    ("file", "file", &["path"]),
    ("sockaddr", "sockaddr", &["expr"]),
    ("timestamp", "timestamp", &["format?"]),
];

const FILTERS: &[Binding] = &[
    ("to_json", "toUnescapedJSON", &["_"]),
    ("to_json_pretty", "toUnescapedJSONPretty", &["_"]),
    ("to_yaml", "toYAML", &["_"]),
    ("to_toml", "toTOML", &["_"]),
    ("parse_json", "parseJSON", &["_"]),
    ("parse_yaml", "parseYAML", &["_"]),
    ("base64_encode", "base64Encode", &["_"]),
    ("base64_decode", "base64Decode", &["_"]),
    ("sha256_hex", "sha256Hex", &["_"]),
    ("regex_match", "regexMatch", &["pattern", "_"]),
    ("regex_replace", "regexReplaceAll", &["pattern", "to", "_"]),
];

pub(super) fn function_names() -> String {
    FUNCTIONS.iter().map(|(name, ..)| *name).collect::<Vec<_>>().join(", ")
}

pub(super) fn register(tera: &mut Tera, render_pass: &Arc<RenderPass>) {
    for binding in FUNCTIONS {
        for name in [binding.0, binding.1] {
            let render_pass = Arc::clone(render_pass);
            tera.register_function(name, move |kwargs: Kwargs, _: &State<'_>| {
                call(&render_pass, binding, None, &kwargs)
            });
        }
    }
    for binding in FILTERS {
        let render_pass = Arc::clone(render_pass);
        let filter =
            move |value: tera::Value, kwargs: Kwargs, _: &State<'_>| call(&render_pass, binding, Some(&value), &kwargs);
        tera.register_filter(binding.0, filter);
    }
}

fn call(
    render_pass: &RenderPass,
    binding: &Binding,
    piped: Option<&tera::Value>,
    kwargs: &Kwargs,
) -> TeraResult<tera::Value> {
    let (tera_name, go_name, parameters) = *binding;
    let call_error = |message: String| tera::Error::message(format!("error calling {tera_name}: {message}"));
    let parameter_names =
        || parameters.iter().map(|parameter| parameter.trim_end_matches('?')).filter(|parameter| *parameter != "_");
    if let Some((unknown, _)) =
        kwargs.iter().find(|(key, _)| !parameter_names().any(|parameter| key.as_str() == Some(parameter)))
    {
        return Err(call_error(format!(
            "unknown argument {unknown}; it takes ({})",
            Vec::from_iter(parameter_names()).join(", ")
        )));
    }
    let mut arguments = Vec::new();
    let mut tag = None;
    for parameter in parameters {
        let argument = if *parameter == "_" { piped.cloned() } else { kwargs.get(parameter.trim_end_matches('?'))? };
        match argument {
            Some(value) if value.is_undefined() => return Err(call_error("the value is not defined".to_owned())),
            Some(value) if *parameter == "tag?" => tag = Some(value),
            Some(value) => {
                arguments.push(tag.take().map_or_else(|| from_tera(&value), |tag| format!("{tag}.{value}").into()))
            }
            None if parameter.ends_with('?') => {}
            None => return Err(call_error(format!("the argument {parameter} is missing"))),
        }
    }
    let go_name = match (go_name, arguments.len()) {
        ("env", 2) => "envOrDefault",
        ("key", 2) => "keyOrDefault",
        _ => go_name,
    };
    let function = functions::find(go_name).ok_or_else(|| call_error("no such function".to_owned()))?;
    let result = render_pass.check_function_enabled(go_name).and_then(|()| function.call(render_pass, &arguments));
    result.map(|value| to_tera(&value)).map_err(|error| call_error(error.0))
}

fn from_tera(value: &tera::Value) -> Value {
    if let Some(items) = value.as_array() {
        Value::list(items.iter().map(from_tera))
    } else if let Some(map) = value.as_map() {
        Value::map(MapKind::Any, map.iter().map(|(key, value)| (key.to_string(), from_tera(value))))
    } else {
        let text =
            value.as_str().map(Value::from).or_else(|| value.as_bytes().map(|bytes| Value::from_bytes(bytes.into())));
        let scalar = text.or(value.as_bool().map(Value::Bool)).or(value.as_i64().map(Value::Int));
        scalar.or(value.as_f64().map(Value::Float)).unwrap_or(Value::Nil)
    }
}

fn to_tera(value: &Value) -> tera::Value {
    match value {
        Value::Bytes(bytes) => tera::Value::bytes(bytes.to_vec()),
        other => tera::Value::from_serializable(other),
    }
}
