//! What the headers of a call say about its sender.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tonic::codegen::http::HeaderMap;
use types::access::sender::ON_BEHALF_OF_HEADER;
use types::access::{Denied, Sender, Token};

/// Programs send `Authorization: Bearer TOKEN`. Browsers and `curl -u NAME:TOKEN` send the token as a password.
///
/// # Errors
/// [`Denied::UnknownToken`] for anything else in that header.
pub(super) fn sender(headers: &HeaderMap) -> Result<Sender, Denied> {
    if let Some(value) = headers.get("authorization") {
        let token = value.to_str().ok().and_then(token).ok_or(Denied::UnknownToken)?;
        return Ok(Sender::Token(token));
    }
    let Some(user) = headers.get(ON_BEHALF_OF_HEADER) else { return Ok(Sender::Unnamed) };
    Ok(Sender::User(String::from_utf8_lossy(user.as_bytes()).into_owned()))
}

fn token(value: &str) -> Option<Token> {
    let (scheme, value) = value.split_once(' ')?;
    let decoded = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => return Token::parse(value).ok(),
        "basic" => String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?,
        _ => return None,
    };
    Token::parse(decoded.split_once(':')?.1).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a wrong header that counts as none: its sender would get the permissions of everyone.
    #[test]
    fn a_token_can_be_a_password() {
        let secret = "rl_0123456789abcdef";
        let password = BASE64_STANDARD.encode(format!("ann:{secret}"));
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("authorization", value.parse().unwrap());
            sender(&headers)
        };
        let token = Ok(Sender::Token(Token::parse(secret).unwrap()));
        for value in [format!("Bearer {secret}"), format!("bearer  {secret}"), format!("Basic {password}")] {
            assert_eq!(read(&value), token, "{value}");
        }
        for wrong in ["", "Bearer", "Bearer short", "Basic !", "Basic YW5u", "Digest x", secret] {
            assert_eq!(read(wrong), Err(Denied::UnknownToken), "{wrong}");
        }
        assert_eq!(sender(&HeaderMap::new()), Ok(Sender::Unnamed));
    }
}
