//! Reads an `artifact` block: `[GETTER::]URL[//SUBDIRECTORY][?OPTIONS]`, its options and its mode, in go-getter's
//! grammar.
//!
//! No error repeats the source or the value of an option that may be a secret.

mod checksum;
mod format;
mod location;

use std::collections::BTreeMap;

use nomadd_model::TaskArtifact;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

pub use self::checksum::{Algorithm, Checksum, ExpectedChecksum};
pub use self::format::{Compression, Format};
use self::location::Location;
pub use self::location::{Getter, redact};
use crate::schema::needs_interpolation;

/// Everything but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const GIT_OPTIONS: [&str; 3] = ["ref", "depth", "sshkey"];
const S3_OPTIONS: [&str; 6] =
    ["aws_access_key_id", "aws_access_key_secret", "aws_access_token", "aws_profile", "region", "version"];

/// The kind of an artifact's destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A directory, in which a single file keeps its name.
    Any,
    /// The file itself.
    File,
    /// A directory.
    Directory,
}

/// A validated source. It holds credentials, so it is not `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct Source {
    /// How it is fetched.
    pub getter: Getter,
    /// The URL to request. Only an HTTP URL has a query.
    pub url: String,
    /// The selected part of an archive or repository. Its components may contain `*` and `?`.
    pub subdirectory: Vec<String>,
    /// The kind of destination.
    pub mode: Mode,
    /// How the download is unpacked.
    pub format: Option<Format>,
    /// The expected checksum.
    pub checksum: Option<Checksum>,
    /// The last component of the URL's path, which may be empty.
    pub basename: String,
    /// The name for a single file instead of `basename`.
    pub filename: Option<String>,
    /// The options of the git and S3 getters.
    pub options: BTreeMap<String, String>,
}

/// An invalid `artifact` block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// There is no source.
    #[error("source must be specified")]
    Missing,
    /// The source is not a URL.
    #[error(
        "the source is not a URL; write it like https://HOST/FILE, git::https://HOST/REPOSITORY or \
         s3::https://HOST/BUCKET/KEY"
    )]
    Malformed,
    /// No getter (download method) supports the scheme.
    #[error("download not supported for scheme '{scheme}'; {advice}")]
    Scheme {
        /// The scheme or the forced getter.
        scheme: String,
        /// The suggested alternative.
        advice: &'static str,
    },
    /// The mode is unknown.
    #[error("invalid artifact mode {0:?}; must be one of: any, file, dir")]
    Mode(String),
    /// An option is unknown, has a wrong value, or does not fit the source.
    #[error("option {name:?} {reason}")]
    Option {
        /// Its name.
        name: String,
        /// A clause that follows the name.
        reason: String,
    },
    /// Parts of the block contradict each other.
    #[error("{0}")]
    Conflict(&'static str),
}

fn option_error(name: &str, reason: impl Into<String>) -> SourceError {
    SourceError::Option { name: name.chars().take(60).collect(), reason: reason.into() }
}

/// Validates a block at registration. Values that need interpolation are checked when the task starts.
pub fn validate(artifact: &TaskArtifact) -> Result<(), SourceError> {
    let TaskArtifact { getter_source: source, getter_options: options, getter_mode: mode, .. } = artifact;
    if !needs_interpolation(source) && !options.values().any(|value| needs_interpolation(value)) {
        return Source::parse(source, options, mode).map(drop);
    }
    parse_mode(mode)?;
    if !needs_interpolation(source) {
        Location::parse(source)?;
    }
    options
        .get("checksum")
        .filter(|text| !needs_interpolation(text) && !text.is_empty())
        .map(|text| Checksum::parse(text))
        .transpose()
        .map(drop)
}

/// Percent-encodes a component of a URL.
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Decodes a component of a URL.
pub fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn parse_mode(mode: &str) -> Result<Mode, SourceError> {
    match mode {
        "" | "any" => Ok(Mode::Any),
        "file" => Ok(Mode::File),
        "dir" => Ok(Mode::Directory),
        other => Err(SourceError::Mode(other.chars().take(60).collect())),
    }
}

impl Source {
    /// Reads an interpolated block.
    pub fn parse(source: &str, options: &BTreeMap<String, String>, mode: &str) -> Result<Self, SourceError> {
        let mut mode = parse_mode(mode)?;
        let Location { getter, mut url, subdirectory, query } = Location::parse(source)?;
        let basename = percent_decode(location::url_path(&url).rsplit('/').next().unwrap_or_default());
        let (mut options, forwarded) = split_options(getter, &query, options);
        options.retain(|_, value| !value.is_empty());
        let is_bare_host = getter == Getter::Http && url.matches('/').count() == 2;
        if !forwarded.is_empty() {
            url = format!("{url}?{}", forwarded.join("&"));
        }
        let format = match options.remove("archive") {
            Some(name) => Format::from_option(&name)?,
            None if getter == Getter::Git => None,
            None => Format::detect(&basename),
        };
        let checksum = options.remove("checksum").map(|text| Checksum::parse(&text)).transpose()?;
        let filename = options.remove("filename");
        // As in Nomad, a URL without any path is saved as the destination itself.
        if is_bare_host && mode == Mode::Any && format.is_none() && filename.is_none() {
            mode = Mode::File;
        }
        let source = Self { getter, url, subdirectory, mode, format, checksum, basename, filename, options };
        source.check()?;
        Ok(source)
    }

    /// The file's name in the destination directory, if the download is a single file.
    pub fn file_name(&self) -> &str {
        let stem = match self.format {
            Some(Format::CompressedFile(compression)) => self.basename.strip_suffix(compression.suffix()),
            _ => None,
        };
        self.filename.as_deref().or(stem).unwrap_or(&self.basename)
    }

    fn check(&self) -> Result<(), SourceError> {
        let supported: &[&str] = if self.getter == Getter::Git { &GIT_OPTIONS } else { &S3_OPTIONS };
        if let Some(name) = self.options.keys().find(|name| !supported.contains(&name.as_str())) {
            return Err(option_error(name, format!("is not known for this source; it takes {}", supported.join(", "))));
        }
        if self.options.get("depth").is_some_and(|depth| depth.parse::<u32>().is_err()) {
            return Err(option_error("depth", "must be a number of commits"));
        }
        if self.options.get("ref").is_some_and(|name| name.starts_with('-') || name.contains(char::is_control)) {
            return Err(option_error("ref", "must be a branch, a tag or a commit"));
        }
        if self.options.contains_key("aws_access_key_id") != self.options.contains_key("aws_access_key_secret") {
            return Err(option_error("aws_access_key_id", "and aws_access_key_secret must be set together"));
        }
        let is_valid_file_name =
            |name: &str| !matches!(name, "" | "." | "..") && !name.contains(['/', '\0']) && name.len() <= 255;
        if self.filename.as_deref().is_some_and(|name| !is_valid_file_name(name)) {
            return Err(option_error("filename", "must be a name without '/'; put directories into destination"));
        }
        let is_one_file = matches!(self.format, None | Some(Format::CompressedFile(_)));
        let conflict = match self.getter {
            Getter::Git if self.checksum.is_some() => {
                "a git repository has no checksum; set the option ref to a commit instead"
            }
            Getter::Git if self.format.is_some() => "a git repository is not an archive; remove the option archive",
            Getter::Git if self.mode == Mode::File && self.subdirectory.is_empty() => {
                "mode \"file\" needs one file of the repository; write REPOSITORY//PATH"
            }
            Getter::S3 if self.format.is_none() && self.checksum.is_some() && self.mode == Mode::Directory => {
                "a directory has no checksum; remove the option checksum, or fetch an archive"
            }
            Getter::Http if is_one_file && self.mode == Mode::Directory => {
                "mode \"dir\" needs an archive; name its format with the option archive, or use mode \"any\""
            }
            Getter::Http if is_one_file && !self.subdirectory.is_empty() => {
                "'//' in the source selects a part of an archive, but this is not one; remove one slash or set the \
                 option archive"
            }
            Getter::Http if is_one_file && self.mode == Mode::Any && !is_valid_file_name(self.file_name()) => {
                "the URL does not end in a file name; set the option filename, or mode = \"file\""
            }
            _ => return Ok(()),
        };
        Err(SourceError::Conflict(conflict))
    }
}

/// Separates the options that the getter reads from the query parameters that go to an HTTP server. Parameters in the
/// source URL keep their order and encoding, which a presigned URL depends on.
fn split_options(
    getter: Getter,
    query: &str,
    block_options: &BTreeMap<String, String>,
) -> (BTreeMap<String, String>, Vec<String>) {
    let is_getter_option = |name: &str| getter != Getter::Http || matches!(name, "archive" | "checksum" | "filename");
    let (mut getter_options, mut forwarded) = (BTreeMap::new(), Vec::new());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = percent_decode(name);
        if is_getter_option(&name) {
            getter_options.insert(name, percent_decode(value));
        } else if !block_options.contains_key(&name) {
            forwarded.push(pair.to_owned());
        }
    }
    for (name, value) in block_options {
        if is_getter_option(name) {
            getter_options.insert(name.clone(), value.trim().to_owned());
        } else {
            forwarded.push(format!("{}={}", percent_encode(name), percent_encode(value)));
        }
    }
    (getter_options, forwarded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(source: &str, options: &[(&str, &str)], mode: &str) -> Result<Source, SourceError> {
        Source::parse(
            source,
            &options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            mode,
        )
    }

    #[test]
    fn parses_sources_and_their_short_forms() {
        for (text, getter, url, subdirectory) in [
            ("https://h.test/a.tgz//x/*?b=%2f&archive=zip&a=1", Getter::Http, "https://h.test/a.tgz?b=%2f&a=1", "x/*"),
            ("github.com/org/repo/deep/er?ref=v1", Getter::Git, "https://github.com/org/repo.git", "deep/er"),
            ("git::gitlab.com/org/repo.git//x", Getter::Git, "https://gitlab.com/org/repo.git", "x"),
            ("git@h.test:org/repo.git//x", Getter::Git, "ssh://git@h.test/org/repo.git", "x"),
            ("git::http://[::1]:81/r", Getter::Git, "http://[::1]:81/r", ""),
            ("http://[::1]:81/r", Getter::Http, "http://[::1]:81/r", ""),
            ("s3::http://h.test:9000/bucket/key", Getter::S3, "http://h.test:9000/bucket/key", ""),
            ("b.s3-eu-west-1.amazonaws.com/k", Getter::S3, "https://b.s3-eu-west-1.amazonaws.com/k", ""),
            ("s3://b.s3.amazonaws.com/k", Getter::S3, "https://b.s3.amazonaws.com/k", ""),
        ] {
            let source = parse(text, &[], "").unwrap();
            assert_eq!((source.getter, &*source.url, &*source.subdirectory.join("/")), (getter, url, subdirectory));
        }
    }

    #[test]
    fn block_options_override_the_query_and_the_longest_suffix_selects_the_format() {
        let source = parse("https://h.test/a%20b.tar.gz?v=1&w=2", &[("v", "a b")], "").unwrap();
        assert_eq!(source.url, "https://h.test/a%20b.tar.gz?w=2&v=a%20b");
        assert_eq!(source.format, Some(Format::Tar(Some(Compression::Gzip))));
        let not_unpacked = parse("https://h.test/a%20b.tar.gz", &[("archive", "false")], "").unwrap();
        assert_eq!((not_unpacked.format, not_unpacked.file_name()), (None, "a b.tar.gz"));
        assert_eq!(parse("https://h.test?a=/b", &[], "").unwrap().mode, Mode::File);
        assert_eq!(parse("https://h.test/tool.xz", &[], "").unwrap().file_name(), "tool");
    }

    #[test]
    fn errors_describe_the_problem_without_secrets() {
        let assert_rejected = |source: &str, options: &[(&str, &str)], mode: &str, expected: &str| {
            let error = parse(source, options, mode).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{source}: {error}");
        };
        assert_rejected("", &[], "", "must be specified");
        assert_rejected("file:///etc/passwd", &[], "", "not supported for scheme 'file'");
        assert_rejected("git::file:///srv/repo", &[], "", "scheme 'file'");
        assert_rejected("/etc/passwd", &[], "", "scheme 'file'");
        assert_rejected("hg::https://me:hunter2@h.test/r", &[], "", "scheme 'hg'");
        assert_rejected("me:hunter2@h.test/x", &[], "", "is not a URL");
        assert_rejected("git::ssh://-oProxyCommand=x/r", &[], "", "is not a URL");
        assert_rejected("https://h.test/", &[], "", "set the option filename");
        assert_rejected("https://h.test/..%2fx", &[], "", "set the option filename");
        assert_rejected("https://h.test/a.zip//../x", &[], "", "'..'");
        assert_rejected("https://h.test/a", &[], "dir", "needs an archive");
        assert_rejected("https://h.test/a", &[], "folder", "invalid artifact mode");
        assert_rejected("https://h.test/a", &[("archive", "rar")], "", "tar.gz");
        assert_rejected("https://h.test/a", &[("checksum", "sha256:abcd")], "", "64 hexadecimal digits");
        assert_rejected("https://h.test/a", &[("checksum", "crc:abcd")], "", "md5, sha1, sha256");
        assert_rejected("git::https://h.test/r", &[("ref", "--upload-pack=x")], "", "must be a branch");
        assert_rejected("s3::https://h.test/b/k", &[("aws_secret", "hunter2")], "", "aws_access_key_secret");
    }

    #[test]
    fn a_redacted_source_has_neither_credentials_nor_a_query() {
        for (source, expected) in [
            ("git::https://me:hunter2@h.test/r?sshkey=hunter2", "git::https://h.test/r"),
            ("https://hunter2@h.test/a@1/b", "https://h.test/a@1/b"),
            ("https://me:hun/t?er2@h.test/a", "https://h.test/a"),
            ("https://h.test:81/a@1/b#hunter2", "https://h.test:81/a@1/b"),
            ("me:hunter2@h.test/x", "h.test/x"),
            ("git@h.test:org/repo.git", "git@h.test:org/repo.git"),
        ] {
            assert_eq!(redact(source), expected);
        }
    }
}
