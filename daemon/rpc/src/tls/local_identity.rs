//! Checks that other agents will accept this agent's certificate.
//!
//! This runs whenever the files are loaded, because open connections would hide a bad certificate until the next
//! restart.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use webpki::{EndEntityCert, KeyUsage};

use super::diagnosis::explain_local_certificate_error;
use super::files::{KeyMaterial, TlsError, TlsFiles};
use super::names::{CertificateRole, certificate_role, dns_names};
use super::policy;
use crate::peer::{CertificateIdentity, Role};

/// How far the issuer's clock may be ahead of this host's.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);

/// The identity that this agent's certificate must prove.
#[derive(Debug)]
pub(crate) struct LocalIdentity {
    /// The agent's role and region.
    pub(crate) identity: CertificateIdentity,
    /// Whether certificates must carry names of agents (`verify_server_hostname`).
    pub(crate) verify_server_hostname: bool,
}

impl LocalIdentity {
    /// Returns an error that says why other agents would reject the certificate at time `now`.
    pub(super) fn check(&self, files: &TlsFiles, material: &KeyMaterial, now: UnixTime) -> Result<(), TlsError> {
        let Some((certificate, intermediates)) = material.chain.split_first() else { return Ok(()) };
        let rejected_error = |reason: String| TlsError::Rejected { file: files.cert.clone(), reason };
        let CertificateIdentity { role, region } = &self.identity;

        let is_server = *role == Role::Server;
        // A single server makes no calls, so it may have an HTTPS-only certificate from a public CA.
        let makes_rpc_calls = !is_server || self.verify_server_hostname;
        let crypto_provider = policy::provider(&files.policy);
        let verify_at = |now: UnixTime, usage: KeyUsage| -> Result<(), webpki::Error> {
            let certificate = EndEntityCert::try_from(certificate)?;
            let algorithms = crypto_provider.signature_verification_algorithms.all;
            certificate.verify_for_usage(algorithms, &material.roots.roots, intermediates, now, usage, None, None)?;
            Ok(())
        };
        let verify = |usage: KeyUsage| match verify_at(now, usage) {
            // Clocks differ slightly between hosts, and not every issuer backdates certificates.
            Err(webpki::Error::CertNotValidYet { .. }) => {
                let skewed = Duration::from_secs(now.as_secs()).saturating_add(MAX_CLOCK_SKEW);
                verify_at(UnixTime::since_unix_epoch(skewed), usage)
            }
            result => result,
        };
        let usages = [is_server.then(KeyUsage::server_auth), makes_rpc_calls.then(KeyUsage::client_auth)];
        usages
            .into_iter()
            .flatten()
            .try_for_each(verify)
            .map_err(|error| rejected_error(explain_local_certificate_error(&error, &files.ca)))?;

        let names = dns_names(certificate);
        // Listeners enforce an agent name in a certificate even if `verify_server_hostname` is off.
        let is_rejected = match certificate_role(&names, region) {
            // A server may do all that a client may.
            CertificateRole::Agent(found) => {
                found.region != *region || (found.role != *role && found.role != Role::Server)
            }
            CertificateRole::Cli => true,
            CertificateRole::Unrecognized => self.verify_server_hostname,
        };
        if is_rejected {
            let names = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
            return Err(rejected_error(format!(
                "is for {names}, not for {role}.{region}.nomad: create it with nomadctl tls cert create -{role} \
                 -region {region}"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
    use rustls::RootCertStore;
    use rustls::pki_types::PrivatePkcs8KeyDer;

    use super::*;
    use crate::tls::TlsPolicy;

    #[test]
    fn certificate_valid_slightly_in_the_future_is_accepted() {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "A CA");
        let key = KeyPair::generate().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
        let issuer = Issuer::new(params, key);

        let mut params = CertificateParams::new(vec!["client.global.nomad".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        let key = KeyPair::generate().unwrap();
        let chain = vec![params.signed_by(&key, &issuer).unwrap().der().clone()];
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let material = KeyMaterial { roots: Arc::new(roots), chain, key };

        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(Into::into);
        let files = TlsFiles { ca, cert, key, policy: TlsPolicy::default() };
        let local = LocalIdentity {
            identity: CertificateIdentity { role: Role::Client, region: "global".into() },
            verify_server_hostname: true,
        };
        let check = |time: u64| local.check(&files, &material, UnixTime::since_unix_epoch(Duration::from_secs(time)));
        let not_before = 1_577_836_800;
        check(not_before - 300).unwrap();
        let error = check(not_before - 301).unwrap_err().to_string();
        assert!(error.contains("is not valid before 2020-01-01T00:00:00Z"), "{error}");
    }
}
