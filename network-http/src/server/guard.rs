//! The token between nodes: which requests need it, and the errors for those that lack it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{FutureExt, future};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use openraft_engine::ClusterVersion;
use tokio::sync::Notify;

use crate::role::Role;
use crate::tokens::TokenSet;
use crate::wire::{self, FORM_PATH, GROUP_PATH, REPAIR_PATH, StreamKind};

const HAS_NONE: &str = "it has no token: start it with the token of the cluster (--token-file)";
const SENDS_NONE: &str = "it uses a custom transport, which does not send the token";

/// A node's tokens, and whether it requires one from its peers.
#[derive(Default)]
pub(super) struct Guard {
    pub(super) tokens: OnceLock<TokenSet>,
    /// Whether this node's own requests to its peers lack the token.
    pub(super) sends_none: AtomicBool,
    /// Returns whether the paths that serve data need the token, even if it is not `demanded`.
    pub(super) guards_data: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    demanded: AtomicBool,
    now_demanded: Notify,
}

impl Guard {
    pub(super) fn demand(&self, demanded: bool) {
        self.demanded.store(demanded, Ordering::SeqCst);
        if demanded {
            self.now_demanded.notify_waiters();
        }
    }

    fn sends_token(&self) -> bool {
        self.tokens.get().is_some() && !self.sends_none.load(Ordering::SeqCst)
    }

    /// Decides whether a request to `path` is served.
    ///
    /// # Errors
    /// The reason to send to the caller, if it is refused.
    pub(super) fn check(&self, path: &str, headers: &HeaderMap) -> Result<(), String> {
        let known = wire::known_version(headers);
        // A new cluster requires the token from the start, unless one of its nodes runs an earlier release.
        let bootstraps_with_token = path == FORM_PATH && self.sends_token() && known >= ClusterVersion::TOKEN;
        let wants_guarded_data = [REPAIR_PATH, GROUP_PATH].contains(&path)
            && self.guards_data.get().is_some_and(|guards| guards());
        if !bootstraps_with_token && !wants_guarded_data && !self.demanded.load(Ordering::SeqCst) {
            return Ok(());
        }
        let tokens = self.tokens.get().ok_or(HAS_NONE)?;
        match tokens.holder(headers).map(|holder| holder.role()) {
            Some(Role::Node) => Ok(()),
            Some(role) => Err(format!("your token has the role {role} there, but nodes need the role node")),
            None if headers.contains_key(AUTHORIZATION) => {
                Err("it does not accept your token: give all nodes the same token".to_owned())
            }
            None if known < ClusterVersion::TOKEN => {
                Err(wire::outdated("your", known, ClusterVersion::TOKEN))
            }
            None => {
                Err("it requires a token, and you have none: start with the cluster's token (--token-file)"
                    .to_owned())
            }
        }
    }

    /// Whether these headers have the token of a node, or this node has no tokens.
    pub(super) fn is_of_a_node(&self, headers: &HeaderMap) -> bool {
        self.tokens
            .get()
            .is_none_or(|tokens| tokens.holder(headers).is_some_and(|holder| holder.role() == Role::Node))
    }

    /// Decides whether this node sends the token that these headers have.
    ///
    /// # Errors
    /// The reason to send to the caller, if it does not.
    pub(super) fn compare(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        match self.tokens.get() {
            None => Err(HAS_NONE),
            Some(_) if !self.sends_token() => Err(SENDS_NONE),
            Some(tokens) if !tokens.matches_own_token(headers) => Err(
                "it sends a different token: the first line of the token file must be the same on all nodes",
            ),
            Some(_) => Ok(()),
        }
    }

    /// Waits until a stream that was opened with these headers would be refused, and returns the reason.
    pub(super) async fn until_refused(&self, kind: StreamKind, headers: &HeaderMap) -> String {
        loop {
            // Both are taken before the check, so that no change is missed.
            let demanded = self.now_demanded.notified();
            let changed = match self.tokens.get() {
                Some(tokens) => tokens.changed().left_future(),
                None => future::pending().right_future(),
            };
            if let Err(reason) = self.check(kind.path(), headers) {
                return reason;
            }
            tokio::select! {
                biased;
                () = demanded => {}
                () = changed => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{JOIN_PATH, KNOWN_VERSION_HEADER};

    const NODE: &str = "the-token-of-all-the-nodes";
    const OPERATOR: &str = "the-token-of-an-operator";

    fn guard(file: &std::path::Path) -> Guard {
        std::fs::write(file, format!("{NODE}\n{OPERATOR} operator")).unwrap();
        Guard { tokens: TokenSet::open(file).unwrap().into(), ..Guard::default() }
    }

    fn headers(known: ClusterVersion, token: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(KNOWN_VERSION_HEADER, known.0.into());
        headers.extend(token.map(|token| (AUTHORIZATION, format!("Bearer {token}").parse().unwrap())));
        headers
    }

    #[test]
    fn only_the_token_of_a_node_passes_where_one_is_demanded_or_a_cluster_forms() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let guard = guard(file.path());
        let (old, new) = (ClusterVersion::SESSIONS, ClusterVersion::TOKEN);
        for (demanded, path, known, token, words) in [
            (false, GROUP_PATH, new, None, None),
            (false, JOIN_PATH, new, Some("a-token-of-another-cluster"), None),
            (false, FORM_PATH, old, None, None),
            (false, FORM_PATH, new, None, Some("you have none")),
            (true, GROUP_PATH, new, Some(NODE), None),
            (true, GROUP_PATH, new, None, Some("you have none")),
            (true, FORM_PATH, old, None, Some("run the newer release")),
            (true, GROUP_PATH, new, Some(OPERATOR), Some("the role operator")),
            (true, GROUP_PATH, new, Some("a-token-of-another-cluster"), Some("does not accept your token")),
        ] {
            guard.demand(demanded);
            match (guard.check(path, &headers(known, token)), words) {
                (Ok(()), None) => {}
                (Err(reason), Some(words)) if reason.contains(words) => {}
                (checked, _) => panic!("{demanded} {path} {known} {token:?} gives {checked:?}"),
            }
        }
    }

    #[test]
    fn an_open_stream_ends_when_a_token_is_demanded_that_it_lacks_or_when_its_own_is_dropped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let guard = guard(file.path());
        let [without, with] = [None, Some(NODE)].map(|token| headers(ClusterVersion::TOKEN, token));
        let [mut without, mut with] =
            [&without, &with].map(|headers| guard.until_refused(StreamKind::Append, headers).boxed());
        let mut ended = || [&mut without, &mut with].map(|stream| stream.now_or_never().is_some());
        assert_eq!(ended(), [false, false]);
        guard.demand(true);
        assert_eq!(ended(), [true, false]);

        std::fs::write(&file, "the-next-token-of-the-nodes").unwrap();
        guard.tokens.get().unwrap().reload();
        assert!(with.now_or_never().is_some());
    }
}
