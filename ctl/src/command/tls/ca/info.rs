//! `tls ca info`: shows the fields of a CA certificate.

use crate::certificate;
use crate::command::arguments;
use crate::failure::{CommandResult, Failure};
use crate::table::Table;

/// Arguments of `tls ca info`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// PEM file of the certificate
    #[arg(value_name = "FILE")]
    file: Vec<String>,
}

/// Runs the command.
pub fn run(args: &Args) -> CommandResult {
    let file = arguments::exactly_one(&args.file, "<CA file>", "tls ca info")?;
    let text =
        certificate::read_pem_file(file).map_err(|error| Failure::new(format!("Error reading CA file: {error}")))?;
    let info = certificate::parse_info(&text)?;
    let mut table = Table::new(&["Serial Number", &info.serial]);
    table.add_row(["Issuer CN", &info.issuer]);
    table.add_row(["Common Name", &info.subject_name]);
    table.add_row(["Expiry Date", &info.expires]);
    table.add_row(["Permitted DNS Domains", &format!("[{}]", info.permitted_domains.join(" "))]);
    println!("{}", table.render());
    Ok(0)
}
