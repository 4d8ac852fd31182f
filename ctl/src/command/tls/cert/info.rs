//! `tls cert info`: shows the fields of a certificate.

use crate::certificate;
use crate::command::arguments;
use crate::failure::{CommandResult, Failure};
use crate::table::Table;

/// Arguments of `tls cert info`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// PEM file of the certificate
    #[arg(value_name = "FILE")]
    file: Vec<String>,
}

/// Runs the command.
pub fn run(args: &Args) -> CommandResult {
    let file = arguments::exactly_one(&args.file, "<certificate file>", "tls cert info")?;
    let text = certificate::read_pem_file(file)
        .map_err(|error| Failure::new(format!("Error reading certificate file: {error}")))?;
    let info = certificate::parse_info(&text)?;
    let addresses: Vec<String> = info.ip_addresses.iter().map(ToString::to_string).collect();
    let mut table = Table::new(&["Serial Number", &info.serial]);
    table.add_row(["Issuer CN", &info.issuer]);
    table.add_row(["Common Name", &info.subject_name]);
    table.add_row(["Expiry Date", &info.expires]);
    table.add_row(["DNS Names", &format!("[{}]", info.dns_names.join(" "))]);
    table.add_row(["IP Addresses", &format!("[{}]", addresses.join(" "))]);
    println!("{}", table.render());
    Ok(0)
}
