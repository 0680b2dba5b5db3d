//! The token file. Errors never quote its content, because any word of it may be a secret.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use http::HeaderValue;

use crate::role::Role;
use crate::small_file::read_small_file;

/// What comes before the token in the header. Its case does not matter (RFC 9110, 11.1).
pub(super) const SCHEME: &str = "Bearer ";
/// A shorter token could be guessed.
const MIN_CHARACTERS: usize = 20;
/// The limit for the file.
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// The holder of a request's token. Its `Display` output identifies the token in logs without revealing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenHolder {
    pub(super) role: Role,
    name: Option<Arc<str>>,
    /// The number of its line in the file, from 1.
    line: usize,
}

impl TokenHolder {
    /// The role that the file gives to the token; [`Role::Node`] if it gives none.
    pub fn role(&self) -> Role {
        self.role
    }
}

impl fmt::Display for TokenHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "the token of {name}"),
            None => write!(f, "the token on line {}", self.line),
        }
    }
}

/// One token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// The header that sends it. It is marked as sensitive, so `Debug` hides it.
    pub(super) authorization: HeaderValue,
    pub(super) holder: TokenHolder,
}

impl Line {
    pub(super) fn secret(&self) -> &[u8] {
        &self.authorization.as_bytes()[SCHEME.len()..]
    }
}

/// The tokens in `file`, at least one.
pub(super) fn read(file: &Path) -> Result<Vec<Line>, String> {
    let bytes = read_small_file(file, MAX_FILE_BYTES)?;
    parse(&String::from_utf8_lossy(&bytes)).map_err(|reason| format!("{} {reason}", file.display()))
}

pub(super) fn parse(text: &str) -> Result<Vec<Line>, String> {
    let mut lines: Vec<Line> = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        let mut words = text.split_whitespace();
        let Some(token) = words.next() else { continue };
        let authorization = header(token)?;
        let role = words.next().map_or(Some(Role::Node), Role::named).ok_or_else(|| {
            let roles = Role::ALL.map(Role::name).join(", ");
            format!("has an unknown role after the token on line {line}: the roles are {roles}")
        })?;
        let name = words.next().map(Arc::from);
        if words.next().is_some() {
            return Err(format!("has more than a token, a role and a name on line {line}"));
        }
        if lines.iter().any(|other| other.authorization == authorization && other.holder.role != role) {
            return Err(format!(
                "gives a second role to the token on line {line}: each role needs its own token"
            ));
        }
        lines.push(Line { authorization, holder: TokenHolder { role, name, line } });
    }
    if lines.is_empty() {
        return Err("contains no token: add a long random one".to_owned());
    }
    Ok(lines)
}

fn header(token: &str) -> Result<HeaderValue, String> {
    if token.len() < MIN_CHARACTERS {
        return Err(format!(
            "contains a token shorter than {MIN_CHARACTERS} characters: it could be guessed"
        ));
    }
    if !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte)) {
        return Err("contains a token with characters other than letters, digits and -._~+/=".to_owned());
    }
    let mut value = HeaderValue::from_str(&format!("{SCHEME}{token}")).map_err(|error| error.to_string())?;
    value.set_sensitive(true);
    Ok(value)
}
