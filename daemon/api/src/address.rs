//! Agent addresses: `http://127.0.0.1:4646`, `https://node-1:4646` or `unix:///run/nomad.sock`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use crate::basic::BasicAuth;

/// The address of an agent's HTTP API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `http://HOST:PORT`.
    Tcp {
        /// A name or an IP address.
        host: String,
        /// The port.
        port: u16,
    },
    /// `https://HOST:PORT`.
    Tls {
        /// A name or an IP address.
        host: String,
        /// The port.
        port: u16,
    },
    /// `unix://PATH`.
    Unix(PathBuf),
}

/// An error from parsing an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The text is not a supported URL.
    #[error("invalid address {0:?}: http://HOST:PORT, https://HOST:PORT or unix://PATH is expected")]
    Form(String),
}

impl Address {
    /// Parses an address that may contain credentials: `http://USER:PASSWORD@HOST:PORT`. They are returned separately,
    /// so that errors never show them.
    pub fn with_user(text: &str) -> Result<(Self, Option<BasicAuth>), AddressError> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        match rest.rsplit_once('@') {
            Some((credentials, authority)) if scheme != "unix" => {
                Ok((format!("{scheme}://{authority}").parse()?, Some(BasicAuth::from_url_credentials(credentials))))
            }
            _ => Ok((text.parse()?, None)),
        }
    }
}

impl FromStr for Address {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        // The text before an @ may be a password.
        let invalid = || AddressError::Form(text.rsplit('@').next().unwrap_or_default().to_owned());
        if let Some(path) = text.strip_prefix("unix://") {
            return if path.is_empty() { Err(invalid()) } else { Ok(Self::Unix(path.into())) };
        }
        let (is_tls, rest) = match text.strip_prefix("https://") {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix("http://").unwrap_or(text)),
        };
        let rest = rest.trim_end_matches('/');
        if rest.is_empty() || rest.contains(['/', ' ', '?', '#', '@']) {
            return Err(invalid());
        }
        let (host, port) = match rest.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
            Some((host, "")) => (host, None),
            Some((host, after)) => (host, Some(after.strip_prefix(':').ok_or_else(invalid)?)),
            None => match rest.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (rest, None),
            },
        };
        let port = port.map_or(Ok(if is_tls { 443 } else { 80 }), str::parse).map_err(|_| invalid())?;
        if host.is_empty() {
            return Err(invalid());
        }
        let host = host.to_owned();
        Ok(if is_tls { Self::Tls { host, port } } else { Self::Tcp { host, port } })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port } if host.contains(':') => write!(f, "http://[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "http://{host}:{port}"),
            Self::Tls { host, port } if host.contains(':') => write!(f, "https://[{host}]:{port}"),
            Self::Tls { host, port } => write!(f, "https://{host}:{port}"),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_addresses_and_rejects_invalid_ones() {
        for (text, expected) in [
            ("http://127.0.0.1:4646", "http://127.0.0.1:4646"),
            ("http://[::1]:4646/", "http://[::1]:4646"),
            ("node-1:4646", "http://node-1:4646"),
            ("http://node-1", "http://node-1:80"),
            ("https://node-1", "https://node-1:443"),
            ("https://[::1]:4646/", "https://[::1]:4646"),
            ("unix:///run/nomad.sock", "unix:///run/nomad.sock"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), expected);
        }
        for bad in ["", "http://", "http://:4646", "http://a:b", "http://a/b", "unix://", "https://", "https://a:b"] {
            assert!(bad.parse::<Address>().is_err(), "{bad}");
        }
    }

    #[test]
    fn credentials_are_split_from_the_address_and_never_shown() {
        for (text, expected, user) in [
            ("http://ann:s%40crt@node-1:4646", "http://node-1:4646", Some("ann:s@crt")),
            ("https://ann@node-1", "https://node-1:443", Some("ann")),
            ("http://node-1:4646", "http://node-1:4646", None),
            ("unix:///run/a@b.sock", "unix:///run/a@b.sock", None),
        ] {
            let (address, basic) = Address::with_user(text).unwrap();
            assert_eq!(
                (address.to_string().as_str(), basic),
                (expected, user.map(BasicAuth::from_credentials)),
                "{text}"
            );
        }
        let parse_error = "http://ann:secret@x".parse::<Address>().unwrap_err();
        for invalid in [Address::with_user("http://ann:secret@a b").unwrap_err(), parse_error] {
            assert!(!invalid.to_string().contains("secret"), "{invalid}");
        }
    }
}
