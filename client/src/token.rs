//! A secret that clients must send with each request, for networks without certificates.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderValue};
use openraft_network_http::read_small_file;
use subtle::{Choice, ConstantTimeEq};

/// A shorter token could be guessed.
const MIN_CHARACTERS: usize = 20;
/// What comes before the token in the header. Its case does not matter (RFC 9110, 11.1).
const SCHEME: &str = "Bearer ";
/// The limit for the file.
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// A secret that a node shares with its clients and operators. Each request must have it in the header
/// `Authorization: Bearer TOKEN`.
///
/// Without TLS it is sent in plain text: whoever can read the network can read the token. It does not protect the messages
/// between nodes.
#[derive(Clone)]
pub struct Token(Arc<[HeaderValue]>);

/// Why a file has no token that can be used. The text says which file, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TokenError(String);

impl Token {
    /// Reads a file with a token in each line. Usually there is one. To change it, the file has the old and the new one for
    /// some time: the first is sent, and all are accepted.
    ///
    /// # Errors
    /// If the file cannot be read, is larger than 64 KiB or has no token, or if a token is shorter than 20 characters or has
    /// other characters than letters, digits and `-._~+/=`.
    pub fn open(file: impl AsRef<Path>) -> Result<Self, TokenError> {
        let file = file.as_ref();
        let bytes = read_small_file(file, MAX_FILE_BYTES).map_err(TokenError)?;
        Self::parse(&String::from_utf8_lossy(&bytes))
            .map_err(|reason| TokenError(format!("{} {reason}", file.display())))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let tokens: Vec<HeaderValue> = lines.map(header).collect::<Result<_, _>>()?;
        if tokens.is_empty() {
            return Err("contains no token: write a long random one into it".to_owned());
        }
        Ok(Self(tokens.into()))
    }

    /// The value of the header `Authorization` that sends this token.
    pub fn authorization(&self) -> HeaderValue {
        self.0[0].clone()
    }

    /// Whether a request with these headers may be answered. The time that this takes does not depend on how much of a wrong
    /// token is right.
    pub fn is_in(&self, headers: &HeaderMap) -> bool {
        let Some(given) = headers.get(AUTHORIZATION) else { return false };
        let Some((scheme, given)) = given.as_bytes().split_at_checked(SCHEME.len()) else { return false };
        let found =
            |found: Choice, token: &HeaderValue| found | token.as_bytes()[SCHEME.len()..].ct_eq(given);
        scheme.eq_ignore_ascii_case(SCHEME.as_bytes()) && self.0.iter().fold(Choice::from(0), found).into()
    }
}

fn header(token: &str) -> Result<HeaderValue, String> {
    if token.len() < MIN_CHARACTERS {
        return Err(format!(
            "contains a token with less than {MIN_CHARACTERS} characters: it could be guessed"
        ));
    }
    if !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte)) {
        return Err("contains a token with characters other than letters, digits and -._~+/=".to_owned());
    }
    let mut value = HeaderValue::from_str(&format!("{SCHEME}{token}")).map_err(|error| error.to_string())?;
    value.set_sensitive(true);
    Ok(value)
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "an-old-token-of-this-cluster";
    const NEW: &str = "a-new-token-of-this-cluster";

    fn sent(authorization: &str) -> HeaderMap {
        HeaderMap::from_iter([(AUTHORIZATION, authorization.parse().unwrap())])
    }

    #[test]
    fn every_token_of_the_file_is_accepted_and_the_first_is_sent() {
        let token = Token::parse(&format!("{OLD}\r\n\n {NEW}\n")).unwrap();
        assert!(token.is_in(&sent(&format!("Bearer {OLD}"))));
        assert!(token.is_in(&sent(&format!("Bearer {NEW}"))));
        assert!(token.is_in(&sent(&format!("bearer {NEW}"))));
        assert!(!token.is_in(&sent(&format!("Digest {NEW}"))));
        assert_eq!(token.authorization(), format!("Bearer {OLD}"));
    }

    #[test]
    fn whatever_is_no_token_of_the_file_is_refused() {
        let token = Token::parse(OLD).unwrap();
        assert!(!token.is_in(&HeaderMap::new()));
        for wrong in
            ["", "Bearer ", OLD, &format!("Bearer {NEW}"), &format!("Bearer {OLD}x"), "Bearer an-old-token"]
        {
            assert!(!token.is_in(&sent(wrong)), "{wrong:?}");
        }
    }

    #[test]
    fn a_file_without_a_usable_token_is_refused_with_the_reason() {
        for (text, words) in [
            ("\n \n", "no token"),
            ("short", "less than 20 characters"),
            ("twenty characters and spaces", "characters other than"),
        ] {
            let error = Token::parse(text).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        let error = Token::open("/dev/zero").unwrap_err().to_string();
        assert!(error.contains("larger than the limit of 64 KiB"), "{error}");
    }

    #[test]
    fn a_token_does_not_get_into_logs() {
        let token = Token::parse(OLD).unwrap();
        assert!(!format!("{token:?} {:?}", token.authorization()).contains(OLD));
    }
}
