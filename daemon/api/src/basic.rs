//! HTTP basic authentication, for a proxy in front of an agent.

use base64::Engine as _;
use percent_encoding::percent_decode_str;

/// A user name and password, encoded for the `Authorization` header. `Debug` prints neither.
#[derive(Clone, PartialEq, Eq)]
pub struct BasicAuth(String);

impl std::fmt::Debug for BasicAuth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BasicAuth")
    }
}

impl BasicAuth {
    /// `USER:PASSWORD`, or a user without a password (`NOMAD_HTTP_AUTH`).
    pub fn from_credentials(text: &str) -> Self {
        let (name, password) = text.split_once(':').unwrap_or((text, ""));
        Self::new(name, password)
    }
    /// The former name of [`Self::from_credentials`].
    #[deprecated(note = "renamed to `from_credentials`")]
    pub fn of(text: &str) -> Self {
        Self::from_credentials(text)
    }

    /// Like [`Self::from_credentials`], for the percent-encoded credentials of a URL.
    pub(crate) fn from_url_credentials(text: &str) -> Self {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy();
        let (name, password) = text.split_once(':').unwrap_or((text, ""));
        Self::new(&decode(name), &decode(password))
    }
    fn new(name: &str, password: &str) -> Self {
        Self(format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}"))))
    }
    /// The header's value.
    pub(crate) fn header_value(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_the_header_and_redacts_it_in_debug_output() {
        // The example of RFC 7617.
        assert_eq!(
            BasicAuth::from_credentials("Aladdin:open sesame").header_value(),
            "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="
        );
        assert_eq!(
            BasicAuth::from_url_credentials("Aladdin:open%20sesame"),
            BasicAuth::from_credentials("Aladdin:open sesame")
        );
        assert_eq!(BasicAuth::from_credentials("ann"), BasicAuth::from_credentials("ann:"));
        assert_eq!(format!("{:?}", BasicAuth::from_credentials("ann:x")), "BasicAuth");
    }
}
