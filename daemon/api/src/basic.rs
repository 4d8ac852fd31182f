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
    pub fn of(text: &str) -> Self {
        let (name, password) = text.split_once(':').unwrap_or((text, ""));
        Self::new(name, password)
    }
    /// Like [`Self::of`], for the percent-encoded credentials of a URL.
    pub(crate) fn from_url_credentials(text: &str) -> Self {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy();
        let (name, password) = text.split_once(':').unwrap_or((text, ""));
        Self::new(&decode(name), &decode(password))
    }
    fn new(name: &str, password: &str) -> Self {
        Self(format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}"))))
    }
    /// The header's value.
    pub(crate) fn value(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_and_a_password_become_a_header_that_is_not_shown() {
        // The example of RFC 7617.
        assert_eq!(BasicAuth::of("Aladdin:open sesame").value(), "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
        assert_eq!(BasicAuth::from_url_credentials("Aladdin:open%20sesame"), BasicAuth::of("Aladdin:open sesame"));
        assert_eq!(BasicAuth::of("ann"), BasicAuth::of("ann:"));
        assert_eq!(format!("{:?}", BasicAuth::of("ann:x")), "BasicAuth");
    }
}
