//! The one way to read what people type and other programs save. The servers, `dhtctl` and the Python package share it.

pub mod client_settings;
mod durations;
mod lines;
mod names;
mod text;

pub use durations::duration;
pub use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
pub use lines::{TextLines, read_text};
pub use names::{address, addresses, expand_home, listen_address};
pub use text::{Text, decode_bytes, open, peek};
