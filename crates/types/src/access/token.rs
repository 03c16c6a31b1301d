//! Tokens: secrets with which users identify themselves. Servers keep only their hashes.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;

/// The number of random bytes in a new token.
pub const TOKEN_BYTES: usize = 24;
/// How new tokens begin, so that people and programs recognise them.
const START: &str = "rl_";
/// Separates the secret from the fingerprint of the cluster's authority.
const AUTHORITY_SEPARATOR: char = '.';
/// No token is shorter or longer than this.
const LENGTHS: std::ops::RangeInclusive<usize> = 16..=200;

/// A user's secret. Nothing prints it by accident: it has no `Display`, and its `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Token(Arc<str>);

impl Token {
    /// A new token, made of random bytes.
    pub fn from_random(bytes: [u8; TOKEN_BYTES]) -> Token {
        let digits = bytes.iter().map(|byte| format!("{byte:02x}"));
        Token([START.to_owned()].into_iter().chain(digits).collect::<String>().into())
    }

    /// The same secret for users who don't know the cluster yet: it also tells whom to trust.
    #[must_use]
    pub fn for_cluster(&self, authority: [u8; 32]) -> Token {
        let digits: String = authority.iter().map(|byte| format!("{byte:02x}")).collect();
        Token(format!("{}{AUTHORITY_SEPARATOR}{digits}", self.0).into())
    }

    /// The fingerprint of the cluster's authority; `None` for clusters without encryption.
    pub fn authority(&self) -> Option<[u8; 32]> {
        let (_, digits) = self.0.split_once(AUTHORITY_SEPARATOR)?;
        let mut authority = [0; 32];
        if digits.len() != 2 * authority.len() {
            return None;
        }
        for (byte, pair) in authority.iter_mut().zip(digits.as_bytes().chunks(2)) {
            *byte = u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()?;
        }
        Some(authority)
    }

    /// A token that someone presents.
    ///
    /// # Errors
    /// One line that does not repeat the text, which may be another secret.
    pub fn parse(text: &str) -> Result<Token, String> {
        let text = text.trim();
        if !LENGTHS.contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("this is not a token; they begin with {START}"));
        }
        Ok(Token(text.into()))
    }

    /// The secret itself, to present it to a server or to show it to its user.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// What servers keep of it. A fast hash is enough, because tokens are random and can't be guessed. The authority may be
    /// replaced, so it doesn't count.
    pub fn hash(&self) -> TokenHash {
        let secret = self.0.split(AUTHORITY_SEPARATOR).next().unwrap_or_default();
        TokenHash(Sha256::digest(secret.as_bytes()).into())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// The SHA-256 hash of a token.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against tokens in logs, and against a hash that changes between versions.
    #[test]
    fn a_token_is_hidden_and_its_hash_is_stable() {
        let token = Token::from_random([0xab; TOKEN_BYTES]);
        assert_eq!(token.reveal(), format!("rl_{}", "ab".repeat(TOKEN_BYTES)));
        assert_eq!(Token::parse(&format!(" {}\n", token.reveal())), Ok(token.clone()));
        let shown = format!("{token:?} {:?}", token.hash());
        assert!(!shown.contains("abab"), "{shown}");
        let elsewhere = token.for_cluster([7; 32]);
        assert_eq!(Token::parse(elsewhere.reveal()).unwrap().authority(), Some([7; 32]));
        assert_eq!((elsewhere.hash(), token.authority()), (token.hash(), None));
        // As `sha256sum` prints it.
        let known = Token::parse("rl_0123456789abcdef").unwrap().hash();
        assert_eq!(known.0[..4], [0x24, 0x21, 0x65, 0x40]);
        for wrong in ["", "short", "with a space inside it", "ümlaute-sind-nicht-erlaubt"] {
            assert!(Token::parse(wrong).is_err(), "{wrong}");
        }
    }
}
