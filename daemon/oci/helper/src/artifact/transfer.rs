//! Writes the HTTP responses of an artifact download to files within the limits in `client.artifact`, reports progress,
//! and verifies checksums.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use nomadd_oci::artifact::{ArtifactConfig, ArtifactEvent, ArtifactProgress};
use nomadd_taskconfig::artifact::{Algorithm, ExpectedChecksum};
use reqwest::Response;
use sha2::digest::DynDigest;

use super::{disk_failure, http};
use crate::process::Failure;
use crate::space::SpaceMonitor;

/// The disk space that an artifact must leave free, in bytes.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// The delay before the first progress report. It doubles each time, so that a long download does not displace other
/// task events.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(2);

/// Returns the free space monitor for the staging directory's disk.
pub fn space_monitor() -> Result<SpaceMonitor, Failure> {
    File::open(".").map(|directory| SpaceMonitor::new(directory, MIN_FREE_BYTES)).map_err(|error| disk_failure(&error))
}

/// Fails if `bytes` exceeds a limit of the client. Zero means no limit.
pub fn check_size(bytes: u64, limit: u64, config_key: &str) -> Result<(), Failure> {
    match limit > 0 && bytes > limit {
        true => Err(Failure::recoverable(format!("it is larger than {limit} bytes (client.artifact.{config_key})"))),
        false => Ok(()),
    }
}

/// Reports progress at increasing intervals.
pub struct ProgressReporter {
    last_report: Instant,
    interval: Duration,
}

impl ProgressReporter {
    pub fn new() -> Self {
        Self { last_report: Instant::now(), interval: FIRST_REPORT_DELAY }
    }

    pub fn update(&mut self, progress: ArtifactProgress) {
        if self.last_report.elapsed() >= self.interval {
            (self.last_report, self.interval) = (Instant::now(), self.interval * 2);
            super::report(&ArtifactEvent::Progress(progress));
        }
    }
}

/// The download of one artifact, which may be several responses.
pub struct Transfer {
    max_bytes: u64,
    progress: ArtifactProgress,
    reporter: ProgressReporter,
    space_monitor: SpaceMonitor,
}

impl Transfer {
    pub fn new(config: &ArtifactConfig) -> Result<Self, Failure> {
        Ok(Self {
            max_bytes: config.http_max_size,
            progress: ArtifactProgress::default(),
            reporter: ProgressReporter::new(),
            space_monitor: space_monitor()?,
        })
    }

    /// Records the announced total size, and fails early if it exceeds the limit.
    pub fn set_total_size(&mut self, total: Option<u64>) -> Result<(), Failure> {
        self.progress.total = total;
        check_size(total.unwrap_or(0), self.max_bytes, "http_max_size")
    }

    /// Writes the body of a response to a new file.
    pub async fn save(&mut self, mut response: Response, path: &Path) -> Result<(), Failure> {
        let disk_error = |error| disk_failure(&error);
        let mut file = File::create_new(path).map_err(disk_error)?;
        while let Some(chunk) = response.chunk().await.map_err(|error| http::request_failure(&error))? {
            self.progress.bytes += chunk.len() as u64;
            check_size(self.progress.bytes, self.max_bytes, "http_max_size")?;
            file.write_all(&chunk)
                .and_then(|()| self.space_monitor.record_write(chunk.len() as u64))
                .map_err(disk_error)?;
            self.reporter.update(self.progress);
        }
        Ok(())
    }
}

/// Verifies a file's checksum.
pub fn verify_checksum(path: &Path, sum: &ExpectedChecksum) -> Result<(), Failure> {
    let mut hasher: Box<dyn DynDigest> = match sum.algorithm {
        Algorithm::Md5 => Box::new(md5::Md5::default()),
        Algorithm::Sha1 => Box::new(sha1::Sha1::default()),
        Algorithm::Sha256 => Box::new(sha2::Sha256::default()),
        Algorithm::Sha512 => Box::new(sha2::Sha512::default()),
    };
    let (mut file, mut buffer) = (File::open(path).map_err(Failure::from_local_error)?, vec![0; 256 << 10]);
    while let read @ 1.. = file.read(&mut buffer).map_err(Failure::from_local_error)? {
        hasher.update(&buffer[..read]);
    }
    match to_hex(&hasher.finalize()) {
        actual if actual == sum.hex => Ok(()),
        actual => Err(Failure::recoverable(format!("checksums did not match: expected {}, got {actual}", sum.hex))),
    }
}

/// Encodes bytes as lower-case hexadecimal.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
