//! Errors that share their code with others, but need their own handling. Released servers tell them apart only by their text, so
//! these words are part of the protocol. Senders and receivers both take them from here.
//!
//! [`foreign_servers`](crate::foreign_servers) has one more.

/// How a primary explains that a request or its answer is too large.
pub const BREAKS_A_LIMIT: &str = "the request breaks a limit: 8 MiB may be read or written at once, 64 KiB read by a transaction that writes, 128 MiB of values examined, and a large hash opened 1024 times; split it";
/// The answer of an encrypted gRPC port to a plain connection.
pub const ENCRYPTED_GRPC_PORT: &str = "this port is encrypted; give your token, or a certificate with --identity-dir";

/// Whether a primary has refused a request with [`BREAKS_A_LIMIT`]. The limits that follow the colon may differ between versions.
pub fn breaks_a_limit(message: &str) -> bool {
    BREAKS_A_LIMIT.split_once(':').is_some_and(|(beginning, _)| message.contains(beginning))
}

pub fn is_port_encrypted(message: &str) -> bool {
    message.contains(ENCRYPTED_GRPC_PORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against new wording, with which a client would no longer understand the servers of release 0.7.
    #[test]
    fn the_words_of_released_servers_are_understood() {
        assert!(breaks_a_limit("the request breaks a limit: 1 MiB") && !breaks_a_limit("the key is empty"));
        assert!(is_port_encrypted(
            "a:1: this port is encrypted; give your token, or a certificate with --identity-dir"
        ));
    }
}
