//! The archive formats of artifacts. As in Nomad, they are detected by name, never by content.

use super::{SourceError, option_error};

/// How a stream is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// `.gz`.
    Gzip,
    /// `.bz2`.
    Bzip2,
    /// `.xz`.
    Xz,
    /// `.zst`.
    Zstd,
}

/// How a download is unpacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A tar archive.
    Tar(Option<Compression>),
    /// A zip archive.
    Zip,
    /// One compressed file.
    CompressedFile(Compression),
}

/// The formats by extension. An extension precedes any that is its suffix.
const FORMATS: [(&str, Format); 14] = [
    ("tar", Format::Tar(None)),
    ("tar.gz", Format::Tar(Some(Compression::Gzip))),
    ("tgz", Format::Tar(Some(Compression::Gzip))),
    ("tar.bz2", Format::Tar(Some(Compression::Bzip2))),
    ("tbz2", Format::Tar(Some(Compression::Bzip2))),
    ("tar.xz", Format::Tar(Some(Compression::Xz))),
    ("txz", Format::Tar(Some(Compression::Xz))),
    ("tar.zst", Format::Tar(Some(Compression::Zstd))),
    ("tzst", Format::Tar(Some(Compression::Zstd))),
    ("zip", Format::Zip),
    ("gz", Format::CompressedFile(Compression::Gzip)),
    ("bz2", Format::CompressedFile(Compression::Bzip2)),
    ("xz", Format::CompressedFile(Compression::Xz)),
    ("zst", Format::CompressedFile(Compression::Zstd)),
];

impl Compression {
    pub(super) fn suffix(self) -> &'static str {
        match self {
            Self::Gzip => ".gz",
            Self::Bzip2 => ".bz2",
            Self::Xz => ".xz",
            Self::Zstd => ".zst",
        }
    }
}

impl Format {
    /// Detects the format from a file name's longest matching extension.
    pub(super) fn detect(name: &str) -> Option<Self> {
        let found =
            FORMATS.iter().find(|(suffix, _)| name.strip_suffix(suffix).is_some_and(|stem| stem.ends_with('.')));
        found.map(|(_, format)| *format)
    }

    /// Parses the value of the `archive` option.
    pub(super) fn from_option(name: &str) -> Result<Option<Self>, SourceError> {
        if matches!(name.to_ascii_lowercase().as_str(), "false" | "0" | "f" | "-") {
            return Ok(None);
        }
        match FORMATS.iter().find(|(extension, _)| *extension == name) {
            Some((_, format)) => Ok(Some(*format)),
            None => Err(option_error(
                "archive",
                format!("must be false or one of {}", FORMATS.map(|(name, _)| name).join(", ")),
            )),
        }
    }
}
