//! Reads and validates the files of `tls { ca_file, cert_file, key_file }`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The size limit of a certificate or key file, in bytes. A distribution's whole CA bundle is a twentieth of it.
const MAX_FILE_SIZE: u64 = 4 << 20;

/// The allowed TLS versions and cipher suites.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsPolicy {
    /// The minimum version (`tls.tls_min_version`). RPC always uses TLS 1.3.
    pub min_version: MinTlsVersion,
    /// The allowed suites by IANA name (`tls.tls_cipher_suites`). Empty allows all of `cipher_suites`.
    pub suites: Vec<String>,
}

/// The minimum TLS version for HTTPS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinTlsVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The paths of the TLS files, and the protocol policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the CA, PEM (`tls.ca_file`).
    pub ca: PathBuf,
    /// The agent's certificate and any intermediates, PEM (`tls.cert_file`).
    pub cert: PathBuf,
    /// Its private key, PEM (`tls.key_file`).
    pub key: PathBuf,
    /// The allowed versions and cipher suites.
    pub policy: TlsPolicy,
}

/// An error loading the TLS files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file that cannot be read or is not PEM.
    #[error("{setting} {file:?} cannot be read")]
    File {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        file: PathBuf,
        /// The underlying error.
        #[source]
        source: PemError,
    },
    /// A file that lacks the expected PEM section.
    #[error("{setting} {file:?} holds no {section}{hint}")]
    MissingSection {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        file: PathBuf,
        /// What is missing.
        section: &'static str,
        /// The likely cause with a leading separator, or "".
        hint: &'static str,
    },
    /// Certificates of a CA that cannot be used.
    #[error("tls.ca_file {file:?} cannot be used")]
    InvalidRoots {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        #[source]
        source: rustls::client::VerifierBuilderError,
    },
    /// A CA certificate that is invalid.
    #[error("tls.ca_file {file:?} holds a certificate that cannot be used")]
    InvalidRoot {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        #[source]
        source: rustls::Error,
    },
    /// A certificate that cannot be used, or that does not belong to the key.
    #[error("tls.cert_file {file:?} cannot be used with its tls.key_file: {source}")]
    UnusableCertificate {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        #[source]
        source: rustls::Error,
    },
    /// A certificate that other agents would reject.
    #[error("tls.cert_file {file:?} {reason}")]
    Rejected {
        /// The file.
        file: PathBuf,
        /// The reason and the remedy, worded to follow the file name.
        reason: String,
    },
    /// No configured cipher suite works with the key.
    #[error(
        "tls.tls_cipher_suites has no suite of TLS 1.2 for the {kind} key in tls.key_file {file:?}: add one, such as {example}, or set tls.tls_min_version = \"tls13\""
    )]
    NoUsableSuite {
        /// The file.
        file: PathBuf,
        /// `RSA` or `ECDSA`.
        kind: &'static str,
        /// A suite that would work.
        example: String,
    },
    /// A region that is not valid in a certificate name.
    #[error("the region {region:?} cannot be part of a certificate's name: use letters, digits, '-' and '_'")]
    Region {
        /// The region.
        region: String,
    },
}

/// The parsed contents of the files.
pub(crate) struct KeyMaterial {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// Reads a PEM file and undoes what editors and copying do to one: UTF-16, byte order marks (`cat` puts them in the
/// middle of a bundle), indentation and no-break spaces.
fn read_pem(setting: &'static str, file: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = nomadd_fs::read_bytes(file, MAX_FILE_SIZE).map_err(|error| TlsError::File {
        setting,
        file: file.to_owned(),
        source: PemError::Io(error.into()),
    })?;
    // The text between PEM sections may be in any encoding.
    let Ok(text) = nomadd_text::decode(&bytes) else { return Ok(bytes) };
    let text = text.replace('\u{feff}', "").replace('\u{a0}', " ");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into_bytes())
}

/// Explains why a file lacks the PEM section that its setting needs.
fn hint(bytes: &[u8]) -> &'static str {
    let text = String::from_utf8_lossy(bytes);
    if matches!(bytes, [0x30, 0x81..=0x83, ..] | [0x30, _, 0x02, ..]) {
        ": it is in DER or PKCS #12 format; convert it to PEM with openssl"
    } else if text.contains("BEGIN ENCRYPTED PRIVATE KEY") {
        ": it has a key that is protected by a passphrase; the agent needs the output of `openssl pkey -in FILE`"
    } else if text.contains("BEGIN CERTIFICATE-") || text.contains("PRIVATE KEY-") {
        "; are the certificate and the key swapped?"
    } else {
        ""
    }
}

fn read_certificates(setting: &'static str, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read_pem(setting, file)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let found = found.map_err(|source| TlsError::File { setting, file: file.to_owned(), source })?;
    if found.is_empty() {
        return Err(TlsError::MissingSection {
            setting,
            file: file.to_owned(),
            section: "certificate",
            hint: hint(&pem),
        });
    }
    Ok(found)
}

impl TlsFiles {
    pub(crate) fn load(&self) -> Result<KeyMaterial, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in read_certificates("tls.ca_file", &self.ca)? {
            roots.add(root).map_err(|source| TlsError::InvalidRoot { file: self.ca.clone(), source })?;
        }
        let chain = read_certificates("tls.cert_file", &self.cert)?;
        let setting = "tls.key_file";
        let (pem, file) = (read_pem(setting, &self.key)?, self.key.clone());
        let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|source| match source {
            PemError::NoItemsFound => {
                TlsError::MissingSection { setting, file, section: "private key", hint: hint(&pem) }
            }
            source => TlsError::File { setting, file, source },
        })?;
        Ok(KeyMaterial { roots: Arc::new(roots), chain, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";

    fn load(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        read_certificates("tls.ca_file", file.path())
    }

    #[test]
    fn pem_is_read_in_any_encoding_and_line_ending() {
        let twice = PEM.repeat(2);
        let expected = vec![CertificateDer::from(vec![1, 2, 3]); 2];
        for content in [
            format!("\u{feff}{PEM}\u{feff}{PEM}").into_bytes(),
            format!("\u{feff}{twice}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            twice.replace('\n', "\r\n").into_bytes(),
            twice.replace('\n', "\r").into_bytes(),
            twice.replace(' ', "\u{a0}").replace('\n', "\n  ").into_bytes(),
            [&b"friendlyName: caf\xe9\n"[..], twice.as_bytes()].concat(),
        ] {
            assert_eq!(load(&content).unwrap(), expected, "{content:?}");
        }
    }

    #[test]
    fn error_names_the_wrong_format() {
        for (content, cause) in [
            (&b"\x30\x82\x01\x0a\x00"[..], "DER"),
            (PEM.replace("CERTIFICATE", "ENCRYPTED PRIVATE KEY").as_bytes(), "passphrase"),
            (PEM.replace("CERTIFICATE", "PRIVATE KEY").as_bytes(), "swapped"),
        ] {
            let error = load(content).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
