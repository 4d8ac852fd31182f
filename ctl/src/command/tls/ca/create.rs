//! `tls ca create`: writes a CA certificate and its key to the current directory.

use std::path::Path;

use crate::certificate::{self, FileAccess, Subject};
use crate::failure::{CommandResult, Failure};

/// Arguments of `tls ca create`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Additional DNS zone that the CA may sign for; requires -name-constraint and -domain
    #[arg(long, value_name = "ZONE")]
    additional_domain: Vec<String>,
    /// Common name of the CA [default: Nomad Agent CA and its serial number]
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    common_name: String,
    /// Country of the CA
    #[arg(long, value_name = "TEXT")]
    country: Option<String>,
    /// Validity of the CA in days
    #[arg(long, default_value_t = 1825, value_name = "DAYS")]
    days: u32,
    /// Domain of the cluster; with -name-constraint
    #[arg(long, default_value = "nomad", value_name = "DOMAIN")]
    domain: String,
    /// Locality of the CA
    #[arg(long, value_name = "TEXT")]
    locality: Option<String>,
    /// Let the CA sign for -domain, localhost, nomad and -additional-domain only
    #[arg(long)]
    name_constraint: bool,
    /// Organization of the CA
    #[arg(long, value_name = "TEXT")]
    organization: Option<String>,
    /// Organizational unit of the CA
    #[arg(long, value_name = "TEXT")]
    organizational_unit: Option<String>,
    /// Postal code of the CA
    #[arg(long, value_name = "TEXT")]
    postal_code: Option<String>,
    /// Province of the CA
    #[arg(long, value_name = "TEXT")]
    province: Option<String>,
    /// Street address of the CA
    #[arg(long, value_name = "TEXT")]
    street_address: Option<String>,
}

/// Creates the certificate and key files. Existing files are never overwritten.
pub fn run(args: Args) -> CommandResult {
    if args.domain != "nomad" && !args.name_constraint {
        return Err(Failure::new("Please provide the -name-constraint flag to use a custom domain constraint"));
    }
    if args.domain == "nomad" && args.name_constraint {
        return Err(Failure::new("Please provide the -domain flag if you want to enable custom domain constraints"));
    }
    if !args.additional_domain.is_empty() && !args.name_constraint {
        return Err(Failure::new("Please provide the -name-constraint flag to use a custom domain constraints"));
    }
    let certificate_file = format!("{}-agent-ca.pem", args.domain);
    let key_file = format!("{}-agent-ca-key.pem", args.domain);
    for (file_kind, file) in [("certificate", &certificate_file), ("key", &key_file)] {
        if Path::new(file).exists() {
            return Err(Failure::new(format!("CA {file_kind} file '{file}' already exists")));
        }
    }
    let mut permitted_domains = Vec::new();
    if args.name_constraint {
        permitted_domains = vec![args.domain, "localhost".to_owned(), "nomad".to_owned()];
        permitted_domains.extend(args.additional_domain);
    }
    let attributes = [
        ("C", args.country),
        ("ST", args.province),
        ("L", args.locality),
        ("STREET", args.street_address),
        ("POSTALCODE", args.postal_code),
        ("O", args.organization),
        ("OU", args.organizational_unit),
    ];
    let attributes = attributes.into_iter().filter_map(|(kind, value)| Some((kind, value?))).collect();
    let generated =
        certificate::create_ca(&Subject { common_name: args.common_name, attributes }, args.days, &permitted_domains)?;
    certificate::write_new_file(Path::new(&certificate_file), &generated.certificate, FileAccess::Public)?;
    println!("==> CA certificate saved to: {certificate_file}");
    certificate::write_new_file(Path::new(&key_file), &generated.key, FileAccess::OwnerOnly)?;
    println!("==> CA certificate key saved to: {key_file}");
    Ok(0)
}
