//! S3 credentials and AWS Signature Version 4. Credentials come from the job, the environment or the shared credentials
//! file. The instance metadata service is never queried, so a job does not get the node's role.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nomadd_oci::Digest;
use reqwest::Url;
use ring::hmac;

use crate::artifact::transfer::to_hex;
use crate::process::Failure;

/// An access key.
pub struct Credentials {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
}

impl Credentials {
    /// Returns the credentials of the first source that has any. Without credentials, requests are anonymous.
    pub fn find(options: &BTreeMap<String, String>) -> Result<Option<Self>, Failure> {
        let env_var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let job_keys = Self::from_lookup(["aws_access_key_id", "aws_access_key_secret", "aws_access_token"], |name| {
            options.get(name).cloned()
        });
        let profile = options.get("aws_profile");
        let agent_keys =
            Self::from_lookup(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"], env_var);
        if let Some(keys) = job_keys.or(agent_keys.filter(|_| profile.is_none())) {
            return Ok(Some(keys));
        }
        let default_file = || Some(Path::new(&env_var("HOME")?).join(".aws/credentials"));
        let file = env_var("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from).or_else(default_file);
        let text = file.as_deref().map(crate::credentials::read_optional).unwrap_or_default();
        let profile_name = profile.cloned().or_else(|| env_var("AWS_PROFILE"));
        match (Self::from_profile(&text, profile_name.as_deref().unwrap_or("default")), profile_name) {
            (None, Some(name)) => Err(Failure::recoverable(format!(
                "the agent's ~/.aws/credentials has no keys for the profile {name:?}"
            ))),
            (keys, _) => Ok(keys),
        }
    }

    fn from_lookup([id, secret, token]: [&str; 3], get: impl Fn(&str) -> Option<String>) -> Option<Self> {
        Some(Self { access_key_id: get(id)?, secret_access_key: get(secret)?, session_token: get(token) })
    }

    fn from_profile(text: &str, profile: &str) -> Option<Self> {
        let header = format!("[{profile}]");
        let lines = text
            .trim_start_matches('\u{feff}')
            .split(['\n', '\r'])
            .map(str::trim)
            .skip_while(|line| *line != header)
            .skip(1);
        let section = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
        let values: BTreeMap<_, _> = section
            .map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim().trim_matches(['"', '\''])))
            .collect();
        Self::from_lookup(["aws_access_key_id", "aws_secret_access_key", "aws_session_token"], |name| {
            Some((*values.get(name)?).to_owned())
        })
    }

    /// Signs a GET request and its `headers` (lower-case names), and adds the signature headers. The URL's path and
    /// query must be in canonical form, and `now` is an RFC 3339 time in UTC.
    pub fn sign(&self, url: &Url, region: &str, now: &str, headers: &mut BTreeMap<String, String>) {
        let time = now.chars().filter(|c| !matches!(c, '-' | ':')).take(15).collect::<String>() + "Z";
        let empty_payload_hash = Digest::compute(b"").hex();
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        headers.insert("host".to_owned(), format!("{}{port}", url.host_str().unwrap_or_default()));
        headers.insert("x-amz-content-sha256".to_owned(), empty_payload_hash.clone());
        headers.insert("x-amz-date".to_owned(), time.clone());
        headers.extend(self.session_token.clone().map(|token| ("x-amz-security-token".to_owned(), token)));
        let signed_headers = headers.keys().map(String::as_str).collect::<Vec<_>>().join(";");
        let canonical_headers: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let canonical_request = format!(
            "GET\n{}\n{}\n{canonical_headers}\n{signed_headers}\n{empty_payload_hash}",
            url.path(),
            url.query().unwrap_or_default()
        );
        let credential_scope = [&time[..8], region, "s3", "aws4_request"];
        let text = format!(
            "AWS4-HMAC-SHA256\n{time}\n{}\n{}",
            credential_scope.join("/"),
            Digest::compute(canonical_request.as_bytes()).hex()
        );
        let mac = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let signature = to_hex(&mac(
            credential_scope.into_iter().fold(format!("AWS4{}", self.secret_access_key).into_bytes(), mac),
            &text,
        ));
        let value = format!(
            "AWS4-HMAC-SHA256 Credential={}/{}, SignedHeaders={signed_headers}, Signature={signature}",
            self.access_key_id,
            credential_scope.join("/")
        );
        headers.insert("authorization".to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key and the request are the public example "GET Object" of the S3 API reference.
    #[test]
    fn signature_matches_the_aws_example() {
        let file = "[other]\r\naws_access_key_id=x\r\n[example]\r\naws_access_key_id = \"AKIAIOSFODNN7EXAMPLE\"\r\
            aws_secret_access_key = wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY\r\n";
        let url = Url::parse("https://examplebucket.s3.amazonaws.com/test.txt").unwrap();
        let mut headers = BTreeMap::from([("range".to_owned(), "bytes=0-9".to_owned())]);
        Credentials::from_profile(file, "example").unwrap().sign(
            &url,
            "us-east-1",
            "2013-05-24T00:00:00.5Z",
            &mut headers,
        );
        let expected = "Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
        assert!(headers["authorization"].ends_with(expected), "{headers:?}");
        assert!(Credentials::from_profile(file, "other").is_none());
    }
}
