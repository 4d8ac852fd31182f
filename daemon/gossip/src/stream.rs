//! An encrypted TCP session between members. Each frame is bound to its connection, direction and sequence number.
//!
//! Both sides first exchange random bytes, which every later frame uses as associated data, so that a recorded
//! connection cannot be replayed. At most one frame is buffered before it is authenticated.

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::keyring::Keyring;
use crate::seal::{DecryptError, ENCRYPTION_OVERHEAD, REJECTION_MARKER, open, seal};

/// The maximum number of message bytes in one frame.
const CHUNK_SIZE: usize = 64 * 1024;
/// The size limit of the first frame.
const MAX_HELLO_SIZE: usize = 64;
const RANDOM_LEN: usize = 16;

/// The unencrypted reason that a peer sends before it closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// It does not have our key.
    UnknownKey,
    /// It requires encryption.
    KeyRequired,
    /// It has no key.
    NoKey,
    /// It uses another protocol version.
    VersionMismatch,
}

impl RejectReason {
    const fn code(self) -> u8 {
        match self {
            Self::UnknownKey => 1,
            Self::KeyRequired => 2,
            Self::NoKey => 3,
            Self::VersionMismatch => 4,
        }
    }
    const fn from_code(code: u8) -> Self {
        match code {
            1 => Self::UnknownKey,
            2 => Self::KeyRequired,
            3 => Self::NoKey,
            _ => Self::VersionMismatch,
        }
    }
}

/// A connection failed.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// An I/O error.
    #[error("the connection broke")]
    Io(#[from] std::io::Error),
    /// A frame cannot be decrypted.
    #[error("cannot decrypt a frame")]
    Decrypt(DecryptError),
    /// The peer rejected the connection.
    #[error("the peer rejected the connection")]
    Rejected(RejectReason),
    /// A frame or message is larger than allowed.
    #[error("a message is too large")]
    TooLarge,
}

#[derive(Clone, Copy)]
enum Side {
    Dialer,
    Listener,
}

/// A connection whose two ends have proven that they hold a key of the keyring, if there is one.
pub struct Session<S> {
    stream: S,
    keyring: Option<Keyring>,
    handshake_random: Vec<u8>,
    side: Side,
    sent_frames: u64,
    received_frames: u64,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    /// Performs the dialing side's handshake.
    pub async fn dial(mut stream: S, keyring: Option<Keyring>) -> Result<Self, StreamError> {
        let mut handshake_random = random_handshake_bytes()?;
        write_frame(&mut stream, keyring.as_ref(), b"hello", &handshake_random).await?;
        let response = read_frame(&mut stream, MAX_HELLO_SIZE).await?;
        if let [REJECTION_MARKER, code, ..] = response[..] {
            return Err(StreamError::Rejected(RejectReason::from_code(code)));
        }
        let remote_random = open(keyring.as_ref(), &[b"welcome", &handshake_random[..]].concat(), &response)
            .map_err(StreamError::Decrypt)?;
        if remote_random.len() != RANDOM_LEN {
            return Err(StreamError::Decrypt(DecryptError::UnknownProtocol));
        }
        handshake_random.extend_from_slice(&remote_random);
        Ok(Self { stream, keyring, handshake_random, side: Side::Dialer, sent_frames: 0, received_frames: 0 })
    }

    /// Performs the listening side's handshake. A rejected peer is sent the reason.
    pub async fn accept(mut stream: S, keyring: Option<Keyring>) -> Result<Self, StreamError> {
        let hello = read_frame(&mut stream, MAX_HELLO_SIZE).await?;
        let mut handshake_random = match open(keyring.as_ref(), b"hello", &hello) {
            Ok(handshake_random) if handshake_random.len() == RANDOM_LEN => handshake_random,
            Ok(_) => return Err(StreamError::Decrypt(DecryptError::UnknownProtocol)),
            Err(decrypt_error) => {
                let reason = match decrypt_error {
                    DecryptError::WrongKey => RejectReason::UnknownKey,
                    DecryptError::Unencrypted => RejectReason::KeyRequired,
                    DecryptError::Encrypted => RejectReason::NoKey,
                    DecryptError::UnknownProtocol => RejectReason::VersionMismatch,
                };
                write_bytes(&mut stream, &[REJECTION_MARKER, reason.code()]).await?;
                return Err(StreamError::Decrypt(decrypt_error));
            }
        };
        let local_random = random_handshake_bytes()?;
        write_frame(&mut stream, keyring.as_ref(), &[b"welcome", &handshake_random[..]].concat(), &local_random)
            .await?;
        handshake_random.extend_from_slice(&local_random);
        Ok(Self { stream, keyring, handshake_random, side: Side::Listener, sent_frames: 0, received_frames: 0 })
    }

    /// Sends a message of any length.
    pub async fn send(&mut self, message: &[u8]) -> Result<(), StreamError> {
        let mut chunks = message.chunks(CHUNK_SIZE).peekable();
        // An empty message is one empty frame.
        let mut next = Some(chunks.next().unwrap_or_default());
        while let Some(chunk) = next {
            next = chunks.next();
            let mut frame = Vec::with_capacity(1 + chunk.len());
            frame.push(u8::from(next.is_none()));
            frame.extend_from_slice(chunk);
            let aad = self.associated_data(self.sent_frames, matches!(self.side, Side::Dialer));
            write_frame(&mut self.stream, self.keyring.as_ref(), &aad, &frame).await?;
            self.sent_frames += 1;
        }
        Ok(())
    }

    /// Receives a message of at most `max` bytes.
    pub async fn receive(&mut self, max: usize) -> Result<Vec<u8>, StreamError> {
        let mut message = Vec::new();
        loop {
            let packet = read_frame(&mut self.stream, CHUNK_SIZE + ENCRYPTION_OVERHEAD + 1).await?;
            let aad = self.associated_data(self.received_frames, matches!(self.side, Side::Listener));
            let frame = open(self.keyring.as_ref(), &aad, &packet).map_err(StreamError::Decrypt)?;
            self.received_frames += 1;
            let (last, chunk) = frame.split_first().ok_or(StreamError::Decrypt(DecryptError::UnknownProtocol))?;
            if message.len() + chunk.len() > max {
                return Err(StreamError::TooLarge);
            }
            message.extend_from_slice(chunk);
            match last {
                1 => return Ok(message),
                // Only the last frame may be short: an endless run of empty frames would never reach `max`.
                _ if chunk.len() == CHUNK_SIZE => {}
                _ => return Err(StreamError::Decrypt(DecryptError::UnknownProtocol)),
            }
        }
    }

    fn associated_data(&self, frame_number: u64, from_dialer: bool) -> Vec<u8> {
        let mut bytes = b"frame".to_vec();
        bytes.extend_from_slice(&self.handshake_random);
        bytes.push(u8::from(from_dialer));
        bytes.extend_from_slice(&frame_number.to_be_bytes());
        bytes
    }
}

fn random_handshake_bytes() -> Result<Vec<u8>, StreamError> {
    let mut bytes = vec![0; RANDOM_LEN];
    crate::key::fill_random(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(bytes)
}

async fn write_frame<S: AsyncWrite + Unpin>(
    stream: &mut S,
    keyring: Option<&Keyring>,
    aad: &[u8],
    bytes: &[u8],
) -> Result<(), StreamError> {
    let packet = seal(keyring, aad, bytes).ok_or_else(|| std::io::Error::other("cannot encrypt a frame"))?;
    write_bytes(stream, &packet).await
}

async fn write_bytes<S: AsyncWrite + Unpin>(stream: &mut S, packet: &[u8]) -> Result<(), StreamError> {
    let length = u32::try_from(packet.len()).map_err(|_| StreamError::TooLarge)?;
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.extend_from_slice(packet);
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    Ok(())
}

async fn read_frame<S: AsyncRead + Unpin>(stream: &mut S, max: usize) -> Result<Vec<u8>, StreamError> {
    let length = stream.read_u32().await? as usize;
    if length == 0 || length > max {
        // An impossible length for the first frame means that the peer uses another protocol.
        return Err(if max == MAX_HELLO_SIZE {
            StreamError::Decrypt(DecryptError::UnknownProtocol)
        } else {
            StreamError::TooLarge
        });
    }
    let mut packet = vec![0; length];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::generate_key;

    async fn session_pair(
        local: Option<Keyring>,
        remote: Option<Keyring>,
    ) -> (Result<Session<tokio::io::DuplexStream>, StreamError>, Result<Session<tokio::io::DuplexStream>, StreamError>)
    {
        let (a, b) = tokio::io::duplex(1 << 20);
        tokio::join!(Session::dial(a, local), Session::accept(b, remote))
    }

    #[tokio::test]
    async fn messages_of_any_length_arrive_intact() {
        let test_keyring = Keyring::in_memory(&generate_key().unwrap()).unwrap();
        for keyring in [None, Some(test_keyring)] {
            let (dialled, accepted) = session_pair(keyring.clone(), keyring).await;
            let (mut dialled, mut accepted) = (dialled.unwrap(), accepted.unwrap());
            for length in [0, 1, CHUNK_SIZE - 1, CHUNK_SIZE, CHUNK_SIZE + 1, 3 * CHUNK_SIZE] {
                let message = vec![7; length];
                dialled.send(&message).await.unwrap();
                assert_eq!(accepted.receive(4 * CHUNK_SIZE).await.unwrap(), message);
                accepted.send(&message).await.unwrap();
                assert_eq!(dialled.receive(4 * CHUNK_SIZE).await.unwrap(), message);
            }
            dialled.send(&vec![7; 2 * CHUNK_SIZE]).await.unwrap();
            assert!(matches!(accepted.receive(CHUNK_SIZE).await, Err(StreamError::TooLarge)));
        }
    }

    #[tokio::test]
    async fn both_sides_learn_of_a_key_mismatch() {
        let test_keyring = || Some(Keyring::in_memory(&generate_key().unwrap()).unwrap());
        for (local, remote, reason) in [
            (test_keyring(), test_keyring(), RejectReason::UnknownKey),
            (None, test_keyring(), RejectReason::KeyRequired),
            (test_keyring(), None, RejectReason::NoKey),
        ] {
            let (dialled, accepted) = session_pair(local, remote).await;
            assert!(matches!(dialled, Err(StreamError::Rejected(actual)) if actual == reason), "{reason:?}");
            assert!(matches!(accepted, Err(StreamError::Decrypt(_))));
        }
    }

    #[tokio::test]
    async fn recorded_connection_cannot_be_replayed() {
        let test_keyring = Some(Keyring::in_memory(&generate_key().unwrap()).unwrap());
        // Record what a dialer sends.
        let (a, mut downstream) = tokio::io::duplex(1 << 20);
        let (mut upstream, b) = tokio::io::duplex(1 << 20);
        let recording = async {
            let mut recorded = vec![0; 4 + ENCRYPTION_OVERHEAD + RANDOM_LEN];
            downstream.read_exact(&mut recorded).await.unwrap();
            upstream.write_all(&recorded).await.unwrap();
            let mut welcome = vec![0; 4 + ENCRYPTION_OVERHEAD + RANDOM_LEN];
            upstream.read_exact(&mut welcome).await.unwrap();
            downstream.write_all(&welcome).await.unwrap();
            let mut message = vec![0; 4 + ENCRYPTION_OVERHEAD + 1 + b"payload".len()];
            downstream.read_exact(&mut message).await.unwrap();
            upstream.write_all(&message).await.unwrap();
            recorded.extend_from_slice(&message);
            recorded
        };
        let dialling = async {
            let mut session = Session::dial(a, test_keyring.clone()).await.unwrap();
            session.send(b"payload").await.unwrap();
            session
        };
        let accepting = async {
            let mut session = Session::accept(b, test_keyring.clone()).await.unwrap();
            assert_eq!(session.receive(100).await.unwrap(), b"payload");
        };
        let (recorded, _dialled, ()) = tokio::join!(recording, dialling, accepting);
        assert_eq!(recorded[4], crate::seal::ENCRYPTED);
        // Replay it on another connection to the same member.
        let (mut a, b) = tokio::io::duplex(1 << 20);
        a.write_all(&recorded).await.unwrap();
        let mut session = Session::accept(b, test_keyring).await.unwrap();
        assert!(matches!(session.receive(100).await, Err(StreamError::Decrypt(DecryptError::WrongKey))));
    }
}
