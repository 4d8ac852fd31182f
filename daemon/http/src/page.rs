//! Filtering and pagination of lists: `filter`, `per_page`, `next_token` and `reverse`.
//!
//! The input is a sorted iterator. Each object has a token (`<CreateIndex>.<ID>`, `<namespace>.<ID>` or `<ID>`), and a
//! page's token is that of its first object.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde_json::Value;

use crate::error::ApiError;
use crate::filter::Filter;
use crate::request::ApiRequest;

/// Marks a paging token that is base64url-encoded.
const ENCODED_TOKEN_PREFIX: char = '~';

/// The filter and pagination parameters of a request.
#[derive(Clone, Debug, Default)]
pub struct Paging {
    filter: Option<Filter>,
    per_page: usize,
    next_token: String,
    /// Whether the order is reversed.
    pub reverse: bool,
}

impl Paging {
    /// Parses the parameters.
    pub fn from_request(req: &ApiRequest) -> Result<Self, ApiError> {
        let filter = match req.parameter_or_empty("filter") {
            "" => None,
            text => Some(
                Filter::parse(text)
                    .map_err(|error| ApiError::bad_request(format!("failed to create result paginator: {error}")))?,
            ),
        };
        let per_page = match req.parameter_or_empty("per_page") {
            "" => 0,
            text => text
                .parse::<u32>()
                .map_err(|_| ApiError::bad_request("Expect a number for `per_page` query string parameter"))?
                as usize,
        };
        let next_token = decode_token(req.parameter_or_empty("next_token"));
        Ok(Self { filter, per_page, next_token, reverse: req.flag("reverse")? })
    }

    /// Whether the request asks for the complete list, without filter or paging.
    pub fn is_unpaged(&self) -> bool {
        self.filter.is_none() && self.per_page == 0 && self.next_token.is_empty()
    }

    /// Whether the request has a `filter`.
    pub fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// The same parameters with the order inverted.
    pub fn reversed(&self) -> Self {
        Self { reverse: !self.reverse, ..self.clone() }
    }

    /// Whether an object matches the filter.
    ///
    /// `fields` lists all fields of the type, so that those omitted from its JSON count as empty and not as unknown.
    /// Only the fields that the filter refers to are serialized.
    pub fn matches_filter<T: Serialize>(&self, object: &T, fields: &[&str]) -> Result<bool, ApiError> {
        let Some(filter) = &self.filter else { return Ok(true) };
        let mut value = Value::Object(filter.serialize_used_fields(object).map_err(ApiError::internal)?);
        add_missing_fields(&mut value, fields, |field| filter.uses_field(field));
        let result = filter.matches(&value).or_else(|_| {
            // The error suggests a similar field name, which needs all fields to be present.
            add_missing_fields(&mut value, fields, |_| true);
            filter.matches(&value)
        });
        result.map_err(|error| ApiError::bad_request(format!("failed to read result page: {error}")))
    }

    /// Returns the requested page of a list sorted by `key`, and the token of the next page.
    ///
    /// `token` formats an object's token and `parse` turns a token into a key. The last two closures apply the filter
    /// and build each entry of the page.
    pub fn page<I, T, K, R>(
        &self,
        mut objects: I,
        key: impl Fn(&T) -> K,
        token: impl Fn(&T) -> String,
        parse: impl Fn(&str) -> Option<K>,
        matches: impl Fn(&Self, &T) -> Result<bool, ApiError>,
        build_entry: impl Fn(&T) -> R,
    ) -> Result<(Vec<R>, Option<String>), ApiError>
    where
        I: DoubleEndedIterator<Item = T>,
        K: PartialOrd,
    {
        let start_key = match self.next_token.as_str() {
            "" => None,
            text => Some(parse(text).ok_or_else(|| {
                ApiError::bad_request(format!(
                    "failed to create result paginator: invalid next_token {text:?}; use the value of the X-Nomad-NextToken header"
                ))
            })?),
        };
        let mut page = Vec::new();
        while let Some(object) = if self.reverse { objects.next_back() } else { objects.next() } {
            if let Some(start_key) = &start_key {
                let key = key(&object);
                if if self.reverse { key > *start_key } else { key < *start_key } {
                    continue;
                }
            }
            if !matches(self, &object)? {
                continue;
            }
            if self.per_page > 0 && page.len() == self.per_page {
                return Ok((page, Some(token(&object))));
            }
            page.push(build_entry(&object));
        }
        Ok((page, None))
    }
}

/// Returns a paging token in a form that survives an HTTP header.
///
/// A header cannot hold control characters and loses leading and trailing spaces, and clients disagree about non-ASCII
/// bytes. Such tokens are encoded; all others keep Nomad's readable form.
pub fn encode_token(token: &str) -> Cow<'_, str> {
    let is_printable = token.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if is_printable && !token.starts_with([' ', ENCODED_TOKEN_PREFIX]) && !token.ends_with(' ') {
        return Cow::Borrowed(token);
    }
    Cow::Owned(format!("{ENCODED_TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(token)))
}

/// Reverses [`encode_token`]. Any other text is returned unchanged.
fn decode_token(token: &str) -> String {
    let bytes = token.strip_prefix(ENCODED_TOKEN_PREFIX).and_then(|encoded| URL_SAFE_NO_PAD.decode(encoded).ok());
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_else(|| token.to_owned())
}

/// Adds each missing field that `select` selects, as null.
fn add_missing_fields(value: &mut Value, fields: &[&str], select: impl Fn(&str) -> bool) {
    let Some(present) = value.as_object_mut() else { return };
    for field in fields.iter().filter(|field| select(field)) {
        present.entry(*field).or_insert(Value::Null);
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::{Job, JobStatus};
    use serde::ser::{Error as _, SerializeMap as _, Serializer};

    use super::*;

    /// An object with a field that fails if it is serialized.
    struct PartlySerializable;

    impl Serialize for PartlySerializable {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            struct Unserializable;
            impl Serialize for Unserializable {
                fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
                    Err(S::Error::custom("this field must not be serialized"))
                }
            }
            let mut fields = serializer.serialize_map(None)?;
            fields.serialize_entry("Status", "dead")?;
            fields.serialize_entry("TaskGroups", &Unserializable)?;
            fields.end()
        }
    }

    fn paging_with_filter(filter: &str) -> Paging {
        Paging { filter: Some(Filter::parse(filter).unwrap()), ..Paging::default() }
    }

    #[test]
    fn only_fields_that_the_filter_uses_are_serialized() {
        let fields = ["Status", "TaskGroups", "Payload"];
        assert!(
            paging_with_filter("status == dead and Payload is empty")
                .matches_filter(&PartlySerializable, &fields)
                .unwrap()
        );
        assert!(paging_with_filter("TaskGroups is empty").matches_filter(&PartlySerializable, &fields).is_err());
    }

    #[test]
    fn filters_see_all_fields_and_suggest_a_similar_name_for_unknown_ones() {
        let job = Job { id: "web".into(), status: JobStatus::Dead, priority: 50, ..Job::default() };
        for (filter, expected) in [
            (r#"ID == "web" and Priority == 50"#, true),
            (r#"Status != "dead" or "/ID" == "web""#, true),
            (r#"any TaskGroups as group { group.Name == "g" }"#, false),
            ("ParentID is not empty", false),
        ] {
            assert_eq!(paging_with_filter(filter).matches_filter(&job, Job::FIELDS).unwrap(), expected, "{filter}");
        }
        let unknown =
            format!("{:?}", paging_with_filter("Statuss == dead").matches_filter(&job, Job::FIELDS).unwrap_err());
        assert!(unknown.contains("did you mean") && unknown.contains("Status"), "{unknown}");
    }

    #[test]
    fn a_token_with_any_id_survives_a_header() {
        assert_eq!(encode_token("default.web app"), "default.web app");
        for token in ["default.a\u{1b}[2J", "default.a\nb", "default.caf\u{e9}", "default.a ", " a", "~YQ"] {
            let encoded = encode_token(token);
            assert!(encoded.bytes().all(|byte| byte.is_ascii_graphic()), "{encoded:?}");
            assert_eq!(decode_token(&encoded), token);
        }
        assert_eq!(decode_token("default.caf\u{e9}"), "default.caf\u{e9}");
    }

    #[test]
    fn following_next_tokens_visits_the_whole_list() {
        for (reverse, expected) in [(false, vec!["0 1", "2 3", "4"]), (true, vec!["4 3", "2 1", "0"])] {
            let mut paging = Paging { per_page: 2, reverse, ..Paging::default() };
            let mut pages = Vec::new();
            loop {
                let result = paging.page(
                    0..5,
                    |n| *n,
                    ToString::to_string,
                    |text| text.parse().ok(),
                    |_, _| Ok(true),
                    i32::to_string,
                );
                let (page, next_token) = result.unwrap();
                pages.push(page.join(" "));
                assert!(pages.len() <= expected.len(), "{pages:?}");
                let Some(next_token) = next_token else { break };
                paging.next_token = next_token;
            }
            assert_eq!(pages, expected);
        }
    }
}
