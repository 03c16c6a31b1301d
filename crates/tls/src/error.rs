//! What can be wrong with keys and certificates.

/// One line that says what is wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the system provides no random numbers")]
    Random,
    #[error("the private key can't be read; see docs/operate/operations.md for how to get a new certificate")]
    Key,
    #[error("the public key is invalid")]
    PublicKey,
    #[error("the certificate can't be read; see docs/operate/operations.md for how to get a new one")]
    Certificate,
    #[error("can't sign a certificate: {0}")]
    Signing(#[from] rcgen::Error),
    #[error("the certificate can't be used: {0}")]
    Unusable(#[from] rustls::Error),
    /// A join token that can't be one.
    #[error("this is no join token; copy all of what `dhtctl token create --join` has printed")]
    Token,
    #[error("invalid name {0:.80?}; use 1 to 64 letters, digits and `.`, `_`, `-`, `@`")]
    UserName(String),
}
