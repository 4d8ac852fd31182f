//! The wire encoding: a format byte, then MessagePack with field names. Size limits are checked before parsing.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The largest message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;
const FORMAT: u8 = 1;

/// An error encoding or decoding a message.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The message exceeds [`MAX_MESSAGE_BYTES`].
    #[error("the message has {size} bytes; at most {MAX_MESSAGE_BYTES} are allowed")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
    },
    /// The format byte is unknown or missing.
    #[error("the message has {}, but this agent supports format 1: does the peer run another version?", .found.map_or_else(|| "no format".to_owned(), |byte| format!("format {byte}")))]
    Format {
        /// The first byte.
        found: Option<u8>,
    },
    /// Decoding the message would take far more memory than its size.
    #[error("the message of {size} bytes was rejected: it contains too many empty objects")]
    TooManyObjects {
        /// Its size in bytes.
        size: usize,
    },
    /// The message does not match the expected type.
    #[error("the message cannot be decoded")]
    Decode(#[source] rmp_serde::decode::Error),
    /// The value cannot be serialized.
    #[error("the message cannot be encoded")]
    Encode(#[source] rmp_serde::encode::Error),
}

/// Encodes a message.
pub fn encode<T: Serialize + ?Sized>(message: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = vec![FORMAT];
    let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map();
    message.serialize(&mut serializer).map_err(CodecError::Encode)?;
    if bytes.len() > MAX_MESSAGE_BYTES { Err(CodecError::TooLarge { size: bytes.len() }) } else { Ok(bytes) }
}

/// Decodes a message.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() > MAX_MESSAGE_BYTES {
        return Err(CodecError::TooLarge { size: bytes.len() });
    }
    match bytes.split_first() {
        Some((&FORMAT, rest)) if has_too_many_objects(rest) => Err(CodecError::TooManyObjects { size: rest.len() }),
        Some((&FORMAT, rest)) => rmp_serde::from_slice(rest).map_err(CodecError::Decode),
        other => Err(CodecError::Format { found: other.map(|(byte, _)| *byte) }),
    }
}

/// Messages below this size cannot use much memory and are not checked.
const MIN_CHECKED_SIZE: usize = 64 << 10;
/// The minimum average size of a map or array in a legitimate message, in bytes.
const MIN_BYTES_PER_OBJECT: usize = 12;

/// Whether a message would expand greatly in memory: an empty object is one byte on the wire and hundreds decoded.
/// Scans only the MessagePack markers.
fn has_too_many_objects(mut rest: &[u8]) -> bool {
    if rest.len() < MIN_CHECKED_SIZE {
        return false;
    }
    let max = rest.len() / MIN_BYTES_PER_OBJECT;
    let mut objects = 0;
    while let Some((&marker, after)) = rest.split_first() {
        let length = |bytes: usize| {
            after.get(..bytes).map_or(0, |length| length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
        };
        // The number of bytes after the marker that are not values themselves.
        let skipped = match marker {
            0x80..=0x9f | 0xc0 | 0xdc..=0xdf => {
                objects += 1;
                match marker {
                    0xdc | 0xde => 2,
                    0xdd | 0xdf => 4,
                    _ => 0,
                }
            }
            0xa0..=0xbf => usize::from(marker & 0x1f),
            0xc4 | 0xd9 => 1 + length(1),
            0xc5 | 0xda => 2 + length(2),
            0xc6 | 0xdb => 4 + length(4),
            0xc7 => 2 + length(1),
            0xc8 => 3 + length(2),
            0xc9 => 5 + length(4),
            0xcc | 0xd0 => 1,
            0xcd | 0xd1 | 0xd4 => 2,
            0xd5 => 3,
            0xca | 0xce | 0xd2 => 4,
            0xd6 => 5,
            0xcb | 0xcf | 0xd3 => 8,
            0xd7 => 9,
            0xd8 => 17,
            _ => 0,
        };
        if objects > max {
            return true;
        }
        rest = after.get(skipped..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{NodeAllocationUpdateRequest, NodeAllocations, NodeRegisterRequest, ServerHelloResponse};
    use crate::tunnel::{NodeControlMessage, TunnelHello};

    #[test]
    fn decoding_arbitrary_bytes_never_panics() {
        let tunnel = TunnelHello::Reverse { id: [7; 16], node_id: Default::default(), secret: Default::default() };
        let valid_messages = [
            encode(&NodeRegisterRequest::default()).unwrap(),
            encode(&NodeAllocationUpdateRequest { updates: vec![Default::default(); 3], ..Default::default() })
                .unwrap(),
            encode(&NodeAllocations {
                changed: vec![Default::default(); 2],
                jobs: vec![Default::default(); 2],
                ..Default::default()
            })
            .unwrap(),
            encode(&ServerHelloResponse { members: vec![Default::default(); 3], ..Default::default() }).unwrap(),
            encode(&tunnel).unwrap(),
        ];
        assert_eq!(decode::<TunnelHello>(&valid_messages[4]).unwrap(), tunnel);
        let mut rng_state = 0x9e37_79b9_u32;
        let mut random = move |bound: usize| {
            rng_state ^= rng_state << 13;
            rng_state ^= rng_state >> 17;
            rng_state ^= rng_state << 5;
            rng_state as usize % bound.max(1)
        };
        for round in 0..20_000 {
            let mut bytes = valid_messages[round % valid_messages.len()].clone();
            for _ in 0..=random(4) {
                match random(3) {
                    0 => bytes.truncate(random(bytes.len() + 1)),
                    1 => bytes.insert(random(bytes.len()), random(256) as u8),
                    _ => {
                        let index = random(bytes.len());
                        if let Some(byte) = bytes.get_mut(index) {
                            *byte = random(256) as u8;
                        }
                    }
                }
            }
            drop(decode::<NodeRegisterRequest>(&bytes));
            drop(decode::<NodeAllocationUpdateRequest>(&bytes));
            drop(decode::<NodeAllocations>(&bytes));
            drop(decode::<ServerHelloResponse>(&bytes));
            drop(decode::<TunnelHello>(&bytes));
            drop(decode::<NodeControlMessage>(&bytes));
        }
    }

    #[test]
    fn huge_declared_array_length_does_not_allocate() {
        // A map with the one entry "Updates", whose array claims 2^32 - 1 elements and has none.
        let mut bytes = vec![FORMAT, 0x81, 0xa7];
        bytes.extend(b"Updates");
        bytes.extend([0xdd, 0xff, 0xff, 0xff, 0xff]);
        assert!(matches!(decode::<NodeAllocationUpdateRequest>(&bytes), Err(CodecError::Decode(_))));
    }

    #[test]
    fn unknown_format_is_reported() {
        let error = decode::<NodeControlMessage>(&[2, 0xc0]).unwrap_err();
        assert!(error.to_string().contains("has format 2, but this agent supports format 1"), "{error}");
    }

    #[test]
    fn message_that_expands_in_memory_is_rejected() {
        let updates = |update: crate::message::AllocationUpdate| {
            encode(&NodeAllocationUpdateRequest { updates: vec![update; 100_000], ..Default::default() }).unwrap()
        };
        let error = decode::<NodeAllocationUpdateRequest>(&updates(Default::default())).unwrap_err();
        assert!(error.to_string().contains("too many empty objects"), "{error}");
        let id = nomadd_model::AllocationId::from_random([7; 16]);
        let valid = updates(crate::message::AllocationUpdate { id, ..Default::default() });
        assert_eq!(decode::<NodeAllocationUpdateRequest>(&valid).unwrap().updates.len(), 100_000);
    }
}
