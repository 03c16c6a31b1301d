//! The one way to read what people type and other programs save.

mod names;
mod text;

pub use encoding_rs::Encoding;
pub use names::{address, addresses, expand_home, listen_address};
pub use text::{TextLines, decode, decode_bytes, open, peek, read_text};
