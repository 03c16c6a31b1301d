//! Tests of whole connections.

#![allow(clippy::unwrap_used, reason = "a test ends where something is not as expected")]

mod files;
mod handshakes;

/// Speaks only TLS 1.2.
#[allow(deprecated, reason = "the product uses this provider, too")]
fn old_client() -> rustls::ConfigBuilder<rustls::ClientConfig, rustls::WantsVerifier> {
    rustls::ClientConfig::builder_with_protocol_versions(&[&rustls::version::TLS12])
}
