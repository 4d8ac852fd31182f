//! `nomadd snapshot inspect`: verifies a snapshot file's checksum and prints its metadata.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::process::ExitCode;

use nomadd_raft::archive;
use nomadd_text::error_chain;

/// Prints the metadata, or the reason that the file is not a valid snapshot.
pub fn inspect(path: &Path) -> ExitCode {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) => {
            eprintln!("Error opening snapshot file {}: {}", path.display(), error_chain(&error));
            return ExitCode::FAILURE;
        }
    };
    let snapshot = match archive::inspect(BufReader::new(file)) {
        Ok(snapshot) => snapshot,
        Err(error) => {
            eprintln!("Error inspecting snapshot {}: {}", path.display(), error_chain(&error));
            return ExitCode::FAILURE;
        }
    };
    let header = &snapshot.header;
    let release = if header.release.is_empty() { "<none>" } else { &header.release };
    println!("Created  = {}", header.created);
    println!("ID       = {}-{}-{}", header.term, header.index, header.created.unix_nanos() / 1_000_000);
    println!("Size     = {} bytes", snapshot.size);
    println!("Index    = {}", header.index);
    println!("Term     = {}", header.term);
    println!("Version  = {}", snapshot.format);
    println!("Release  = {release}");
    println!("Checksum = {:08x}", snapshot.checksum);
    ExitCode::SUCCESS
}
