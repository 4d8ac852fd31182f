//! `-t`: Go templates over the JSON of a response.
//!
//! Besides Go's built-in functions there are `json` and `prettyjson`.

use std::collections::BTreeMap;
use std::sync::Arc;

use gotmpl::{MissingKey, Template, TemplateError, Value};

use super::fields;

/// Renders a template, with a trailing newline.
///
/// As in Nomad, a field that the object does not have is an error, while a missing key of a map such as `Meta` is not.
pub fn render(template: &str, response: &serde_json::Value) -> Result<String, TemplateError> {
    let mut text = parse(template, MissingKey::Invalid)?.execute_to_string(&to_template_value(response))?;
    check_fields(template, response)?;
    text.push('\n');
    Ok(text)
}

fn parse(template: &str, missing: MissingKey) -> Result<Template, TemplateError> {
    Template::new("format")
        .missing_key(missing)
        .func("json", |values| Ok(Value::String(format_json(values.first(), false).into())))
        .func("prettyjson", |values| Ok(Value::String(format_json(values.first(), true).into())))
        .parse(template)
}

/// Finds unknown fields. JSON does not tell objects from maps, so the template runs strictly on a copy of the data.
/// Each key that it misses is added wherever it may be absent; a key that is still missing then is unknown.
fn check_fields(template: &str, response: &serde_json::Value) -> Result<(), TemplateError> {
    let strict = parse(template, MissingKey::Error)?;
    let mut data = response.clone();
    while let Err(TemplateError::MissingKey { key }) = strict.execute_to_string(&to_template_value(&data)) {
        if !fields::add_key_where_optional(&mut data, &key) {
            return Err(TemplateError::Exec(format!("can't evaluate field {key}; -json shows the fields")));
        }
    }
    Ok(())
}

fn to_template_value(response: &serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match response {
        Json::Null => Value::Nil,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(number), _) => Value::Int(number),
            (None, Some(number)) => Value::Uint(number),
            _ => Value::Float(number.as_f64().unwrap_or_default()),
        },
        Json::String(text) => Value::String(text.as_str().into()),
        Json::Array(items) => Value::List(items.iter().map(to_template_value).collect::<Vec<_>>().into()),
        Json::Object(fields) => {
            let fields: BTreeMap<Arc<str>, Value> =
                fields.iter().map(|(key, field)| (key.as_str().into(), to_template_value(field))).collect();
            Value::Map(Arc::new(fields))
        }
    }
}

fn format_json(value: Option<&Value>, pretty: bool) -> String {
    let json = value.map(to_json).unwrap_or_default();
    if pretty { format!("{json:#}") } else { json.to_string() }
}

fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(flag) => (*flag).into(),
        Value::Int(number) => (*number).into(),
        Value::Uint(number) => (*number).into(),
        Value::Float(number) => (*number).into(),
        Value::String(text) => text.as_ref().into(),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(fields) => fields.iter().map(|(key, field)| (key.to_string(), to_json(field))).collect(),
        _ => serde_json::Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_read_response_fields() {
        let response = serde_json::json!([{"Name": "dev-node", "Status": "ready", "N": 3}, {"Name": "b", "Status": "down", "N": 4}]);
        for (template, expected) in [
            ("{{range .}}{{.Name}} {{.Status}}{{println}}{{end}}", "dev-node ready\nb down\n\n"),
            ("{{len .}}", "2\n"),
            ("{{with index . 1}}{{printf \"%s=%d\" .Name .N}}{{end}}", "b=4\n"),
            ("{{json (index . 0)}}", "{\"N\":3,\"Name\":\"dev-node\",\"Status\":\"ready\"}\n"),
        ] {
            assert_eq!(render(template, &response).unwrap(), expected);
        }
        assert!(render("{{.x", &response).is_err());
    }

    #[test]
    fn an_unknown_field_is_an_error_but_a_missing_map_key_is_not() {
        let job = serde_json::json!({"ID": "web", "Meta": {"a": "1"}, "TaskGroups": [{"Name": "g"}]});
        for template in ["{{.Nope}}", "{{.Meta.b}}{{.Id}}", "{{range .TaskGroups}}{{.Nmae}}{{end}}"] {
            assert!(render(template, &job).unwrap_err().to_string().contains("can't evaluate field"), "{template}");
        }
        assert_eq!(render("{{.Meta.b}} {{len .Meta}}", &job).unwrap(), "<no value> 1\n");
        assert_eq!(render("{{if .DependsOn}}waits{{end}}", &job).unwrap(), "\n");
    }
}
