//! Golden files for tests. The bytes that each release wrote are stored in the crate that reads them, as
//! `tests/golden/RELEASE/NAME`: a list of length-prefixed samples.
//!
//! A crate's test supplies the expected values; this crate checks that the current code decodes exactly those from
//! every release's bytes. `make golden` appends the samples that the current release lacks, and never overwrites one.

#![expect(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot read its golden files has failed")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

/// Set by `make golden`.
const UPDATE_ENV: &str = "NOMADD_UPDATE_GOLDEN";

/// The golden files of one crate.
#[derive(Debug)]
pub struct GoldenFiles {
    directory: PathBuf,
    /// The release in development: MAJOR.MINOR.
    release: String,
    checked: BTreeSet<String>,
}

impl GoldenFiles {
    /// Opens a crate's `tests/golden`. Pass the caller's `env!("CARGO_MANIFEST_DIR")` and `env!("CARGO_PKG_VERSION")`.
    pub fn new(manifest_dir: &str, version: &str) -> Self {
        let release = version.split('.').take(2).collect::<Vec<_>>().join(".");
        Self { directory: Path::new(manifest_dir).join("tests/golden"), release, checked: BTreeSet::new() }
    }

    /// Decodes every release's samples of `name` and compares them with `samples`. Samples may only be appended.
    pub fn check<T: PartialEq + Debug>(
        &mut self,
        name: &str,
        samples: &[T],
        encode: impl Fn(&T) -> Vec<u8>,
        decode: impl Fn(&[u8]) -> T,
    ) {
        if std::env::var_os(UPDATE_ENV).is_some() {
            self.append_missing(name, samples.iter().map(encode));
        }
        let mut current_count = 0;
        for (release, files) in self.files_by_release() {
            let Some(path) = files.get(name) else { continue };
            let stored_samples = read_samples(path);
            assert!(stored_samples.len() <= samples.len(), "{} has more samples than the test defines", path.display());
            for (index, (encoded, sample)) in stored_samples.iter().zip(samples).enumerate() {
                assert_eq!(decode(encoded), *sample, "sample {index} of {name}, as {release} wrote it");
            }
            if release == self.release {
                current_count = stored_samples.len();
            }
        }
        let summary =
            format!("{current_count} of {} samples of {name} are stored for release {}", samples.len(), self.release);
        assert_eq!(current_count, samples.len(), "{summary}: run `make golden` and commit what it adds");
        self.checked.insert(name.to_owned());
    }

    /// Asserts that every golden file was checked.
    pub fn finish(self) {
        for (release, files) in self.files_by_release() {
            for name in files.keys() {
                assert!(self.checked.contains(name), "no test reads golden file {name} of release {release}");
            }
        }
    }

    fn files_by_release(&self) -> BTreeMap<String, BTreeMap<String, PathBuf>> {
        let entries = |directory: &Path| -> Vec<PathBuf> {
            fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
        };
        let with_name =
            |path: PathBuf| (path.file_name().unwrap().to_str().expect("a UTF-8 file name").to_owned(), path);
        let release_dirs = entries(&self.directory).into_iter().filter(|path| path.is_dir()).map(with_name);
        release_dirs.map(|(release, path)| (release, entries(&path).into_iter().map(with_name).collect())).collect()
    }

    fn append_missing(&self, name: &str, samples: impl Iterator<Item = Vec<u8>>) {
        let directory = self.directory.join(&self.release);
        fs::create_dir_all(&directory).expect("the golden file directory is created");
        let path = directory.join(name);
        let mut bytes = fs::read(&path).unwrap_or_default();
        let existing_count = if bytes.is_empty() { 0 } else { read_samples(&path).len() };
        for sample in samples.skip(existing_count) {
            bytes.extend_from_slice(&u32::try_from(sample.len()).expect("a small sample").to_le_bytes());
            bytes.extend_from_slice(&sample);
        }
        fs::write(&path, bytes).expect("samples written");
    }
}

fn read_samples(path: &Path) -> Vec<Vec<u8>> {
    let bytes = fs::read(path).expect("the golden file is readable");
    let (mut rest, mut samples) = (bytes.as_slice(), Vec::new());
    while let Some((length, after)) = rest.split_first_chunk::<4>() {
        let (sample, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize).expect("a complete sample");
        samples.push(sample.to_vec());
        rest = after;
    }
    assert!(rest.is_empty(), "{} is truncated", path.display());
    samples
}

/// Reports that the calling test cannot run on this host; the caller then returns.
///
/// The reason is appended to the file that `NOMADD_SKIP_LOG` names, from which the test runner lists the skipped tests.
///
/// # Panics
/// Under `CI=true`, where every test must run.
pub fn skip(reason: &str) {
    use std::io::Write as _;
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    assert!(std::env::var("CI").as_deref() != Ok("true"), "no test may be skipped under CI=true. {line}");
    // Written directly, since the test harness hides what a passing test prints.
    let _ = std::io::stderr().write_all(line.as_bytes());
    if let Some(path) = std::env::var_os("NOMADD_SKIP_LOG") {
        fs::OpenOptions::new().create(true).append(true).open(path).unwrap().write_all(line.as_bytes()).unwrap();
    }
}
