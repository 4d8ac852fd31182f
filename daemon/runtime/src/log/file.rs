//! A log file that is rotated by size and age. Rotated files have the time of rotation in their names.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use nomadd_model::{Duration, Time};

/// A rotated log file.
#[derive(Debug)]
pub struct RotatedFile {
    path: PathBuf,
    max_bytes: u64,
    max_age: Duration,
    max_files: usize,
    file: File,
    written: u64,
    opened_at: Time,
}

/// The log file cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot open the log file {}; give the agent write access or change log_file", path.display())]
pub struct LogFileError {
    path: PathBuf,
    #[source]
    source: std::io::Error,
}

impl RotatedFile {
    /// Opens `path` for appending, or `nomad.log` inside it if it is a directory. A limit of zero means no limit.
    pub fn open(
        path: &Path,
        max_bytes: u64,
        max_age: Duration,
        max_files: usize,
        now: Time,
    ) -> Result<Self, LogFileError> {
        let is_directory = path.as_os_str().as_encoded_bytes().ends_with(b"/") || path.is_dir();
        let path = if is_directory { path.join("nomad.log") } else { path.to_owned() };
        let open = || -> std::io::Result<(File, u64)> {
            if let Some(directory) = path.parent() {
                fs::create_dir_all(directory)?;
            }
            let file = OpenOptions::new().create(true).append(true).open(&path)?;
            let length = file.metadata()?.len();
            Ok((file, length))
        };
        match open() {
            Ok((file, written)) => Ok(Self { path, max_bytes, max_age, max_files, file, written, opened_at: now }),
            Err(source) => Err(LogFileError { path, source }),
        }
    }

    /// Writes one line, rotating first if the size or age limit is reached. Write errors drop the line and never stop
    /// the agent.
    pub fn write_line(&mut self, line: &str, now: Time) {
        let is_full = self.max_bytes > 0 && self.written > 0 && self.written + line.len() as u64 > self.max_bytes;
        let is_expired = self.max_age.0 > 0 && now.since(self.opened_at) >= self.max_age;
        if is_full || is_expired {
            self.rotate(now);
        }
        if writeln!(self.file, "{line}").is_ok() {
            self.written += line.len() as u64 + 1;
        }
    }

    fn rotate(&mut self, now: Time) {
        let (stem, extension) = self.name_parts();
        let rotated = self.path.with_file_name(format!("{stem}-{}{extension}", now.unix_nanos()));
        // If the file was removed or moved, open a new one: writes to a deleted file would use disk space invisibly.
        if fs::rename(&self.path, rotated).is_err_and(|error| error.kind() != std::io::ErrorKind::NotFound) {
            return;
        }
        if let Ok(file) = OpenOptions::new().create(true).append(true).open(&self.path) {
            (self.file, self.written, self.opened_at) = (file, 0, now);
        }
        self.prune();
    }

    fn prune(&self) {
        let (stem, extension) = self.name_parts();
        let prefix = format!("{stem}-");
        let Some(entries) = self.path.parent().and_then(|directory| fs::read_dir(directory).ok()) else { return };
        let mut rotated: Vec<PathBuf> = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let middle = name.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(&extension));
                middle.is_some_and(|time| !time.is_empty() && time.bytes().all(|c| c.is_ascii_digit()))
            })
            .collect();
        rotated.sort();
        let surplus = if self.max_files == 0 { 0 } else { rotated.len().saturating_sub(self.max_files) };
        for path in rotated.into_iter().take(surplus) {
            // The next rotation retries.
            let _best_effort = fs::remove_file(path);
        }
    }

    fn name_parts(&self) -> (String, String) {
        let stem = self.path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let extension = self.path.extension().map(|e| format!(".{}", e.to_string_lossy())).unwrap_or_default();
        (stem, extension)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_log_file_is_recreated_on_rotation() {
        let directory = std::env::temp_dir().join(format!("nomadd-log-{}", std::process::id()));
        let path = directory.join("nomad.log");
        let mut log = RotatedFile::open(&path, 10, Duration(0), 1, Time(1)).unwrap();
        log.write_line("first line", Time(2));
        fs::remove_file(&path).unwrap();
        log.write_line("second line", Time(3));
        let written = fs::read_to_string(&path);
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(written.unwrap(), "second line\n");
    }
}
