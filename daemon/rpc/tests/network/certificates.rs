//! A separate CA for each test.

use std::path::{Path, PathBuf};

use nomadd_rpc::{TlsFiles, TlsPolicy};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use tempfile::TempDir;

pub struct Ca {
    directory: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        params.distinguished_name.push(DnType::CommonName, "A CA");
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        std::fs::write(directory.path().join("ca.pem"), certificate.pem()).unwrap();
        Self { directory, issuer: Issuer::new(params, key) }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A certificate for these names.
    pub fn issue(&self, names: &[&str]) -> TlsFiles {
        self.issue_until(names, 2099)
    }

    /// A certificate that expires on 1 January of `year`.
    pub fn issue_until(&self, names: &[&str], year: i32) -> TlsFiles {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let file = format!("{}-{year}", names.join("+"));
        let mut params = CertificateParams::new(names).unwrap();
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let write = |name: String, text: String| -> PathBuf {
            let path = self.path(&name);
            std::fs::write(&path, text).unwrap();
            path
        };
        TlsFiles {
            ca: self.path("ca.pem"),
            cert: write(format!("{file}.pem"), certificate.pem()),
            key: write(format!("{file}-key.pem"), key.serialize_pem()),
            policy: TlsPolicy::default(),
        }
    }

    pub fn server(&self) -> TlsFiles {
        self.issue(&["server.global.nomad", "localhost"])
    }
    pub fn client(&self) -> TlsFiles {
        self.issue(&["client.global.nomad", "localhost"])
    }
}

/// Overwrites one set of TLS files with another.
pub fn overwrite_tls_files(old: &TlsFiles, new: &TlsFiles) {
    let copy = |from: &Path, to: &Path| {
        std::fs::copy(from, to).unwrap();
    };
    copy(&new.ca, &old.ca);
    copy(&new.cert, &old.cert);
    copy(&new.key, &old.key);
}
