//! Decodes a zstd stream of several frames.

use std::io::{self, BufRead, Read};

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// A reader that decompresses a zstd stream.
pub struct ZstdReader<R> {
    input: R,
    decoder: Box<FrameDecoder>,
}

impl<R: BufRead> ZstdReader<R> {
    /// Wraps a compressed stream.
    pub fn new(input: R) -> Self {
        Self { input, decoder: Box::new(FrameDecoder::new()) }
    }

    /// Starts the next data frame. Returns false at the end of the stream.
    fn next_frame(&mut self) -> io::Result<bool> {
        while !self.input.fill_buf()?.is_empty() {
            match self.decoder.reset(&mut self.input) {
                Ok(()) => return Ok(true),
                // zstd:chunked layers keep their index in skippable frames (RFC 8878, section 3.1.2).
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    let length = u64::from(length);
                    if io::copy(&mut (&mut self.input).take(length), &mut io::sink())? < length {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(false)
    }
}

impl<R: BufRead> Read for ZstdReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.decoder.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            if self.decoder.is_finished() && !self.next_frame()? {
                return Ok(0);
            }
            let strategy = BlockDecodingStrategy::UptoBytes(buffer.len().max(128 << 10));
            self.decoder.decode_blocks(&mut self.input, strategy).map_err(io::Error::other)?;
        }
    }
}
