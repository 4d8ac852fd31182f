//! `tls cert create`: writes a server, client or CLI certificate and its key to the current directory.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use crate::certificate::{self, CertificateRequest, FileAccess};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `tls cert create`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Additional DNS name; localhost is always included
    #[arg(long, value_name = "NAME")]
    additional_dnsname: Vec<String>,
    /// Additional IP address; 127.0.0.1 is always included for servers and clients
    #[arg(long, value_name = "ADDRESS")]
    additional_ipaddress: Vec<String>,
    /// Certificate of the CA
    #[arg(long, default_value = "#DOMAIN#-agent-ca.pem", value_name = "FILE")]
    ca: String,
    /// Create a CLI certificate
    #[arg(long)]
    cli: bool,
    /// Create a client certificate
    #[arg(long)]
    client: bool,
    /// Deprecated; use -region
    #[arg(long, hide = true)]
    cluster_region: Option<String>,
    /// Validity of the certificate in days
    #[arg(long, default_value_t = 365, value_name = "DAYS")]
    days: u32,
    /// Cluster domain, used in the CA's file names and in the certificate's name
    #[arg(long, default_value = "nomad", value_name = "DOMAIN")]
    domain: String,
    /// Key of the CA
    #[arg(long, default_value = "#DOMAIN#-agent-ca-key.pem", value_name = "FILE")]
    key: String,
    /// Create a server certificate
    #[arg(long)]
    server: bool,
}

const SERVER_CERT_WARNING: &str = "==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys.";

/// Creates the certificate and key files. Existing files are never overwritten.
pub fn run(args: Args, context: &Context) -> CommandResult {
    for (value, label) in [(&args.ca, "ca"), (&args.key, "key")] {
        if value.is_empty() {
            return Err(Failure::new(format!("Please provide the {label}")));
        }
    }
    let (role, certificate_title, key_title) = match (args.server, args.client, args.cli) {
        (true, false, false) => ("server", "Server", "Server"),
        (false, true, false) => ("client", "Client", "Client"),
        (false, false, true) => ("cli", "Cli", "CLI"),
        _ => return Err(Failure::new("Please provide either -server, -client, or -cli")),
    };
    let requested_region = args.cluster_region.unwrap_or_else(|| context.client.region.clone());
    let region = if requested_region.is_empty() { "global".to_owned() } else { requested_region };
    let domain = &args.domain;
    let prefix = format!("{region}-{role}-{domain}");
    let (certificate_file, key_file) = (format!("{prefix}.pem"), format!("{prefix}-key.pem"));
    for (label, file) in [("Certificate", &certificate_file), ("Key", &key_file)] {
        if Path::new(file).exists() {
            return Err(Failure::new(format!("{label} file '{file}' already exists")));
        }
    }
    let (ca_file, ca_key_file) = (args.ca.replacen("#DOMAIN#", domain, 1), args.key.replacen("#DOMAIN#", domain, 1));
    let ca =
        certificate::read_pem_file(&ca_file).map_err(|error| Failure::new(format!("Error reading CA: {error}")))?;
    let key = certificate::read_pem_file(&ca_key_file)
        .map_err(|error| Failure::new(format!("Error reading CA key: {error}")))?;

    // Agents always verify a name that ends in "nomad", whatever the domain. The name has only the certificate's own
    // region, so the certificate is not valid in another.
    let agent_name = format!("{role}.{region}.nomad");
    let mut dns_names: Vec<String> = args.additional_dnsname.iter().map(|name| name.trim().to_owned()).collect();
    dns_names.retain(|name| !name.is_empty());
    let common_name = format!("{role}.{region}.{domain}");
    dns_names.push(common_name.clone());
    if common_name != agent_name {
        dns_names.push(agent_name);
    }
    dns_names.push("localhost".to_owned());
    let mut ip_addresses = Vec::new();
    for address in args.additional_ipaddress.iter().map(|address| address.trim()).filter(|address| !address.is_empty())
    {
        let parsed: Result<IpAddr, _> = address.parse();
        ip_addresses.push(
            parsed.map_err(|_| Failure::new(format!("{address:?} of -additional-ipaddress is not an IP address")))?,
        );
    }
    if role != "cli" {
        ip_addresses.push(Ipv4Addr::LOCALHOST.into());
    }
    if args.server {
        eprintln!("{SERVER_CERT_WARNING}");
    }
    println!("==> Using CA file {ca_file} and CA key {ca_key_file}");
    let generated =
        certificate::sign(&ca, &key, &CertificateRequest { common_name, dns_names, ip_addresses, days: args.days })?;
    certificate::write_new_file(Path::new(&certificate_file), &generated.certificate, FileAccess::Public)?;
    println!("==> {certificate_title} Certificate saved to {certificate_file}");
    certificate::write_new_file(Path::new(&key_file), &generated.key, FileAccess::OwnerOnly)?;
    println!("==> {key_title} Certificate key saved to {key_file}");
    Ok(0)
}
