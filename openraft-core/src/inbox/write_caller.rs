//! `WriteCaller`: the channel to the caller of a write. Several writes may have one caller, who gets one
//! answer for all.

use std::sync::Arc;

use openraft_adapters::{LogIdOf, RaftTypeConfig};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{ForwardToLeader, WriteError};

/// The reply to a write that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteReply<C: RaftTypeConfig> {
    /// The write's position in the log.
    pub log_id: LogIdOf<C>,
    /// What the state machine answered.
    pub reply: C::R,
}

pub(crate) type WriteResult<C> = Result<WriteReply<C>, WriteError<C>>;

/// The answer to a write, as it is sent to the caller. An error is boxed, because it is large and rare, and
/// each write allocates space for its answer.
pub(crate) type WriteAnswer<C, T> = Result<T, Box<WriteError<C>>>;

/// The channel to the caller of a write. If it is dropped without an answer, the caller learns that the core
/// has ended.
pub(crate) enum WriteCaller<C: RaftTypeConfig> {
    One(oneshot::Sender<WriteAnswer<C, WriteReply<C>>>),
    /// The caller of several writes. Each write has a clone.
    Many(Arc<ManyReplies<C>>),
    /// The caller opens a client session or changes the plan, and needs no reply of the state machine.
    Opens(oneshot::Sender<WriteAnswer<C, LogIdOf<C>>>),
}

/// Collects the replies for the caller of several writes. It answers when all replies are there, or at the
/// first error.
pub(crate) struct ManyReplies<C: RaftTypeConfig>(Mutex<Option<Collected<C>>>);

struct Collected<C: RaftTypeConfig> {
    replies: Vec<WriteReply<C>>,
    expected: usize,
    tx: oneshot::Sender<WriteAnswer<C, Vec<WriteReply<C>>>>,
}

impl<C: RaftTypeConfig> WriteCaller<C> {
    /// The channel to the caller of `expected` writes.
    pub(crate) fn of_many(expected: usize, tx: oneshot::Sender<WriteAnswer<C, Vec<WriteReply<C>>>>) -> Self {
        let collected = Collected { replies: Vec::with_capacity(expected), expected, tx };
        Self::Many(Arc::new(ManyReplies(Mutex::new(Some(collected)))))
    }

    /// Sends the answer. Does nothing if the caller no longer waits.
    pub(crate) fn answer(self, result: WriteResult<C>) {
        match self {
            Self::One(tx) => drop(tx.send(result.map_err(Box::new))),
            Self::Many(many) => many.add(result),
            Self::Opens(tx) => drop(tx.send(result.map(|written| written.log_id).map_err(Box::new))),
        }
    }

    /// Another entry was committed in place of the write's: the write never takes effect, and may be sent to
    /// the leader.
    pub(crate) fn replaced(self, by: ForwardToLeader<C>) {
        if let Self::Many(many) = &self
            && many.has_replies()
        {
            let reason =
                "leadership was lost partway through: some of the writes took effect, and the others did not";
            return self.answer(Err(WriteError::OutcomeUnknown { reason }));
        }
        self.answer(Err(WriteError::NotLeader(by)));
    }

    /// The entry at `log_id` has opened the session.
    pub(crate) fn opened(self, log_id: LogIdOf<C>) {
        if let Self::Opens(tx) = self {
            let _ = tx.send(Ok(log_id));
        }
    }
}

impl<C: RaftTypeConfig> ManyReplies<C> {
    fn has_replies(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|collected| !collected.replies.is_empty())
    }

    fn add(&self, result: WriteResult<C>) {
        let mut held = self.0.lock();
        // The caller has already got an earlier error as the answer.
        let Some(collected) = held.as_mut() else { return };
        let answer = match result {
            Ok(reply) => {
                collected.replies.push(reply);
                if collected.replies.len() < collected.expected {
                    return;
                }
                Ok(std::mem::take(&mut collected.replies))
            }
            Err(error) => Err(Box::new(error)),
        };
        if let Some(collected) = held.take() {
            let _ = collected.tx.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::LogId;

    use super::*;

    openraft_adapters::declare_raft_types!(T: D = String, R = u8);

    type Replies = oneshot::Receiver<WriteAnswer<T, Vec<WriteReply<T>>>>;

    fn many(parts: usize) -> (Vec<WriteCaller<T>>, Replies) {
        let (tx, rx) = oneshot::channel();
        let WriteCaller::Many(many) = WriteCaller::of_many(parts, tx) else { unreachable!("just made") };
        ((0..parts).map(|_| WriteCaller::Many(many.clone())).collect(), rx)
    }

    fn reply(number: u8) -> WriteReply<T> {
        WriteReply { log_id: LogId::new(1, 1, number.into()), reply: number }
    }

    #[tokio::test]
    async fn who_wrote_many_is_answered_once_with_all_replies_in_order() {
        let (parts, rx) = many(3);
        for (part, number) in parts.into_iter().zip(1..) {
            part.answer(Ok(reply(number)));
        }
        assert_eq!(rx.await.unwrap().unwrap(), [reply(1), reply(2), reply(3)]);
    }

    #[tokio::test]
    async fn of_many_writes_that_were_replaced_none_or_some_took_effect() {
        let by = ForwardToLeader { leader: None };
        let (mut parts, rx) = many(2);
        parts.remove(0).replaced(by.clone());
        assert_eq!(rx.await.unwrap(), Err(WriteError::NotLeader(by.clone()).into()));
        let (mut parts, rx) = many(2);
        parts.remove(0).answer(Ok(reply(1)));
        parts.remove(0).replaced(by);
        assert!(matches!(*rx.await.unwrap().unwrap_err(), WriteError::OutcomeUnknown { .. }));
    }

    #[tokio::test]
    async fn the_first_failure_of_many_is_the_answer_and_so_is_the_cores_end() {
        let (mut parts, rx) = many(3);
        parts.remove(0).answer(Ok(reply(1)));
        parts.remove(0).answer(Err(WriteError::NotProposedInTime));
        parts.remove(0).answer(Ok(reply(3)));
        assert_eq!(rx.await.unwrap(), Err(WriteError::NotProposedInTime.into()));
        let (parts, rx) = many(2);
        drop(parts);
        assert!(rx.await.is_err());
    }
}
