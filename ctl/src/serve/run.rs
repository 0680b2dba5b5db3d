//! A node's life cycle within its process: start, wait, shutdown and restart.

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use openraft_node::{Fatal, Node, Protocol, ReadyError};

use super::open_files::make_room_for_connections;
use super::signals::Stop;
use crate::exit::Failure;

/// A started node, with the program's hooks around it. [`run`] drives it.
pub struct Running<'a, A: Protocol> {
    node: Node<A>,
    until: LocalBoxFuture<'a, Result<Next, Failure>>,
    before_shutdown: LocalBoxFuture<'a, ()>,
}

/// What to do after shutting down a node that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next {
    /// [`run`] returns.
    Exit,
    /// The node starts again.
    Restart,
}

impl<'a, A: Protocol> Running<'a, A> {
    /// Runs the node until a signal arrives, or until it [stops](Node::stopped) on its own, which is a
    /// failure.
    pub fn new(node: Node<A>) -> Self {
        let watched = node.clone();
        let until = async move { Err(Failure::error(watched.stopped().await.to_string())) };
        Self { node, until: until.boxed_local(), before_shutdown: std::future::ready(()).boxed_local() }
    }

    /// Runs the node until a signal arrives or `end` completes. `end` must complete with an error if the node
    /// stops on its own, as [`failure_of`] does. After a signal, `end` is dropped.
    #[must_use]
    pub fn until(self, end: impl Future<Output = Result<Next, Failure>> + 'a) -> Self {
        Self { until: end.boxed_local(), ..self }
    }

    /// Awaits `close` before each shutdown, for example to drain the program's own server.
    #[must_use]
    pub fn before_shutdown(self, close: impl Future<Output = ()> + 'a) -> Self {
        Self { before_shutdown: close.boxed_local(), ..self }
    }
}

/// Runs the node that `start` returns until `stop` fires, and then shuts it down gracefully.
///
/// This first raises the soft limit on open files to the hard limit, because a node budgets its file
/// descriptors when it starts.
///
/// A node that has stopped for `member replace` is restarted, which moves its old files aside and rejoins the
/// cluster. A start may wait for other nodes, so a signal cancels it.
///
/// # Errors
/// Returns the error from `start` or [`Running::until`], or the reason why the node failed.
pub async fn run<'a, A: Protocol>(
    mut stop: Stop,
    mut start: impl AsyncFnMut() -> Result<Running<'a, A>, Failure>,
) -> Result<(), Failure> {
    make_room_for_connections();
    while let Some(started) = stop.unless_wanted(start()).await {
        let Running { node, until, before_shutdown } = started?;
        let ended = tokio::select! {
            biased;
            () = stop.wanted() => Ok(Next::Exit),
            ended = until => ended,
        };
        before_shutdown.await;
        if next(ended, node.shutdown().await)? == Next::Exit {
            break;
        }
    }
    Ok(())
}

fn next(ended: Result<Next, Failure>, shutdown: Result<(), Fatal>) -> Result<Next, Failure> {
    match (ended, shutdown) {
        (Err(_), Err(Fatal::Replaced)) | (Ok(Next::Restart), _) => Ok(Next::Restart),
        (Ok(Next::Exit), Ok(()) | Err(Fatal::Replaced)) => Ok(Next::Exit),
        (Ok(Next::Exit), Err(fatal)) => Err(Failure::error(fatal.to_string())),
        (Err(failure), _) => Err(failure),
    }
}

/// Completes when the node has failed, or its cluster has permanently refused it. `noun` is what the advice
/// calls it, such as "node".
///
/// A removed node keeps running, because it may be added again.
pub async fn failure_of<A: Protocol>(node: &Node<A>, noun: &str) -> Failure {
    if let Err(ReadyError::NoMember { reason }) = node.ready().await
        && !node.raft().metrics().borrow().removed
    {
        return Failure::error(reason);
    }
    let fatal = node.stopped().await;
    Failure::error(format!("{fatal}; fix the cause, then start the {noun} again on the same directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_node_starts_again_unless_it_was_told_to_stop_and_the_first_failure_counts() {
        let own = || Err(Failure::error("the program's"));
        for (ended, shutdown, expected) in [
            (Ok(Next::Exit), Ok(()), Ok(Next::Exit)),
            (Ok(Next::Exit), Err(Fatal::Replaced), Ok(Next::Exit)),
            (Ok(Next::Exit), Err(Fatal::NoToken), Err(Failure::error(Fatal::NoToken.to_string()))),
            (Ok(Next::Restart), Err(Fatal::NoToken), Ok(Next::Restart)),
            (own(), Err(Fatal::Replaced), Ok(Next::Restart)),
            (own(), Err(Fatal::NoToken), own()),
            (own(), Ok(()), own()),
        ] {
            assert_eq!(next(ended, shutdown), expected);
        }
    }
}
