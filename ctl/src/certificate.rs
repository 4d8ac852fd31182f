//! Creates and inspects certificates for the `tls` commands: a CA, and server, client and CLI certificates.
//!
//! Keys are ECDSA P-256, as in Nomad. No agent is contacted.

use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType, SerialNumber, date_time_ymd,
};
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, Pem, X509Certificate, X509Name};

/// A certificate and its private key, both PEM.
pub struct CertificateAndKey {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// The subject of a CA certificate.
#[derive(Debug, Default)]
pub struct Subject {
    /// The common name. If empty, a name with the serial number is generated.
    pub common_name: String,
    /// Further attributes, keyed by short name such as `O`.
    pub attributes: Vec<(&'static str, String)>,
}

/// The contents of a certificate to sign.
#[derive(Debug)]
pub struct CertificateRequest {
    /// The common name.
    pub common_name: String,
    /// DNS names.
    pub dns_names: Vec<String>,
    /// IP addresses.
    pub ip_addresses: Vec<IpAddr>,
    /// The validity period in days from now.
    pub days: u32,
}

/// Certificates are backdated by this much to tolerate clock skew.
const BACKDATE_MARGIN: std::time::Duration = std::time::Duration::from_secs(300);
const SECONDS_PER_DAY: u64 = 86_400;

/// The short names and object identifiers of distinguished name attributes (X.520).
const DN_ATTRIBUTE_OIDS: &[(&str, &[u64])] = &[
    ("CN", &[2, 5, 4, 3]),
    ("SERIALNUMBER", &[2, 5, 4, 5]),
    ("C", &[2, 5, 4, 6]),
    ("L", &[2, 5, 4, 7]),
    ("ST", &[2, 5, 4, 8]),
    ("STREET", &[2, 5, 4, 9]),
    ("O", &[2, 5, 4, 10]),
    ("OU", &[2, 5, 4, 11]),
    ("POSTALCODE", &[2, 5, 4, 17]),
];

fn random_serial() -> anyhow::Result<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| anyhow!("cannot generate random bytes: {error}"))?;
    // Clear the top bit, because DER would read the serial number as negative.
    Ok(u128::from_be_bytes(bytes) >> 1)
}

fn set_validity(params: &mut CertificateParams, days: u32) -> anyhow::Result<()> {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .context("the system clock is set to before 1970")?;
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(BACKDATE_MARGIN);
    let end = now + std::time::Duration::from_secs(u64::from(days) * SECONDS_PER_DAY);
    // X.509 cannot encode a time after the year 9999.
    if days == 0 || end.as_secs() > 253_402_300_799 {
        bail!("-days must be a positive number, and the certificate must expire before the year 10000");
    }
    params.not_after = epoch + end;
    Ok(())
}

/// Creates a CA. A non-empty `permitted_domains` restricts the DNS zones that it may sign for.
pub fn create_ca(subject: &Subject, days: u32, permitted_domains: &[String]) -> anyhow::Result<CertificateAndKey> {
    let serial = random_serial()?;
    let mut params = CertificateParams::default();
    set_validity(&mut params, days)?;
    params.serial_number = Some(SerialNumber::from_slice(&serial.to_be_bytes()));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    let mut name = DistinguishedName::new();
    for (kind, value) in &subject.attributes {
        let oid = DN_ATTRIBUTE_OIDS.iter().find(|(short_name, _)| short_name == kind).map_or(&[][..], |(_, oid)| oid);
        name.push(DnType::from_oid(oid), value.as_str());
    }
    let common_name = match subject.common_name.as_str() {
        "" => format!("Nomad Agent CA {serial}"),
        name => name.to_owned(),
    };
    name.push(DnType::CommonName, common_name);
    params.distinguished_name = name;
    if !permitted_domains.is_empty() {
        let permitted_subtrees = permitted_domains.iter().cloned().map(GeneralSubtree::DnsName).collect();
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    }
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?.pem();
    Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
}

/// Encodes the tag and length of a DER value.
fn der_header(tag: u8, length: usize) -> Vec<u8> {
    match u8::try_from(length) {
        Ok(short) if short < 0x80 => vec![tag, short],
        Ok(byte) => vec![tag, 0x81, byte],
        Err(_) => {
            let [high, low] = u16::try_from(length).unwrap_or(u16::MAX).to_be_bytes();
            vec![tag, 0x82, high, low]
        }
    }
}

/// Wraps a SEC 1 P-256 key ("EC PRIVATE KEY", as Nomad writes it) in PKCS 8 (RFC 5208).
fn sec1_to_pkcs8(sec1: &[u8]) -> Vec<u8> {
    /// Version 0; the algorithm: an EC key (1.2.840.10045.2.1) on P-256 (1.2.840.10045.3.1.7).
    const PKCS8_PREFIX: &[u8] =
        &[2, 1, 0, 0x30, 0x13, 6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
    let inner = [PKCS8_PREFIX, &der_header(4, sec1.len()), sec1].concat();
    [der_header(0x30, inner.len()), inner].concat()
}

/// The first PEM block of a text.
fn first_pem_block(text: &str) -> anyhow::Result<Pem> {
    let (pem, _) =
        Pem::read(std::io::Cursor::new(text.as_bytes())).map_err(|_| anyhow!("no PEM-encoded data found"))?;
    Ok(pem)
}

fn certificate_block(text: &str) -> anyhow::Result<Pem> {
    let pem = first_pem_block(text)?;
    if pem.label != "CERTIFICATE" {
        bail!("first PEM-block should be CERTIFICATE type");
    }
    Ok(pem)
}

/// Reads a private key: PKCS 8, or what Nomad and openssl write for EC keys.
fn parse_key(text: &str) -> anyhow::Result<KeyPair> {
    // openssl writes the curve in a block of its own before an EC key.
    let pem = Pem::iter_from_buffer(text.as_bytes()).flatten().find(|pem| pem.label != "EC PARAMETERS");
    let pem = pem.context("no PEM-encoded data found")?;
    let der = match pem.label.as_str() {
        "PRIVATE KEY" => pem.contents,
        "EC PRIVATE KEY" => sec1_to_pkcs8(&pem.contents),
        other => bail!("unknown PEM block type for signing key: {other}"),
    };
    let text = base64::engine::general_purpose::STANDARD.encode(&der);
    KeyPair::from_pem(&format!("-----BEGIN PRIVATE KEY-----\n{text}\n-----END PRIVATE KEY-----\n"))
        .context("the key of the CA cannot be used: it must be an unencrypted ECDSA, Ed25519 or RSA key")
}

/// Creates a key pair and signs its certificate with the CA.
pub fn sign(ca: &str, ca_key: &str, request: &CertificateRequest) -> anyhow::Result<CertificateAndKey> {
    let ca_block = certificate_block(ca)?;
    let (_, ca_certificate) =
        X509Certificate::from_der(&ca_block.contents).context("the certificate of the CA cannot be read")?;
    if !ca_certificate.is_ca() {
        bail!("the certificate given by -ca is not a CA certificate");
    }
    let ca_key = parse_key(ca_key)?;
    if ca_certificate.public_key().subject_public_key.data != ca_key.public_key_raw() {
        bail!("the key given by -key does not match the CA given by -ca");
    }
    let issuer = Issuer::from_ca_cert_pem(ca, ca_key)?;
    let mut params = CertificateParams::default();
    set_validity(&mut params, request.days)?;
    params.serial_number = Some(SerialNumber::from_slice(&random_serial()?.to_be_bytes()));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, request.common_name.as_str());
    for name in &request.dns_names {
        let name = Ia5String::try_from(name.as_str()).with_context(|| format!("{name:?} is not a DNS name"))?;
        params.subject_alt_names.push(SanType::DnsName(name));
    }
    params.subject_alt_names.extend(request.ip_addresses.iter().copied().map(SanType::IpAddress));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    // An empty, critical basic constraints extension marks the certificate as not a CA (RFC 5280, 4.2.1.9).
    let mut constraints = CustomExtension::from_oid_content(&[2, 5, 29, 19], vec![0x30, 0]);
    constraints.set_criticality(true);
    params.custom_extensions.push(constraints);
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &issuer)?;
    let (_, signed) = X509Certificate::from_der(certificate.der()).context("cannot parse the signed certificate")?;
    if signed.issuer().as_raw() != ca_certificate.subject().as_raw() {
        bail!("the CA's subject uses an unsupported encoding; create the CA with 'nomadctl tls ca create'");
    }
    signed
        .verify_signature(Some(ca_certificate.public_key()))
        .context("the signature does not verify against the CA")?;
    Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// The fields that `tls ca info` and `tls cert info` show.
pub struct CertificateInfo {
    /// The serial number in decimal.
    pub serial: String,
    /// The issuer's common name.
    pub issuer: String,
    /// The subject, last attribute first: `CN=…,O=…`.
    pub subject_name: String,
    /// The expiry time, formatted as `2027-11-21 03:03:40 +0000 UTC`.
    pub expires: String,
    /// DNS names.
    pub dns_names: Vec<String>,
    /// IP addresses.
    pub ip_addresses: Vec<IpAddr>,
    /// The only DNS zones that a CA may sign for.
    pub permitted_domains: Vec<String>,
}

fn format_subject(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> = name
        .iter_attributes()
        .map(|attribute| {
            let oid = attribute.attr_type();
            let numbers: Vec<u64> = oid.iter().map(Iterator::collect).unwrap_or_default();
            let short_name = DN_ATTRIBUTE_OIDS.iter().find(|(_, known_oid)| *known_oid == numbers);
            let kind = short_name.map_or_else(|| oid.to_id_string(), |(short_name, _)| (*short_name).to_owned());
            let value = attribute.as_str().unwrap_or_default();
            let escaped = value.replace('\\', "\\\\").replace(',', "\\,").replace('+', "\\+").replace('"', "\\\"");
            format!("{kind}={escaped}")
        })
        .collect();
    parts.reverse();
    parts.join(",")
}

fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Parses a PEM certificate.
pub fn parse_info(text: &str) -> anyhow::Result<CertificateInfo> {
    let pem = certificate_block(text)?;
    let (_, certificate) =
        X509Certificate::from_der(&pem.contents).map_err(|error| anyhow!("the certificate cannot be read: {error}"))?;
    let (mut dns_names, mut ip_addresses, mut permitted_domains) = (Vec::new(), Vec::new(), Vec::new());
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(value) => {
                for name in &value.general_names {
                    match name {
                        GeneralName::DNSName(name) => dns_names.push((*name).to_owned()),
                        GeneralName::IPAddress(bytes) => ip_addresses.extend(parse_ip_address(bytes)),
                        _ => {}
                    }
                }
            }
            ParsedExtension::NameConstraints(value) => {
                for zone in value.permitted_subtrees.iter().flatten() {
                    if let GeneralName::DNSName(name) = zone.base {
                        permitted_domains.push(name.to_owned());
                    }
                }
            }
            _ => {}
        }
    }
    let expires = jiff::Timestamp::from_second(certificate.validity().not_after.timestamp())?;
    Ok(CertificateInfo {
        serial: certificate.tbs_certificate.serial.to_string(),
        issuer: common_name(certificate.issuer()),
        subject_name: format_subject(certificate.subject()),
        expires: expires.strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string(),
        dns_names,
        ip_addresses,
        permitted_domains,
    })
}

fn common_name(name: &X509Name<'_>) -> String {
    name.iter_common_name().last().and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned()
}

/// The read permission of a new file.
#[derive(Clone, Copy, Debug)]
pub enum FileAccess {
    /// Readable by everyone.
    Public,
    /// Readable by the owner only.
    OwnerOnly,
}

/// Writes a new file. Fails if it exists.
pub fn write_new_file(path: &Path, text: &str, access: FileAccess) -> anyhow::Result<()> {
    let mode = match access {
        FileAccess::Public => 0o644,
        FileAccess::OwnerOnly => 0o600,
    };
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .with_context(|| format!("cannot write {}", path.display()))?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Reads a PEM file. Errors are worded as in Go.
pub fn read_pem_file(path: &str) -> Result<String, String> {
    const MAX_PEM_BYTES: usize = 8 << 20;
    crate::input::read_text(path, MAX_PEM_BYTES).map_err(|error| format!("open {path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_with_a_sec1_ca_key_from_nomad_or_openssl() {
        let authority = create_ca(&Subject::default(), 10, &[]).unwrap();
        let der = first_pem_block(&authority.key).unwrap().contents;
        // The last 109 bytes of the PKCS 8 structure are the SEC 1 key.
        let sec1 = &der[der.len() - 109..];
        assert_eq!(sec1_to_pkcs8(sec1)[..3], [0x30, 0x81, 0x87]);
        let text = base64::engine::general_purpose::STANDARD.encode(sec1);
        let parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
        let key = format!("{parameters}-----BEGIN EC PRIVATE KEY-----\n{text}\n-----END EC PRIVATE KEY-----\n");
        let request = CertificateRequest {
            common_name: "x".to_owned(),
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            days: 1,
        };
        assert!(sign(&authority.certificate, &key, &request).is_ok());
        let other_ca = create_ca(&Subject::default(), 10, &[]).unwrap();
        let error = sign(&other_ca.certificate, &key, &request).err().unwrap();
        assert!(error.to_string().contains("does not match the CA"), "{error}");
        let leaf = sign(&authority.certificate, &key, &request).unwrap();
        assert!(sign(&leaf.certificate, &leaf.key, &request).is_err(), "only a CA can sign");
    }

    #[test]
    fn signs_with_a_ca_that_has_a_full_subject() {
        let attributes = vec![
            ("C", "US".to_owned()),
            ("POSTALCODE", "94105".to_owned()),
            ("ST", "CA".to_owned()),
            ("L", "San Francisco".to_owned()),
            ("STREET", "101 Second Street".to_owned()),
            ("O", "A, B & Sons".to_owned()),
        ];
        let subject = Subject { common_name: "Ours".to_owned(), attributes };
        let authority = create_ca(&subject, 10, &["nomad".to_owned(), "localhost".to_owned()]).unwrap();
        let details = parse_info(&authority.certificate).unwrap();
        let expected = "CN=Ours,O=A\\, B & Sons,STREET=101 Second Street,L=San Francisco,ST=CA,POSTALCODE=94105,C=US";
        assert_eq!(details.subject_name, expected);
        assert_eq!(details.permitted_domains, ["nomad", "localhost"]);
        let request = CertificateRequest {
            common_name: "server.global.nomad".to_owned(),
            dns_names: vec!["server.global.nomad".to_owned()],
            ip_addresses: vec!["127.0.0.1".parse().unwrap(), "::1".parse().unwrap()],
            days: 1,
        };
        let leaf = parse_info(&sign(&authority.certificate, &authority.key, &request).unwrap().certificate).unwrap();
        assert_eq!((leaf.issuer.as_str(), leaf.dns_names.len(), leaf.ip_addresses.len()), ("Ours", 1, 2));
    }

    #[test]
    fn rejects_invalid_pem_and_validity_periods() {
        for text in ["", "x", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
            assert!(parse_info(text).is_err(), "{text}");
            assert!(parse_key(text).is_err(), "{text}");
        }
        assert!(create_ca(&Subject::default(), 0, &[]).is_err());
        assert!(create_ca(&Subject::default(), u32::MAX, &[]).is_err());
    }
}
