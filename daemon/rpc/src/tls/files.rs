//! The files of `tls { ca_file, cert_file, key_file }`: read, checked for what can be checked alone, named in errors.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The largest file of certificates or of a key, in bytes: all CAs that a distribution trusts have a twentieth of it.
const MAX_FILE: u64 = 4 << 20;

/// Which TLS is spoken with the certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsRules {
    /// The oldest version (`tls.tls_min_version`). Agents among themselves speak the newest anyway.
    pub oldest: Oldest,
    /// The suites that may be used, by their registered names (`tls.tls_cipher_suites`); none: all of `cipher_suites`.
    pub suites: Vec<String>,
}

/// The oldest version of TLS that callers of HTTPS may speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Oldest {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// Where the certificates are, and how they are used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the CA, PEM (`tls.ca_file`).
    pub ca: PathBuf,
    /// The agent's certificate and those between it and the CA, PEM (`tls.cert_file`).
    pub cert: PathBuf,
    /// Its private key, PEM (`tls.key_file`).
    pub key: PathBuf,
    /// Which TLS is spoken.
    pub rules: TlsRules,
}

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file that cannot be read or is not PEM.
    #[error("{setting} {file:?} cannot be read")]
    File {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        file: PathBuf,
        /// Why.
        #[source]
        source: PemError,
    },
    /// A file without what it is for.
    #[error("{setting} {file:?} holds no {what}")]
    Empty {
        /// The setting that names it.
        setting: &'static str,
        /// The file.
        file: PathBuf,
        /// What is missing.
        what: &'static str,
    },
    /// Certificates of a CA that cannot be used.
    #[error("tls.ca_file {file:?} cannot be used")]
    Roots {
        /// The file.
        file: PathBuf,
        /// Why.
        #[source]
        source: rustls::client::VerifierBuilderError,
    },
    /// A certificate of a CA that is none.
    #[error("tls.ca_file {file:?} holds a certificate that cannot be used")]
    Root {
        /// The file.
        file: PathBuf,
        /// Why.
        #[source]
        source: rustls::Error,
    },
    /// A certificate that cannot be used, or that does not belong to the key.
    #[error("tls.cert_file {file:?} cannot be used with its tls.key_file: {source}")]
    Unusable {
        /// The file.
        file: PathBuf,
        /// Why.
        #[source]
        source: rustls::Error,
    },
    /// A certificate that other agents refuse.
    #[error("tls.cert_file {file:?} {reason}")]
    Refused {
        /// The file.
        file: PathBuf,
        /// Why, and what to do; the end of a sentence that begins with the file.
        reason: String,
    },
    /// None of the suites goes with the key.
    #[error(
        "tls.tls_cipher_suites has no suite of TLS 1.2 for the {kind} key in tls.key_file {file:?}: add one, such as {example}, or set tls.tls_min_version = \"tls13\""
    )]
    Suites {
        /// The file.
        file: PathBuf,
        /// `RSA` or `ECDSA`.
        kind: &'static str,
        /// A suite that does.
        example: String,
    },
    /// A region that cannot stand in a certificate.
    #[error("the region {region:?} cannot be part of a certificate's name: use letters, digits, '-' and '_'")]
    Region {
        /// The region.
        region: String,
    },
}

/// What the files hold.
pub(crate) struct Material {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// What is in a file; a device may have no end.
fn read(file: &Path) -> Result<Vec<u8>, PemError> {
    let mut bytes = Vec::new();
    File::open(file).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut bytes)).map_err(PemError::Io)?;
    if bytes.len() as u64 > MAX_FILE {
        return Err(PemError::Io(io::Error::other(format!("it has more than {MAX_FILE} bytes"))));
    }
    Ok(bytes)
}

fn certificates(setting: &'static str, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |source| TlsError::File { setting, file: file.to_owned(), source };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(file).map_err(wrong)?).collect();
    let found = found.map_err(wrong)?;
    if found.is_empty() {
        return Err(TlsError::Empty { setting, file: file.to_owned(), what: "certificate" });
    }
    Ok(found)
}

impl TlsFiles {
    pub(crate) fn load(&self) -> Result<Material, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in certificates("tls.ca_file", &self.ca)? {
            roots.add(root).map_err(|source| TlsError::Root { file: self.ca.clone(), source })?;
        }
        let chain = certificates("tls.cert_file", &self.cert)?;
        let setting = "tls.key_file";
        let key =
            read(&self.key).and_then(|bytes| PrivateKeyDer::from_pem_slice(&bytes)).map_err(|source| match source {
                PemError::NoItemsFound => TlsError::Empty { setting, file: self.key.clone(), what: "private key" },
                source => TlsError::File { setting, file: self.key.clone(), source },
            })?;
        Ok(Material { roots: Arc::new(roots), chain, key })
    }
}
