//! Uploads and downloads snapshot archives through a temporary file, so that none is held in memory, with the SHA-256
//! digest that clients verify.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write};
use std::sync::{Arc, Mutex, PoisonError};

use axum::body::Body;
use base64::Engine as _;
use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use sha2::{Digest as _, Sha256};

use crate::app::App;
use crate::error::ApiError;
use crate::request::{ApiRequest, MAX_SNAPSHOT_BYTES};

/// How much is read at a time, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Writes an archive and computes its digest. Clones write to the same file.
#[derive(Clone)]
pub struct DigestWriter(Arc<Mutex<(File, Sha256)>>);

impl DigestWriter {
    /// The value of the Digest header.
    pub fn digest(&self) -> String {
        let sum = self.0.lock().unwrap_or_else(PoisonError::into_inner).1.clone().finalize();
        format!("sha-256={}", base64::engine::general_purpose::STANDARD.encode(sum))
    }
}

impl Write for DigestWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let mut inner = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let written = inner.0.write(bytes)?;
        inner.1.update(&bytes[..written]);
        Ok(written)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0.flush()
    }
}

/// Creates a temporary file, and returns a handle for reading and a writer that fills it.
pub async fn create_temp_file(app: &App) -> Result<(File, DigestWriter), ApiError> {
    let created = app.runtime.blocking_pool.run(|| {
        let file = tempfile::tempfile()?;
        Ok::<_, std::io::Error>((file.try_clone()?, DigestWriter(Arc::new(Mutex::new((file, Sha256::new()))))))
    });
    created
        .await
        .map_err(ApiError::internal)?
        .map_err(|error| ApiError::internal(format!("cannot create a temporary file: {error}")))
}

/// Streams the file from its start.
pub fn stream(mut file: File) -> Result<Body, ApiError> {
    // The writer shares the file offset, which is now at the end.
    file.rewind().map_err(ApiError::internal)?;
    let chunks = futures_util::stream::unfold(Some(file), |file| async move {
        let mut file = file?;
        let read = tokio::task::spawn_blocking(move || {
            let mut bytes = vec![0; CHUNK_BYTES];
            let count = file.read(&mut bytes)?;
            bytes.truncate(count);
            Ok::<_, std::io::Error>((file, bytes))
        });
        match read.await {
            Ok(Ok((_, bytes))) if bytes.is_empty() => None,
            Ok(Ok((file, bytes))) => Some((Ok(Bytes::from(bytes)), Some(file))),
            Ok(Err(error)) => Some((Err(error), None)),
            Err(error) => Some((Err(std::io::Error::other(error)), None)),
        }
    });
    Ok(Body::from_stream(chunks.fuse()))
}

/// Saves the request body to a temporary file, positioned at its start.
pub async fn receive(app: &App, req: &mut ApiRequest) -> Result<File, ApiError> {
    let mut body = req.take_body();
    let (mut file, mut writer) = create_temp_file(app).await?;
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::bad_request(format!("cannot read the request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        if length > MAX_SNAPSHOT_BYTES {
            return Err(ApiError::bad_request(format!("the snapshot has more than {MAX_SNAPSHOT_BYTES} bytes")));
        }
        let mut sink = writer.clone();
        let written = app.runtime.blocking_pool.run(move || sink.write_all(&data));
        written.await.map_err(ApiError::internal)?.map_err(ApiError::internal)?;
    }
    writer.flush().map_err(ApiError::internal)?;
    file.rewind().map_err(ApiError::internal)?;
    Ok(file)
}
