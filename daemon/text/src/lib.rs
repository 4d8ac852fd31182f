//! Text helpers without I/O: decoding, escaping, suggestions and error chains.

mod decode;
mod errors;
mod escape;
mod suggest;

pub use decode::{DecodeError, decode, decode_verbatim};
pub use errors::{error_chain, without_errno};
pub use escape::{escape_control, is_terminal_control};
pub use suggest::nearest;
