//! Text helpers without I/O: decoding, escaping, suggestions and error chains.

mod decode;
mod errors;
mod escape;
mod lookalike;
mod suggest;

pub use decode::{DecodeError, decode, decode_verbatim, normalize_bom_and_newlines};
pub use errors::{error_chain, without_errno};
pub use escape::{escape_control, is_terminal_control};
pub use lookalike::lookalike_hint;
pub use suggest::closest_match;
