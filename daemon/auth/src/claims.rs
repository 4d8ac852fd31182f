//! Maps a login's claims to the names that binding rules use, and interpolates `${…}` references to them.

use std::collections::BTreeMap;

use nomadd_model::AclAuthMethodConfig;
use serde::Serialize;
use serde_json::Value;

use crate::{Claims, Error};

/// The data that selectors match on: `value.NAME` and `list.NAME`. A claim that the token lacks is empty.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct MappedClaims {
    /// The claims selected by `ClaimMappings`.
    pub value: BTreeMap<String, String>,
    /// The claims selected by `ListClaimMappings`.
    pub list: BTreeMap<String, Vec<String>>,
}

impl MappedClaims {
    /// Applies an auth method's mappings. A claim's name that starts with `/` is a JSON pointer.
    pub fn new(config: &AclAuthMethodConfig, claims: Claims) -> Result<Self, Error> {
        let claims = Value::Object(claims);
        let find = |name: &str| {
            if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) }.filter(|value| !value.is_null())
        };
        let to_text = |name: &str, value: &Value| match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
            _ => Err(Error::Rejected(format!("claim {name:?} cannot be converted to a string"))),
        };
        let mut mapped = Self::default();
        for (claim, name) in &config.claim_mappings {
            mapped
                .value
                .insert(name.clone(), find(claim).map(|value| to_text(claim, value)).transpose()?.unwrap_or_default());
        }
        for (claim, name) in &config.list_claim_mappings {
            let items = find(claim)
                .map_or(&[][..], |value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
            mapped.list.insert(name.clone(), items.iter().map(|item| to_text(claim, item)).collect::<Result<_, _>>()?);
        }
        Ok(mapped)
    }

    /// The text of a reference such as `value.team`.
    pub fn lookup(&self, reference: &str) -> Option<String> {
        self.value.get(reference.strip_prefix("value.")?).cloned()
    }
}

/// Replaces each `${NAME}` in one pass, so that a value is never read as a reference. `None` if a name is unknown or a
/// reference is not closed.
pub fn interpolate(template: &str, lookup: impl Fn(&str) -> Option<String>) -> Option<String> {
    let (mut text, mut rest) = (String::new(), template);
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) = after.split_once('}')?;
        text.push_str(before);
        text.push_str(&lookup(name.trim())?);
        rest = after;
    }
    Some(text + rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn maps_claims_by_name_or_pointer_and_does_not_interpolate_values() {
        let config: AclAuthMethodConfig = serde_json::from_value(json!({
            "ClaimMappings": {"name": "name", "/org/id": "org", "absent": "absent"},
            "ListClaimMappings": {"groups": "groups", "name": "names"},
        }))
        .unwrap();
        let claims = json!({"name": "${value.org}", "org": {"id": 7}, "groups": ["ops", "dev"]});
        let mapped = MappedClaims::new(&config, claims.as_object().unwrap().clone()).unwrap();
        assert_eq!(json!(mapped.list), json!({"groups": ["ops", "dev"], "names": ["${value.org}"]}));
        let render = |template| interpolate(template, |name| mapped.lookup(name));
        assert_eq!(render("${value.org}-${value.name}${value.absent}").unwrap(), "7-${value.org}");
        assert_eq!((render("${value.unknown}"), render("${value.org")), (None, None));
    }
}
