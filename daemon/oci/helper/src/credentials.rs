//! Finds registry credentials in the task's `auth` block, a Docker config file or a credential helper.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nomadd_oci::wire::{Credentials, Secret};
use serde::Deserialize;

use crate::process::Failure;

/// The size limit of a config file or a credential helper's output, in bytes.
const MAX_INPUT_BYTES: u64 = 1 << 20;
/// The user name that marks the password as an identity token.
const IDENTITY_TOKEN_USER: &str = "<token>";
/// The message of a credential helper that has no entry for a registry.
const NOT_FOUND_MESSAGE: &str = "credentials not found in native keychain";

/// The credentials for one registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryAuth {
    /// No credentials.
    Anonymous,
    /// A user name and password.
    Basic(String, Secret),
    /// An OAuth 2 refresh token, which the registry's token service exchanges for an access token.
    IdentityToken(Secret),
    /// An access token for the registry itself.
    Bearer(Secret),
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct ConfigFile {
    auths: BTreeMap<String, AuthEntry>,
    creds_store: String,
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct AuthEntry {
    auth: Secret,
    username: String,
    password: Secret,
    identitytoken: Secret,
    registrytoken: Secret,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperResponse {
    username: String,
    secret: Secret,
}

/// Reads an optional credentials file in the agent's home directory, such as `.netrc`; an unreadable one is empty.
///
/// Invalid UTF-8 is replaced, so that a Latin-1 comment does not hide the entries.
pub fn read_optional(path: &Path) -> String {
    let bytes = nomadd_fs::read_bytes(path, MAX_INPUT_BYTES).unwrap_or_default();
    nomadd_text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned())
}

/// Finds the credentials for a registry, given as `HOST` or `HOST:PORT`.
pub fn find(credentials: &Credentials, registry: &str) -> Result<RegistryAuth, Failure> {
    let Credentials { task_auth, file, helper, soft_fail } = credentials;
    if let Some((user, Secret(password))) = task_auth {
        return Ok(RegistryAuth::Basic(user.clone(), Secret(password.clone())));
    }
    let in_file = file.as_ref().map_or(Ok(None), |file| from_file(file, registry));
    let found = match (in_file, helper) {
        (Ok(None), Some(helper)) => from_helper(helper, &config_keys(registry)[0]),
        (in_file, _) => in_file,
    };
    match found {
        Ok(found) => Ok(found.unwrap_or(RegistryAuth::Anonymous)),
        Err(_) if *soft_fail => Ok(RegistryAuth::Anonymous),
        Err(reason) => Err(Failure::recoverable(format!(
            "the credentials for {registry} cannot be read: {reason}; fix that, or set auth_soft_fail to pull \
             without credentials"
        ))),
    }
}

/// Returns the keys under which a Docker config file may list a registry.
fn config_keys(registry: &str) -> Vec<String> {
    match registry {
        "docker.io" => ["https://index.docker.io/v1/", "docker.io", "index.docker.io", "https://index.docker.io/v1"]
            .map(str::to_owned)
            .to_vec(),
        other => {
            vec![other.to_owned(), format!("https://{other}"), format!("https://{other}/"), format!("http://{other}")]
        }
    }
}

fn from_file(path: &Path, registry: &str) -> Result<Option<RegistryAuth>, String> {
    let format_error = |reason: &dyn std::fmt::Display| format!("{}: {reason}", path.display());
    let text = nomadd_fs::read_text(path, MAX_INPUT_BYTES).map_err(|error| format_error(&error.kind))?;
    // A serde error may quote the input, which holds secrets, so only the position is reported.
    let position_error = |error: serde_json::Error| {
        format_error(&format!("line {} is not valid in Docker's config.json format", error.line()))
    };
    let config: ConfigFile = serde_json::from_str(&text).map_err(position_error)?;
    let keys = config_keys(registry);
    if let Some((key, helper)) = keys.iter().find_map(|key| config.cred_helpers.get_key_value(key)) {
        return from_helper(helper, key);
    }
    if let Some(entry) = keys.iter().find_map(|key| config.auths.get(key)) {
        let AuthEntry { auth: Secret(auth), username, password: Secret(password), identitytoken, registrytoken } =
            entry;
        if !registrytoken.0.is_empty() {
            return Ok(Some(RegistryAuth::Bearer(registrytoken.clone())));
        }
        if !identitytoken.0.is_empty() {
            return Ok(Some(RegistryAuth::IdentityToken(identitytoken.clone())));
        }
        if !username.is_empty() {
            return Ok(Some(RegistryAuth::Basic(username.clone(), Secret(password.clone()))));
        }
        if !auth.is_empty() {
            let decoded = STANDARD.decode(auth).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let decoded = decoded.as_deref().and_then(|text| text.split_once(':'));
            let (user, password) =
                decoded.ok_or_else(|| format_error(&"an auth value is not the base64 encoding of USER:PASSWORD"))?;
            return Ok(Some(RegistryAuth::Basic(user.to_owned(), Secret(password.trim_end_matches('\0').to_owned()))));
        }
    }
    match config.creds_store.as_str() {
        "" => Ok(None),
        helper => from_helper(helper, &keys[0]),
    }
}

/// Runs `docker-credential-NAME get`.
fn from_helper(name: &str, registry: &str) -> Result<Option<RegistryAuth>, String> {
    if name.is_empty() || name.contains('/') {
        return Err(format!("{name:?} is not the name of a credential helper"));
    }
    let program = format!("docker-credential-{name}");
    let format_error = |reason: &dyn std::fmt::Display| format!("{program}: {reason}");
    let mut command = Command::new(&program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(|error| format_error(&error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the helper does not read its input, the missing output reports the failure.
        drop(stdin.write_all(registry.as_bytes()));
    }
    let mut text = String::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(MAX_INPUT_BYTES).read_to_string(&mut text).map_err(|error| format_error(&error))?;
    }
    let status = child.wait().map_err(|error| format_error(&error))?;
    if text.trim() == NOT_FOUND_MESSAGE {
        return Ok(None);
    }
    if !status.success() {
        let excerpt: String = text.trim().chars().take(200).collect();
        return Err(format_error(&format!("{status} {excerpt}")));
    }
    let HelperResponse { username, secret: Secret(secret) } =
        serde_json::from_str(&text).map_err(|_| format_error(&"its output has no Username and Secret"))?;
    Ok(Some(match username == IDENTITY_TOKEN_USER {
        true => RegistryAuth::IdentityToken(Secret(secret)),
        false => RegistryAuth::Basic(username, Secret(secret)),
    }))
}

#[cfg(test)]
mod tests {
    use nomadd_oci::Reference;

    use super::*;

    fn assert_auth(config: &str, image: &str, expected: Result<RegistryAuth, &str>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), config).unwrap();
        let credentials = Credentials { file: Some(file.path().to_owned()), ..Credentials::default() };
        let found = find(&credentials, Reference::parse(image).unwrap().registry());
        match expected {
            Ok(expected) => assert_eq!(found.unwrap(), expected),
            Err(fragment) => {
                let Failure { reason, .. } = found.unwrap_err();
                assert!(reason.contains(fragment) && !reason.contains("hunter2"), "{reason}");
                let soft_fail_credentials = Credentials { soft_fail: true, ..credentials };
                assert_eq!(
                    find(&soft_fail_credentials, Reference::parse(image).unwrap().registry()).unwrap(),
                    RegistryAuth::Anonymous
                );
            }
        }
    }

    #[test]
    fn docker_config_is_parsed_and_errors_quote_no_secrets() {
        let basic = |user: &str, password: &str| Ok(RegistryAuth::Basic(user.to_owned(), Secret(password.to_owned())));
        let auth = STANDARD.encode("me:hunter2:x");
        let hub = format!(r#"{{"auths":{{"https://index.docker.io/v1/":{{"auth":"{auth}"}}}}}}"#);
        assert_auth(&hub, "redis", basic("me", "hunter2:x"));
        assert_auth(&hub, "ghcr.io/a/b", Ok(RegistryAuth::Anonymous));
        let plaintext_config = r#"{"auths":{"r.example:5000":{"username":"u","password":"p"}}}"#;
        assert_auth(plaintext_config, "r.example:5000/x", basic("u", "p"));
        assert_auth(
            r#"{"auths":{"r.example":{"auth":"hunter2"}}}"#,
            "r.example/x",
            Err("not the base64 encoding of USER:PASSWORD"),
        );
        assert_auth(
            r#"{"auths":{"r.example":"hunter2"}}"#,
            "r.example/x",
            Err("line 1 is not valid in Docker's config.json format"),
        );
        assert_auth(r#"{"credsStore":"no-such"}"#, "r.example/x", Err("docker-credential-no-such"));
        assert_auth(
            r#"{"credHelpers":{"r.example":"../x"}}"#,
            "r.example/x",
            Err("is not the name of a credential helper"),
        );
    }
}
