//! `fmt`: rewrites job and configuration files with standard HCL indentation and alignment.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::failure::{CommandResult, Failure};
use crate::input;
use crate::text::printable;

/// Arguments of `fmt`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Files, or directories with .hcl and .nomad files; - formats standard input [default: .]
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Change nothing, and exit with 1 if a file is not formatted
    #[arg(long)]
    check: bool,
    /// Print the names of the files that were not formatted
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    list: bool,
    /// Overwrite the files; with -write=false -list=false the formatted text is printed
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    write: bool,
    /// Descend into subdirectories
    #[arg(long)]
    recursive: bool,
}

/// Formats every file that can be formatted, and then reports those that cannot.
pub fn run(mut args: Args) -> CommandResult {
    if args.paths.is_empty() {
        args.paths.push(".".into());
    }
    let (mut files, mut errors) = (Vec::new(), Vec::new());
    for path in &args.paths {
        if path.is_dir() {
            collect_hcl_files(path, args.recursive, &mut files, &mut errors);
        } else {
            files.push(path.clone());
        }
    }
    let mut any_differs = false;
    for file in files {
        match format_file(&file, &args) {
            Ok(differs) => any_differs |= differs,
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() { Ok(u8::from(args.check && any_differs)) } else { Err(Failure::new(errors.join("\n"))) }
}

/// Adds the HCL files of a directory. Hidden entries are skipped, and links to directories are not followed.
fn collect_hcl_files(directory: &Path, recursive: bool, files: &mut Vec<PathBuf>, errors: &mut Vec<String>) {
    let mut entries = match directory.read_dir().and_then(Iterator::collect::<io::Result<Vec<_>>>) {
        Ok(entries) => entries,
        Err(error) => {
            return errors.push(format!(
                "Error reading {}: {}",
                display_path(directory),
                input::format_io_error(&error)
            ));
        }
    };
    entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if recursive && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect_hcl_files(&path, recursive, files, errors);
        } else if path.extension().is_some_and(|extension| extension == "hcl" || extension == "nomad") && path.is_file()
        {
            files.push(path);
        }
    }
}

fn display_path(path: &Path) -> String {
    printable(&path.strip_prefix("./").unwrap_or(path).to_string_lossy())
}

/// Returns whether the file's content differed from its formatted form.
fn format_file(path: &Path, args: &Args) -> Result<bool, String> {
    let is_stdin = path.as_os_str() == "-";
    let name = if is_stdin { "<stdin>".to_owned() } else { display_path(path) };
    let text = input::read_text(path, nomadd_jobspec::MAX_FILE_BYTES)
        .map_err(|error| format!("Error reading {name}: {error}"))?;
    if text.trim_start().starts_with('{') {
        return Err(format!("Error formatting {name}: this is JSON, and only HCL is formatted"));
    }
    let formatted = nomadd_hcl::format(&name, &text).map_err(|error| error.to_string())?;
    let differs = formatted != text;
    if differs && args.write && !args.check && !is_stdin {
        replace_file(path, &formatted)
            .map_err(|error| format!("Error writing {name}: {}", input::format_io_error(&error)))?;
    }
    if differs && args.list && !is_stdin {
        println!("{name}");
    }
    if !args.check && (is_stdin || !(args.list || args.write)) {
        print!("{formatted}");
    }
    Ok(differs)
}

/// Replaces a file by rename, so that a full disk leaves it intact. Links, mode and owner are preserved.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    // Opening it for writing first makes a read-only file fail.
    let mut original = OpenOptions::new().write(true).open(&path)?;
    let metadata = original.metadata()?;
    let write = |file: &mut File| file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    let temporary = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(Path::new("/"))).and_then(|file| {
        std::os::unix::fs::fchown(file.as_file(), Some(metadata.uid()), Some(metadata.gid())).map(|()| file)
    });
    match temporary {
        Ok(mut file) if metadata.nlink() == 1 => {
            file.as_file().set_permissions(metadata.permissions())?;
            write(file.as_file_mut())?;
            file.persist(&path).map(drop).map_err(|error| error.error)
        }
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        // Write in place, because a new file could not have the same owner or the same hard links.
        _ => write(&mut original).and_then(|()| original.set_len(text.len() as u64)),
    }
}
