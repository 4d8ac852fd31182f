//! The `state`, nonce and PKCE verifier of one sign-in.
//!
//! All three are derived from a cluster key. Any server can therefore finish a sign-in that another started, and an
//! unauthenticated caller cannot make a server allocate memory.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nomadd_model::{Duration, Time};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::Error;

/// How long a user has to sign in at the provider.
const LIFETIME: Duration = Duration::from_secs(600);

/// The values that both requests of a sign-in must agree on.
#[derive(Clone, Copy)]
pub struct SessionBinding<'a> {
    /// A secret that all servers share.
    pub key: &'a [u8],
    /// The name of the auth method.
    pub method: &'a str,
    /// The secret with which the caller proves that it started the sign-in.
    pub client_nonce: &'a str,
    /// The URI to which the provider redirects the browser.
    pub redirect_uri: &'a str,
}

/// One sign-in.
pub struct Session {
    pub(super) state: String,
    pub(super) nonce: String,
    pub(super) pkce_verifier: String,
    pub(super) redirect_uri: String,
}

impl Session {
    /// Starts a sign-in.
    pub fn start(binding: SessionBinding<'_>, now: Time) -> Result<Self, Error> {
        let mut random = [0; 16];
        SystemRandom::new().fill(&mut random).map_err(|_| Error::Config("the system's random source failed".into()))?;
        Ok(binding.derive_session(&format!("{}.{}", now.plus(LIFETIME).0, URL_SAFE_NO_PAD.encode(random))))
    }

    /// Resumes a sign-in from the `state` that the provider returned.
    pub fn resume(binding: SessionBinding<'_>, state: &str, now: Time) -> Result<Self, Error> {
        let verified = state.rsplit_once('.').filter(|(id, tag)| {
            let tag = URL_SAFE_NO_PAD.decode(tag).unwrap_or_default();
            hmac::verify(&binding.hmac_key(), &binding.message("state", id), &tag).is_ok()
        });
        let id_and_expiry = verified.and_then(|(id, _)| Some((id, id.split_once('.')?.0.parse().ok()?)));
        match id_and_expiry {
            Some((id, expires)) if now < Time(expires) => Ok(binding.derive_session(id)),
            Some(_) => Err(Error::Rejected("the sign-in took more than 10 minutes: start it again".into())),
            None => Err(Error::Rejected(
                "no sign-in was started with this state, client nonce and redirect URI: start it again".into(),
            )),
        }
    }
}

impl SessionBinding<'_> {
    fn hmac_key(self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.key)
    }

    /// Encodes the parts as JSON, which delimits them whatever characters they contain.
    fn message(self, purpose: &str, id: &str) -> Vec<u8> {
        serde_json::json!([purpose, id, self.method, self.client_nonce, self.redirect_uri]).to_string().into_bytes()
    }

    fn derive_session(self, id: &str) -> Session {
        let derive = |purpose| URL_SAFE_NO_PAD.encode(hmac::sign(&self.hmac_key(), &self.message(purpose, id)));
        Session {
            state: format!("{id}.{}", derive("state")),
            nonce: derive("nonce"),
            pkce_verifier: derive("pkce"),
            redirect_uri: self.redirect_uri.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_requires_the_same_binding_before_expiry() {
        let binding =
            SessionBinding { key: b"key", method: "sso", client_nonce: "mine", redirect_uri: "http://localhost/cb" };
        let started = Session::start(binding, Time(1)).unwrap();
        let resumed = Session::resume(binding, &started.state, Time(2)).unwrap();
        assert_eq!((&resumed.nonce, &resumed.pkce_verifier), (&started.nonce, &started.pkce_verifier));
        assert!(Session::resume(binding, &started.state, Time(1).plus(LIFETIME)).is_err());
        assert!(Session::resume(binding, &format!("9{}", started.state), Time(2)).is_err());
        for other in [
            SessionBinding { key: b"other", ..binding },
            SessionBinding { method: "other", ..binding },
            SessionBinding { client_nonce: "other", ..binding },
            SessionBinding { redirect_uri: "other", ..binding },
        ] {
            assert!(Session::resume(other, &started.state, Time(2)).is_err());
        }
    }
}
