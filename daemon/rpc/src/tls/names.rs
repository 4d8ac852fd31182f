//! Derives a role and region from the names in a certificate.

use nomadd_model::SharedStr;
use rustls::pki_types::CertificateDer;

use crate::peer::{CertificateIdentity, Role};

/// The role that a certificate's names grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificateRole {
    /// A server or client.
    Agent(CertificateIdentity),
    /// `nomadctl`, which may use only HTTPS.
    Cli,
    /// No name that nomadd knows.
    Unrecognized,
}

/// The DNS names of a certificate; empty if it cannot be parsed.
pub(crate) fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    webpki::EndEntityCert::try_from(certificate)
        .map(|certificate| certificate.valid_dns_names().map(str::to_owned).collect())
        .unwrap_or_default()
}

/// Classifies a certificate for an agent in `local_region`. With several roles the most privileged wins. With several
/// regions (Nomad adds `global`) `local_region` wins.
pub(crate) fn certificate_role(names: &[String], local_region: &str) -> CertificateRole {
    let region_for_role = |role_name: &str| {
        let parse_region =
            |name: &String| Some(name.strip_prefix(role_name)?.strip_prefix('.')?.strip_suffix(".nomad")?.to_owned());
        let mut regions = names.iter().filter_map(parse_region).filter(|region| !region.is_empty());
        let first = regions.next()?;
        Some(if regions.any(|region| region == local_region) { local_region.to_owned() } else { first })
    };
    let agent = |role, region: String| {
        CertificateRole::Agent(CertificateIdentity { role, region: SharedStr::from(region.as_str()) })
    };
    if let Some(region) = region_for_role("server") {
        agent(Role::Server, region)
    } else if let Some(region) = region_for_role("client") {
        agent(Role::Client, region)
    } else if region_for_role("cli").is_some() {
        CertificateRole::Cli
    } else {
        CertificateRole::Unrecognized
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_map_to_a_role_and_a_region() {
        let check = |names: &[&str], expected: CertificateRole| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(certificate_role(&names, "global"), expected, "{names:?}");
        };
        let agent = |role, region: &str| CertificateRole::Agent(CertificateIdentity { role, region: region.into() });
        check(&["localhost", "server.global.nomad"], agent(Role::Server, "global"));
        check(&["client.eu-west.nomad"], agent(Role::Client, "eu-west"));
        check(&["client.a.nomad", "server.a.nomad"], agent(Role::Server, "a"));
        check(&["server.west.nomad", "server.global.nomad", "localhost"], agent(Role::Server, "global"));
        check(&["server.west.nomad", "server.east.nomad"], agent(Role::Server, "west"));
        check(&["cli.global.nomad", "localhost"], CertificateRole::Cli);
        check(&["server..nomad"], CertificateRole::Unrecognized);
        check(&["server.nomad"], CertificateRole::Unrecognized);
        check(&["server.global.nomad.example"], CertificateRole::Unrecognized);
        check(&["xserver.global.nomad"], CertificateRole::Unrecognized);
        check(&[], CertificateRole::Unrecognized);
    }
}
