//! Asks each deposed leader for a read, which it must not serve once another node leads. The clients ask a
//! deposed leader too rarely to test this.

use std::sync::PoisonError;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::simulation::start;
use openraft_core::{Raft, ReadPolicy, ServerState};

use super::cluster::Doors;
use super::coverage::Reached;
use super::observer::Observer;
use super::subject::Subject;

/// How long a deposed leader may take to answer.
const PATIENCE: Duration = Duration::from_millis(50);

/// Whenever a new leader is elected, asks all leaders of earlier terms for a lease read. Never ends. Use this
/// only if the clocks keep the configured bound.
pub(super) async fn doubt_the_deposed<S: Subject>(doors: Doors<S>, observer: Observer) {
    loop {
        observer.next_election().await;
        let newest = observer.invariants(|invariants| invariants.newest_term());
        for (raft, _) in doors.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let (state, term) = standing::<S>(raft);
            if state == ServerState::Leader && term < newest {
                start(&observer, doubt::<S>(raft.clone(), term, newest, observer.clone()));
            }
        }
    }
}

fn standing<S: Subject>(raft: &Raft<S::Types>) -> (ServerState, u64) {
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    (metrics.state, metrics.vote.term)
}

async fn doubt<S: Subject>(raft: Raft<S::Types>, term: u64, newest: u64, observer: Observer) {
    let read = Env::tokio().timeout(PATIENCE, raft.ensure_linearizable(ReadPolicy::Lease)).await;
    observer.count(Reached::DeposedAsked);
    // The node may have been elected again meanwhile.
    if matches!(read, Ok(Ok(_))) && standing::<S>(&raft).1 == term {
        let id = raft.replica();
        observer
            .fail(format!("{id} serves a read as leader of term {term}, when term {newest} had a leader"));
    }
}
