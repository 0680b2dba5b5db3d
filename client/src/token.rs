//! `Token`: a secret that clients and nodes send with each request, for networks without certificates.

use std::fmt;
use std::ops::Deref;
use std::path::Path;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use openraft_network_http::TokenSet;

/// A secret that a node shares with its peers, clients and operators. Each request must have it in the header
/// `Authorization: Bearer TOKEN`. It is the first of a [`TokenSet`].
///
/// Without TLS it is sent in plain text: whoever can read the network can read the token.
#[derive(Clone)]
pub struct Token(TokenSet);

/// Why a file has no token that can be used. The text says which file, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TokenError(String);

impl Token {
    /// Reads a file with a token in each line. The first is sent, and all are accepted.
    ///
    /// # Errors
    /// Like [`TokenSet::open`].
    pub fn open(file: impl AsRef<Path>) -> Result<Self, TokenError> {
        TokenSet::open(file.as_ref()).map(Self).map_err(|error| TokenError(error.to_string()))
    }

    /// The value of the header `Authorization` that sends this token.
    pub fn authorization(&self) -> HeaderValue {
        self.0.authorization()
    }

    /// Whether a request with these headers has one of the tokens, of whatever role.
    pub fn is_in(&self, headers: &HeaderMap) -> bool {
        self.holder(headers).is_some()
    }
}

impl Deref for Token {
    type Target = TokenSet;

    fn deref(&self) -> &TokenSet {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}
