//! The mapping of calls to gRPC: paths, metadata (method, region, format), the pass-through codec, and error statuses.

use bytes::{Buf, BufMut, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::error::RpcError;

pub(crate) const CALL_PATH: &str = "/nomadd.Rpc/Call";
/// The stream that carries many small calls in batches (the `multiplex` module).
pub(crate) const MULTIPLEX_PATH: &str = "/nomadd.Rpc/Calls";
pub(crate) const SUBSCRIBE_PATH: &str = "/nomadd.Rpc/Subscribe";
pub(crate) const TUNNEL_PATH: &str = "/nomadd.Rpc/Tunnel";

pub(crate) const METHOD_HEADER: &str = "nomadd-method";
/// The region that the caller wants to reach.
pub(crate) const REGION_HEADER: &str = "nomadd-region";
pub(crate) const FORMAT_HEADER: &str = "nomadd-format";
/// The version of the metadata and framing. Payloads have their own format byte.
pub(crate) const FORMAT_VERSION: &str = "1";
const ERROR_HEADER: &str = "nomadd-error";
/// Error messages are truncated to this many bytes so that they fit into headers.
const MAX_ERROR_TEXT: usize = 2048;

/// A tonic codec that passes bytes through; `codec` encodes the payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;
    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}
impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;
    fn encode(&mut self, item: Bytes, dst: &mut EncodeBuf<'_>) -> Result<(), Status> {
        dst.reserve(item.len());
        dst.put(item);
        Ok(())
    }
}
impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;
    fn decode(&mut self, src: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(src.copy_to_bytes(src.remaining())))
    }
}

/// Encodes an error as a machine-readable code and a message.
pub(crate) fn encode_error(error: &RpcError) -> (&'static str, String) {
    let error_code = match error {
        RpcError::NoLeader => "no-leader",
        RpcError::Busy => "busy",
        RpcError::Refused(_) => "refused",
        RpcError::Security { .. } => "security",
        RpcError::Codec(_) => "codec",
        RpcError::Unreachable
        | RpcError::ConnectionRefused { .. }
        | RpcError::Unresponsive { .. }
        | RpcError::ConnectionLost { .. }
        | RpcError::Timeout { .. }
        | RpcError::Unresolvable { .. } => "unreachable",
    };
    let mut text = match error {
        RpcError::Refused(text) | RpcError::Security { reason: text, .. } => text.clone(),
        RpcError::Codec(error) => nomadd_text::error_chain(error),
        other => other.to_string(),
    };
    if text.len() > MAX_ERROR_TEXT {
        let end = (0..=MAX_ERROR_TEXT).rev().find(|index| text.is_char_boundary(*index)).unwrap_or_default();
        text.truncate(end);
    }
    (error_code, text)
}

/// Decodes an error that another agent sent.
pub(crate) fn decode_error(error_code: &[u8], text: String, address: &str) -> RpcError {
    match error_code {
        b"no-leader" => RpcError::NoLeader,
        b"busy" => RpcError::Busy,
        b"unreachable" => RpcError::Unreachable,
        b"security" => RpcError::Security { address: address.to_owned(), reason: text },
        _ => RpcError::Refused(text),
    }
}

/// Converts an error into a gRPC status.
pub(crate) fn to_status(error: &RpcError) -> Status {
    let (error_code, text) = encode_error(error);
    let code = match error_code {
        "busy" => Code::ResourceExhausted,
        "refused" => Code::FailedPrecondition,
        "security" => Code::PermissionDenied,
        "codec" => Code::InvalidArgument,
        _ => Code::Unavailable,
    };
    let mut status = Status::new(code, text);
    status.metadata_mut().insert(ERROR_HEADER, MetadataValue::from_static(error_code));
    status
}

/// The error that another agent sent, or `None` if the status came from the transport.
pub(crate) fn from_status(status: &Status, address: &str) -> Option<RpcError> {
    let error_code = status.metadata().get(ERROR_HEADER)?;
    Some(decode_error(error_code.as_bytes(), status.message().to_owned(), address))
}
