//! `nomadd-image artifact-download`: the confined child that downloads, verifies and unpacks. Its working directory is
//! the staging directory, and it leaves the destination's content there as `result`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nomadd_oci::artifact::{ArtifactEvent, ArtifactRequest};
use nomadd_taskconfig::artifact::{Checksum, ExpectedChecksum, Format, Getter, Mode, Source, percent_decode};
use rustix::process::Signal;

use super::transfer::{self, Transfer};
use super::{RESULT_NAME, disk_failure, extract, git, http, s3, sandbox};
use crate::process::{self, Failure};

/// The file that a single-file download is saved to.
pub const DOWNLOAD_FILE: &str = "download";
/// The directory that holds a downloaded directory or the contents of an archive.
pub const EXTRACT_DIR: &str = "tree";

/// The kind of result that a getter produced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DownloadKind {
    /// [`DOWNLOAD_FILE`].
    File,
    /// [`EXTRACT_DIR`].
    Directory,
}

/// Reads the request from standard input, and reports on standard output.
pub fn main() -> ExitCode {
    let result = super::read_request().and_then(|(request, source)| {
        run(&request, &source).map_err(|Failure { reason, recoverability }| Failure {
            reason: redact_secrets(reason, &request, &source),
            recoverability,
        })
    });
    super::report(&match result {
        Ok(()) => ArtifactEvent::Done,
        Err(Failure { reason, recoverability }) => ArtifactEvent::Failed { reason, recoverability },
    });
    ExitCode::SUCCESS
}

fn run(request: &ArtifactRequest, source: &Source) -> Result<(), Failure> {
    let config = &request.config;
    // git would inherit the memory limit, and needs more for large repositories.
    if source.getter != Getter::Git {
        process::set_resource_limits().map_err(Failure::from_local_error)?;
    }
    rustix::process::umask(rustix::fs::Mode::from(0o022));
    sandbox::restrict_for_download(config)?;
    std::thread::spawn(|| {
        // If the parent is killed, this process must kill git itself.
        super::wait_for_stdin_eof();
        rustix::process::kill_current_process_group(Signal::KILL).unwrap_or_default();
    });
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::from_local_error)?;
    let kind = runtime.block_on(async {
        match super::download_timeout(config, source.getter) {
            Some(timeout) => tokio::time::timeout(timeout.0, fetch(request, source))
                .await
                .unwrap_or(Err(super::timeout_failure(timeout))),
            None => fetch(request, source).await,
        }
    });
    runtime.shutdown_background();
    let mut kind = kind?;
    if let Some(format) = source.format {
        sandbox::restrict_for_extraction(config)?;
        extract::extract(format, config)?;
        kind = if matches!(format, Format::CompressedFile(_)) { DownloadKind::File } else { DownloadKind::Directory };
    }
    move_to_result(source, kind)
}

async fn fetch(request: &ArtifactRequest, source: &Source) -> Result<DownloadKind, Failure> {
    if source.getter == Getter::Git {
        return git::clone(request, source).await.map(|()| DownloadKind::Directory);
    }
    let client = http::build_client(request.artifact.insecure)?;
    let expected = match &source.checksum {
        None => None,
        Some(Checksum::Sum(sum)) => Some(sum.clone()),
        Some(Checksum::FileUrl(url)) => {
            let list = http::fetch_checksum_file(&client, url, request, source).await?;
            let missing = || Failure::recoverable(format!("its checksum file has no entry for {:?}", source.basename));
            Some(ExpectedChecksum::find_in_list(&list, &source.basename).ok_or_else(missing)?)
        }
    };
    let mut transfer = Transfer::new(&request.config)?;
    let kind = match source.getter {
        Getter::S3 => s3::fetch(&client, request, source, &mut transfer).await?,
        _ => http::fetch(&client, request, source, &mut transfer).await.map(|()| DownloadKind::File)?,
    };
    expected.map_or(Ok(()), |sum| transfer::verify_checksum(Path::new(DOWNLOAD_FILE), &sum))?;
    Ok(kind)
}

/// Moves the fetched content to [`RESULT_NAME`], applying the artifact's `mode` (file, dir or any) and the source's
/// subdirectory.
fn move_to_result(source: &Source, kind: DownloadKind) -> Result<(), Failure> {
    let disk_error = |error| disk_failure(&error);
    let mut path = PathBuf::from(if kind == DownloadKind::File { DOWNLOAD_FILE } else { EXTRACT_DIR });
    for pattern in &source.subdirectory {
        let mut candidates = directory_entries(&path)
            .filter(|child| child.file_name().is_some_and(|name| glob_matches(pattern, &name.to_string_lossy())));
        path = match (candidates.next(), candidates.next()) {
            (Some(only), None) => only,
            (None, _) => {
                return Err(Failure::recoverable(format!("subdir {:?} not found", source.subdirectory.join("/"))));
            }
            _ => {
                return Err(Failure::recoverable(format!(
                    "subdir {:?} matches multiple paths",
                    source.subdirectory.join("/")
                )));
            }
        };
    }
    while source.mode == Mode::File && is_directory(&path) {
        let mut candidates = directory_entries(&path);
        path = match (candidates.next(), candidates.next()) {
            (Some(only), None) => only,
            _ => {
                return Err(Failure::recoverable(
                    "with mode = \"file\" it must contain exactly one file; use mode = \"any\"",
                ));
            }
        };
    }
    if source.mode == Mode::File || is_directory(&path) {
        return rename_or_copy(&path, Path::new(RESULT_NAME)).map_err(disk_error);
    }
    let entry_name = path.file_name().filter(|_| kind == DownloadKind::Directory).map(|name| name.to_string_lossy());
    let name = source.filename.as_deref().or(entry_name.as_deref()).unwrap_or(source.file_name());
    if matches!(name, "" | "." | "..") || name.contains('/') {
        return Err(Failure::unrecoverable("the URL does not end in a file name; set the option filename"));
    }
    fs::create_dir(RESULT_NAME)
        .and_then(|()| rename_or_copy(&path, &Path::new(RESULT_NAME).join(name)))
        .map_err(disk_error)
}

/// Renames, or copies where the first version of Landlock forbids moving between directories.
fn rename_or_copy(from: &Path, to: &Path) -> std::io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == std::io::ErrorKind::CrossesDevices => {}
        other => return other,
    }
    if from.is_symlink() {
        return std::os::unix::fs::symlink(fs::read_link(from)?, to);
    }
    if !from.is_dir() {
        return fs::copy(from, to).and_then(|_| fs::remove_file(from));
    }
    fs::create_dir(to)?;
    let names: Vec<_> = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name())).collect::<std::io::Result<_>>()?;
    names.iter().try_for_each(|name| rename_or_copy(&from.join(name), &to.join(name)))
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Lists a directory. A symbolic link has no children.
pub fn directory_entries(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    is_directory(path)
        .then(|| fs::read_dir(path).ok())
        .flatten()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Whether a name matches a pattern in which `*` matches any characters and `?` matches one.
fn glob_matches(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    // `matched[n]` is whether the pattern so far matches the first `n` characters.
    let mut matched = vec![false; name.len() + 1];
    matched[0] = true;
    for pattern_char in pattern.chars() {
        if pattern_char == '*' {
            (1..matched.len()).for_each(|end| matched[end] |= matched[end - 1]);
        } else {
            (1..matched.len()).rev().for_each(|end| {
                matched[end] = matched[end - 1] && (pattern_char == '?' || pattern_char == name[end - 1])
            });
            matched[0] = false;
        }
    }
    matched[name.len()]
}

/// Removes credentials from a message, in case a server or git has repeated them.
fn redact_secrets(reason: String, request: &ArtifactRequest, source: &Source) -> String {
    let url = reqwest::Url::parse(&source.url).ok();
    let password =
        url.as_ref().map(|url| url.password().unwrap_or(if url.scheme() == "ssh" { "" } else { url.username() }));
    let url_secrets = password.into_iter().flat_map(|password| [password.to_owned(), percent_decode(password)]);
    let options =
        ["sshkey", "aws_access_key_secret", "aws_access_token"].into_iter().filter_map(|name| source.options.get(name));
    let headers = request.artifact.headers.values().filter_map(|value| value.split(' ').next_back()).map(str::to_owned);
    let secrets = url_secrets.chain(options.cloned()).chain(headers).filter(|secret| secret.len() >= 6);
    secrets.fold(reason, |reason, secret| reason.replace(&secret, "***"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name, expected) in [
            ("*", "a", true),
            ("app-*", "app-1.2", true),
            ("a?c", "abc", true),
            ("a*c", "abd", false),
            ("a", "ab", false),
        ] {
            assert_eq!(glob_matches(pattern, name), expected, "{pattern} {name}");
        }
    }
}
