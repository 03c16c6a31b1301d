//! Tests of whole connections.

#![allow(clippy::unwrap_used, reason = "a test ends where something is not as expected")]

mod files;
mod handshakes;
