//! The key and certificate functions of sprig, a Go template library, as far as the ring crate supports them: it signs
//! with RSA keys but cannot generate them.
//!
//! A certificate and its key are passed as a record, the template value that represents a Go struct.

use std::time::Duration;

use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use super::random_bytes;
use crate::error::{CallError, CallResult, fail};
use crate::functions::encoding::decode_base64;
use crate::functions::{Call, Function, fixed_arity};
use crate::value::Value;

const MAX_DAYS: usize = 365_000;

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("sprig_genPrivateKey", 1, |c| {
        let algorithm = match c.str(0)? {
            "ecdsa" => &rcgen::PKCS_ECDSA_P256_SHA256,
            "ed25519" => &rcgen::PKCS_ED25519,
            other => fail!("cannot generate a key of type {other:?}: use ecdsa or ed25519"),
        };
        Ok(KeyPair::generate_for(algorithm).map_err(CallError::new)?.serialize_pem().into())
    }),
    fixed_arity("sprig_buildCustomCert", 2, |c| {
        let decode = |index| Ok(Value::from_bytes(decode_base64(&STANDARD, c.str(index)?)?).to_string());
        let pair = certificate_record(&decode(0)?, &decode(1)?);
        parse_issuer(&pair).map(|_| pair)
    }),
    fixed_arity("sprig_genCAWithKey", 3, |c| {
        let mut params = certificate_params(c.str(0)?, Vec::new(), c.argument_as_count(1)?)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages.push(KeyUsagePurpose::KeyCertSign);
        self_signed(&params, c.str(2)?)
    }),
    fixed_arity("sprig_genSelfSignedCertWithKey", 5, |c| self_signed(&leaf_params(c)?, c.str(4)?)),
    fixed_arity("sprig_genSignedCertWithKey", 6, |c| {
        let signed =
            leaf_params(c)?.signed_by(&parse_key(c.str(5)?)?, &parse_issuer(c.value(4))?).map_err(CallError::new)?;
        Ok(certificate_record(&signed.pem(), c.str(5)?))
    }),
];

fn certificate_record(certificate: &str, key: &str) -> Value {
    Value::record("certificate", vec![("Cert", certificate.into()), ("Key", key.into())])
}

fn parse_key(pem: &str) -> CallResult<KeyPair> {
    KeyPair::from_pem(pem).map_err(|_| CallError::new("the key must be PEM in PKCS #8 (BEGIN PRIVATE KEY)"))
}

fn parse_issuer(record: &Value) -> CallResult<Issuer<'static, KeyPair>> {
    let Some((certificate, key_pem)) = record.field("Cert").zip(record.field("Key")) else {
        fail!("expected a certificate, got {}", record.type_name());
    };
    Issuer::from_ca_cert_pem(&certificate.to_string(), parse_key(&key_pem.to_string())?).map_err(CallError::new)
}

fn self_signed(params: &CertificateParams, key_pem: &str) -> CallResult {
    Ok(certificate_record(&params.self_signed(&parse_key(key_pem)?).map_err(CallError::new)?.pem(), key_pem))
}

/// Builds a leaf certificate's parameters from the arguments `name ips dns_names days`.
fn leaf_params(call: &Call<'_>) -> CallResult<CertificateParams> {
    let names = call.list(1)?.iter().chain(call.list(2)?).map(Value::to_string).collect();
    certificate_params(call.str(0)?, names, call.argument_as_count(3)?)
}

fn certificate_params(common_name: &str, alternative_names: Vec<String>, days: usize) -> CallResult<CertificateParams> {
    if days > MAX_DAYS {
        fail!("a certificate is valid for at most {MAX_DAYS} days");
    }
    let mut params = CertificateParams::new(alternative_names).map_err(CallError::new)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(random_bytes()?.to_vec().into());
    params.not_before =
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(Timestamp::now().as_second().unsigned_abs());
    params.not_after = params.not_before + Duration::from_secs(days as u64 * 86_400);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}
