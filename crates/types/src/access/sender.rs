//! How a request shows whose it is.

use super::token::Token;

/// The header with which a server names the user whose request it passes on.
pub const ON_BEHALF_OF_HEADER: &str = "ringleader-on-behalf-of";

/// What a request says about its sender, in addition to what its connection proves.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum Sender {
    /// Nothing.
    #[default]
    Unnamed,
    /// The user's token. Servers that pass a request on pass the token on, too.
    Token(Token),
    /// The user's name. Only machines of the cluster may say it, about users whom they know by a certificate.
    User(String),
}
