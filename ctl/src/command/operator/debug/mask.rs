//! Masks secrets in captured data: environment values, templates, tokens, keys and passwords.
//!
//! Secrets are found by field name, and by pattern (`user:password@host`, `TOKEN=…`, `-password …`) inside strings and
//! logs. Empty values stay empty, so that the capture still shows which are set.

use serde_json::Value;

/// The replacement for a secret.
pub(super) const MASKED: &str = "<masked>";

/// Fields whose whole value is masked.
const MASKED_FIELDS: &[&str] = &[
    "auth",
    "body",
    "embeddedtmpl",
    "env",
    "environment",
    "getterheaders",
    "getteroptions",
    "header",
    "headers",
    "items",
    "jwt",
    "signedidentities",
];
/// Substrings that mark a name as secret.
const SECRET_NAME_PARTS: &[&str] = &[
    "accesskey",
    "access_key",
    "access-key",
    "apikey",
    "api_key",
    "api-key",
    "authorization",
    "cookie",
    "credential",
    "encrypt",
    "passphrase",
    "passwd",
    "password",
    "pemkey",
    "privatekey",
    "private_key",
    "private-key",
    "secret",
    "sshkey",
    "ssh_key",
    "token",
];

/// The prefixes of JWTs and Vault tokens.
const TOKEN_PREFIXES: [&str; 3] = ["eyJ", "hvs.", "hvb."];
/// A shorter word with such a prefix is not a token.
const MIN_TOKEN_BYTES: usize = 24;

fn is_secret_name(name: &str) -> bool {
    let name = name.to_lowercase();
    SECRET_NAME_PARTS.iter().any(|part| name.contains(part))
}

/// Whether an argument is a flag such as `-password`, whose value is the next argument.
fn is_secret_flag(argument: &str) -> bool {
    argument.starts_with('-') && !argument.contains('=') && is_secret_name(argument)
}

/// Masks the secrets in a JSON value, and returns their number.
pub(super) fn mask_json(value: &mut Value) -> usize {
    match value {
        Value::String(text) => mask_in_place(text),
        Value::Array(items) => {
            let mut count = 0;
            let mut follows_secret_flag = false;
            for item in items {
                // `-password` and its value may be two arguments.
                let is_flag = item.as_str().is_some_and(is_secret_flag);
                count += if follows_secret_flag && !is_flag { mask_all_strings(item) } else { mask_json(item) };
                follows_secret_flag = is_flag;
            }
            count
        }
        Value::Object(fields) => {
            let mut count = 0;
            for (name, field) in fields {
                let lowercase_name = name.to_lowercase();
                let is_payload = lowercase_name == "payload" && field.is_string();
                count += match field {
                    Value::String(text) if lowercase_name == "gettersource" => mask_in_place(text) + mask_query(text),
                    field if is_payload || MASKED_FIELDS.contains(&lowercase_name.as_str()) || is_secret_name(name) => {
                        mask_all_strings(field)
                    }
                    field => mask_json(field),
                };
            }
            count
        }
        _ => 0,
    }
}

/// Masks every string in a value.
fn mask_all_strings(value: &mut Value) -> usize {
    match value {
        Value::String(text) if !text.is_empty() => {
            *text = MASKED.to_owned();
            1
        }
        Value::Array(items) => items.iter_mut().map(mask_all_strings).sum(),
        Value::Object(fields) => fields.values_mut().map(mask_all_strings).sum(),
        _ => 0,
    }
}

/// Masks the query of an artifact source, which may contain credentials.
fn mask_query(source: &mut String) -> usize {
    let Some(index) = source.find('?') else { return 0 };
    source.truncate(index + 1);
    source.push_str(MASKED);
    1
}

fn mask_in_place(text: &mut String) -> usize {
    match mask_text(text) {
        Some((masked, count)) => {
            *text = masked;
            count
        }
        None => 0,
    }
}

/// Masks the secrets that patterns find in a text. Returns the new text and their number, or `None` if there are none.
pub(super) fn mask_text(text: &str) -> Option<(String, usize)> {
    let is_separator = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | ';' | '&' | ',' | '?' | '<' | '>');
    let (mut masked, mut count, mut is_next_secret) = (String::with_capacity(text.len()), 0, false);
    let mut rest = text;
    while !rest.is_empty() {
        let (word, after_word) = rest.split_at(rest.find(is_separator).unwrap_or(rest.len()));
        let (separator, after_separator) = after_word.split_at(after_word.chars().next().map_or(0, char::len_utf8));
        rest = after_separator;
        let is_quote = matches!(separator, "\"" | "'");
        // A log escapes the quotes inside a quoted field.
        let unescaped = if is_quote { word.trim_end_matches('\\') } else { word };
        let secret_assignment = unescaped.split_once('=').filter(|(name, _)| is_secret_name(name));
        let opens_quoted_secret = is_quote
            && (is_next_secret && unescaped.is_empty() || secret_assignment.is_some_and(|(_, value)| value.is_empty()));
        if opens_quoted_secret {
            // The secret runs to the closing quote, or to the end of the line if there is none.
            let length = rest.find(|c| c == '\n' || separator.starts_with(c)).unwrap_or(rest.len());
            masked.extend([word, separator, if length > 0 { MASKED } else { "" }]);
            count += usize::from(length > 0);
            (rest, is_next_secret) = (&rest[length..], false);
            continue;
        }
        let replacement = match secret_assignment {
            Some((name, value)) if !value.is_empty() => Some(format!("{name}={MASKED}")),
            _ if is_next_secret && !word.is_empty() && !is_secret_flag(word) => Some(MASKED.to_owned()),
            _ => mask_url_credentials(word).or_else(|| mask_token(word)),
        };
        if !word.is_empty() {
            is_next_secret = word.eq_ignore_ascii_case("bearer") || is_secret_flag(word);
        }
        count += usize::from(replacement.is_some());
        masked.extend([replacement.as_deref().unwrap_or(word), separator]);
    }
    (count > 0).then_some((masked, count))
}

/// Masks the JWT or Vault token at the end of a word.
fn mask_token(word: &str) -> Option<String> {
    let index = TOKEN_PREFIXES.iter().filter_map(|prefix| word.find(prefix)).min()?;
    (word.len() - index >= MIN_TOKEN_BYTES && word[index..].contains('.'))
        .then(|| format!("{}{MASKED}", &word[..index]))
}

/// Masks the credentials in `scheme://user:password@host`.
fn mask_url_credentials(word: &str) -> Option<String> {
    let (scheme, rest) = word.split_once("://")?;
    let host = rest.split('/').next().unwrap_or_default();
    let index = host.rfind('@').filter(|index| host[..*index].contains(':'))?;
    Some(format!("{scheme}://{MASKED}{}", &rest[index..]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn masks_job_and_agent_secrets_and_preserves_other_fields() {
        let mut job = json!({
            "ID": "web", "Payload": "aGk=", "Meta": { "owner": "ops", "api_token": "s1" },
            "TaskGroups": [{ "Tasks": [{
                "Env": { "HOME": "/s2", "EMPTY": "" }, "User": "nobody",
                "Config": { "command": "/bin/app", "args": ["-password", "s3", "--listen=:80", "-secret=s4", "-token", "-v"],
                            "auth": { "username": "s5", "server": "s6" } },
                "Templates": [{ "EmbeddedTmpl": "key={{ s7 }}", "DestPath": "local/x" }],
                "Artifacts": [{ "GetterSource": "https://u:s8@h/x?sshkey=s9", "GetterOptions": { "sshkey": "s10" } }],
                "Services": [{ "Checks": [{ "Header": { "X": ["s11"] }, "Path": "/health" }] }],
            }] }],
        });
        let count = mask_json(&mut job);
        let serialized = job.to_string();
        for secret in 1..=11 {
            for end in ["\"", "@", "}", " "] {
                assert!(!serialized.contains(&format!("s{secret}{end}")), "s{secret}: {serialized}");
            }
        }
        assert!(count >= 11, "{count}");
        let task = &job["TaskGroups"][0]["Tasks"][0];
        assert_eq!(task["Env"], json!({ "HOME": MASKED, "EMPTY": "" }));
        assert_eq!(
            task["Config"]["args"],
            json!(["-password", MASKED, "--listen=:80", "-secret=<masked>", "-token", MASKED])
        );
        assert_eq!(task["Templates"][0]["DestPath"], "local/x");
        assert_eq!(task["Artifacts"][0]["GetterSource"], "https://<masked>@h/x?<masked>");
        assert_eq!(task["Services"][0]["Checks"][0]["Path"], "/health");
        assert_eq!((&job["Meta"]["owner"], &task["Config"]["command"]), (&json!("ops"), &json!("/bin/app")));
        let mut event = json!({ "Topic": "Job", "Payload": { "Job": { "ID": "web", "Payload": "aGk=" } } });
        mask_json(&mut event);
        assert_eq!(event["Payload"]["Job"], json!({ "ID": "web", "Payload": MASKED }));
        let mut agent = json!({ "ACL": { "ReplicationToken": "x", "TokenTTL": 30 }, "Server": { "EncryptKey": "" }, "TLSConfig": { "KeyFile": "/k" } });
        mask_json(&mut agent);
        assert_eq!(
            agent,
            json!({ "ACL": { "ReplicationToken": MASKED, "TokenTTL": 30 }, "Server": { "EncryptKey": "" }, "TLSConfig": { "KeyFile": "/k" } })
        );
    }

    #[test]
    fn masks_secrets_in_text_by_pattern() {
        let check = |input: &str, expected: &str| {
            assert_eq!(mask_text(input).map_or(input.to_owned(), |(masked, _)| masked), expected, "{input}");
        };
        check("export DB_PASSWORD=x; run -a=b", "export DB_PASSWORD=<masked>; run -a=b");
        check("GET postgres://u:p@db/x failed", "GET postgres://<masked>@db/x failed");
        check("Authorization: Bearer abc.def", "Authorization: Bearer <masked>");
        check("at me@example.org: node_id=1 index=2", "at me@example.org: node_id=1 index=2");
        check("login with eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln failed", "login with <masked> failed");
        check("auth=hvs.CAESIAaaaaaaaaaaaaaaaaaaaaaaaa", "auth=<masked>");
        check("authorization: BEARER abc", "authorization: BEARER <masked>");
        check("app -password s1 -v --api-key  s2", "app -password <masked> -v --api-key  <masked>");
        check("app -password 's1 s2' -v", "app -password '<masked>' -v");
        check(r#"DB_PASSWORD="s1 s2" TOKEN='' run"#, r#"DB_PASSWORD="<masked>" TOKEN='' run"#);
        check(r#"cmd="TOKEN=\"s1\" run""#, r#"cmd="TOKEN=\"<masked>" run""#);
        check("TOKEN=\"s1\nnext line", "TOKEN=\"<masked>\nnext line");
        check(r#"args ["-password", "s1", "-v"]"#, r#"args ["-password", "<masked>", "-v"]"#);
        check("no secret here", "no secret here");
    }
}
