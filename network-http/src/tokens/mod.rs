//! `TokenSet`: the secrets that a process accepts, and the one that it sends. `file` has the format of their
//! file.

mod file;
#[cfg(test)]
mod tests;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use subtle::ConstantTimeEq;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::role::Role;
pub use file::TokenHolder;
use file::{Line, SCHEME};

/// How often a server checks whether the file has changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The secrets that a node shares with its peers, clients and operators. A request has one in the header
/// `Authorization: Bearer TOKEN`. Clones share them.
///
/// Without TLS it is sent in plain text: whoever can read the network can read the token.
#[derive(Clone)]
pub struct TokenSet(Arc<SharedTokens>);

// A panic cannot leave what is behind a lock half changed.
impl UnwindSafe for TokenSet {}
impl RefUnwindSafe for TokenSet {}

struct SharedTokens {
    file: PathBuf,
    /// There is at least one. The first is sent.
    lines: RwLock<Vec<Line>>,
    /// Why the file was last rejected, so that this is logged only once. The lock is held during a reload, so
    /// that older file contents cannot replace newer ones.
    refused: Mutex<Option<String>>,
    changed: Notify,
}

impl TokenSet {
    /// Reads a file with a token in each line. The first is sent, and all are accepted. A line is `TOKEN`,
    /// `TOKEN ROLE` or `TOKEN ROLE NAME`: see [`Role`]. A token without a role has every right. The name is
    /// for the log.
    ///
    /// # Errors
    /// If the file cannot be read, is larger than 64 KiB or has no token; if a token is shorter than 20
    /// characters or has other characters than letters, digits and `-._~+/=`; if a role is unknown, or a
    /// token has two. The text says which file, and why.
    pub fn open(file: &Path) -> io::Result<Self> {
        let file = file.to_owned();
        let lines = RwLock::new(file::read(&file).map_err(io::Error::other)?);
        Ok(Self(Arc::new(SharedTokens { file, lines, refused: Mutex::default(), changed: Notify::new() })))
    }

    /// The value of the header `Authorization` that sends the first token.
    pub fn authorization(&self) -> HeaderValue {
        self.lines()[0].authorization.clone()
    }

    /// The role of the token that is sent.
    pub fn own_role(&self) -> Role {
        self.lines()[0].holder.role
    }

    /// Returns the holder of the token in these headers, or `None` if they have no valid token. The comparison
    /// takes the same time however much of a wrong token matches.
    pub fn holder(&self, headers: &HeaderMap) -> Option<TokenHolder> {
        let given = secret_in(headers)?;
        self.lines().iter().find(|line| line.secret().ct_eq(given).into()).map(|line| line.holder.clone())
    }

    /// Whether a request with these headers has the token that is sent.
    pub(crate) fn matches_own_token(&self, headers: &HeaderMap) -> bool {
        secret_in(headers).is_some_and(|given| self.lines()[0].secret().ct_eq(given).into())
    }

    /// Reloads the file and logs the outcome. If it cannot be used, the current tokens stay. A running server
    /// does this every ten seconds.
    pub fn reload(&self) {
        let SharedTokens { file, lines, refused, changed } = &*self.0;
        let mut refused = refused.lock();
        // A pipe is empty by now, or waits for a writer that never comes.
        if file.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            return;
        }
        match file::read(file).and_then(|new| self.check_successor(new)) {
            Ok(new) => {
                *refused = None;
                if *self.lines() != new {
                    let accepted = new.len();
                    *lines.write() = new;
                    changed.notify_waiters();
                    tracing::info!(accepted, "the changed tokens are in use");
                }
            }
            Err(error) if refused.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!(error, "the changed tokens cannot be used; keeping the old ones");
                *refused = Some(error);
            }
        }
    }

    /// A node that began to send a token of another role would be refused by its peers.
    fn check_successor(&self, new: Vec<Line>) -> Result<Vec<Line>, String> {
        match new[0].holder.role {
            role if role != Role::Node && self.own_role() == Role::Node => Err(format!(
                "the first token in {} is the one that this node sends, but it now has the role {role}",
                self.0.file.display()
            )),
            _ => Ok(new),
        }
    }

    /// Completes at the first change after this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    /// Reads the file regularly. Never completes.
    pub(crate) async fn keep_loaded(self) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let token = self.clone();
            // This can fail while the runtime shuts down.
            let _ = openraft_adapters::system::thread::spawn_blocking(move || token.reload()).await;
        }
    }

    fn lines(&self) -> RwLockReadGuard<'_, Vec<Line>> {
        self.0.lines.read()
    }
}

/// Extracts the bearer token from a request's headers.
fn secret_in(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, secret) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(SCHEME.len())?;
    scheme.eq_ignore_ascii_case(SCHEME.as_bytes()).then_some(secret)
}

impl fmt::Debug for TokenSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSet(..)")
    }
}
