//! The stored encoding of commands.

use serde::Deserialize as _;

use super::Command;

/// A Raft log entry that cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Another release wrote it.
    #[error("the log has a command {name:?} that this release does not know; it was written by a newer one")]
    UnknownCommand {
        /// The name of the command.
        name: String,
    },
    /// It is corrupt.
    #[error("a log entry cannot be decoded")]
    Corrupt(#[source] rmp_serde::decode::Error),
    /// It has trailing bytes.
    #[error("a log entry has trailing bytes after its command")]
    TrailingBytes,
}

impl Command {
    /// Encodes the command.
    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        let mut buf = Vec::new();
        self.encode_into(&mut buf)?;
        Ok(buf)
    }

    /// Appends the encoded command to a buffer.
    pub fn encode_into(&self, buf: &mut Vec<u8>) -> Result<(), rmp_serde::encode::Error> {
        rmp_serde::encode::write_named(buf, self)
    }

    /// Decodes a command. Unknown fields are ignored; an unknown command is an error that names it.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        // This deserializer borrows from the input, so field names are compared without a copy.
        let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
        let command = match Self::deserialize(&mut reader) {
            Ok(command) => command,
            Err(error) => return Err(unknown_command(&error).unwrap_or(DecodeError::Corrupt(error))),
        };
        // Reading a marker fails only at the end of the input. Any other result means trailing bytes.
        match <()>::deserialize(&mut reader) {
            Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(command),
            _ => Err(DecodeError::TrailingBytes),
        }
    }
}

/// serde reports an unknown variant only in its error message.
fn unknown_command(error: &rmp_serde::decode::Error) -> Option<DecodeError> {
    let rmp_serde::decode::Error::Syntax(text) = error else { return None };
    let (name, _) = text.strip_prefix("unknown variant `")?.split_once('`')?;
    Some(DecodeError::UnknownCommand { name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_trailing_bytes() {
        let buf = Command::Rehearsal(Default::default()).encode().unwrap();
        assert!(Command::decode(&buf).is_ok());
        // `Rehearsal`, a command for upgrade tests, stands for any command with fields. The bytes are a nil, a
        // truncated list, a number and a truncated string.
        for trailing_byte in [0xc0, 0x91, 7, 0xa5] {
            let longer = [buf.as_slice(), &[trailing_byte]].concat();
            assert!(matches!(Command::decode(&longer), Err(DecodeError::TrailingBytes)), "{trailing_byte:x}");
        }
        assert!(matches!(Command::decode(&buf[..buf.len() - 1]), Err(DecodeError::Corrupt(_))));
    }

    #[test]
    fn unknown_command_error_names_the_command() {
        let bytes = rmp_serde::to_vec_named(&std::collections::BTreeMap::from([("JobTeleport", 7)])).unwrap();
        let error = Command::decode(&bytes).unwrap_err();
        assert!(matches!(&error, DecodeError::UnknownCommand { name } if name == "JobTeleport"), "{error}");
        let text = rmp_serde::to_vec_named("Vanish").unwrap();
        assert!(matches!(Command::decode(&text), Err(DecodeError::UnknownCommand { .. })));
    }

    #[test]
    fn rejects_corrupt_and_overlong_entries() {
        let mut bytes = Command::Noop.encode().unwrap();
        assert_eq!(Command::decode(&bytes).unwrap(), Command::Noop);
        bytes.push(0);
        assert!(matches!(Command::decode(&bytes), Err(DecodeError::TrailingBytes)));
        assert!(matches!(Command::decode(&[0xc1, 3]), Err(DecodeError::Corrupt(_))));
    }
}
