//! [`Token`] is a secret that clients and nodes send with each request, for networks without certificates.

use std::fmt;
use std::ops::Deref;
use std::path::Path;

use hyper::HeaderMap;
use hyper::header::HeaderValue;
use openraft_network_http::TokenSet;

/// A secret that a node shares with its peers, clients and operators. Every request must carry it in an
/// `Authorization: Bearer TOKEN` header. It is the first token of a [`TokenSet`].
///
/// Without TLS the token is sent in plain text, so anyone who can observe the network can read it.
#[derive(Clone)]
pub struct Token(TokenSet);

/// The error for a file without a usable token. Its message names the file and the problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TokenError(String);

impl Token {
    /// Reads a file with one token per line. The first token is sent, and all of them are accepted.
    ///
    /// # Errors
    /// Fails like [`TokenSet::open`].
    pub fn open(file: impl AsRef<Path>) -> Result<Self, TokenError> {
        TokenSet::open(file.as_ref()).map(Self).map_err(|error| TokenError(error.to_string()))
    }

    /// Returns the `Authorization` header value that carries this token.
    pub fn authorization(&self) -> HeaderValue {
        self.0.authorization()
    }

    /// Returns whether these request headers carry one of the tokens, regardless of its role.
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
