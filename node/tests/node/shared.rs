//! What all tests of whole nodes share: an application, and the way to end its nodes.
#![cfg_attr(not(feature = "sled"), allow(dead_code, reason = "fewer tests use it"))]

use std::io::{self, Read};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_node::{App, Config, LogId, Node};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// From a snapshot with this word, the application restores its state only as long as it is not
/// [forgotten](OLD_WORD_IS_FORGOTTEN).
pub(crate) const OLD_WORD: &str = "a word of an old format";
pub(crate) static OLD_WORD_IS_FORGOTTEN: AtomicBool = AtomicBool::new(false);

/// The application cannot restore a state whose last word is this one.
pub(crate) const BAD_LAST_WORD: &str = "a word after which no snapshot succeeds";

/// A command and a query that add a permit to [`HELD`], and then block their thread until they get one of
/// [`RELEASED`].
pub(crate) const SLOW_WORD: &str = "wait";
pub(crate) const SLOW_QUERY: usize = usize::MAX - 1;
pub(crate) static HELD: Semaphore = Semaphore::const_new(0);
pub(crate) static RELEASED: Semaphore = Semaphore::const_new(0);

/// Panics on a thread of the runtime.
fn hold() {
    HELD.add_permits(1);
    tokio::runtime::Handle::current().block_on(RELEASED.acquire()).unwrap().forget();
}

/// A list of words. One command and one query make it panic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Words(pub(crate) Vec<String>);

impl App for Words {
    type Command = String;
    type Reply = usize;
    type Query = usize;
    type Answer = Option<String>;

    fn apply(&mut self, _: LogId<u64>, word: &String) -> usize {
        assert_ne!(word, "abracadabra", "a word that no state machine survives");
        if word == SLOW_WORD {
            hold();
        }
        self.0.push(word.clone());
        self.0.len()
    }

    fn query(&self, at: usize) -> Option<String> {
        assert_ne!(at, usize::MAX, "a query that no state machine answers");
        if at == SLOW_QUERY {
            hold();
        }
        self.0.get(at).cloned()
    }

    fn restore(input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        let words: Self = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        if OLD_WORD_IS_FORGOTTEN.load(Ordering::Relaxed) && words.0.iter().any(|word| word == OLD_WORD) {
            return Err(io::Error::other("an unknown format"));
        }
        if words.0.last().is_some_and(|word| word == BAD_LAST_WORD) {
            return Err(io::Error::other("a bad last word"));
        }
        Ok(words)
    }
}

/// A pause of a busy machine causes no election, and lets no call run out of time.
pub(crate) fn steady(config: &mut Config) {
    (config.election_timeout_min_ms, config.election_timeout_max_ms) = (2_000, 2_500);
    (config.write_timeout_ms, config.read_timeout_ms) = (20_000, 20_000);
}

/// Ends nodes, one after the other.
pub(crate) async fn end<A: App>(nodes: impl IntoIterator<Item = Node<A>>) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// As tokio takes them.
pub(crate) fn tokio_listener(listener: TcpListener) -> tokio::net::TcpListener {
    listener.set_nonblocking(true).unwrap();
    tokio::net::TcpListener::from_std(listener).unwrap()
}
