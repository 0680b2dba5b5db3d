//! `FairQueue`: the send queue of one connection. Its streams are served round-robin, so that a busy stream
//! does not hold up the others.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Above this many queued bytes, messages are rejected if other streams also have messages queued.
const FULL_BYTES: usize = 64 << 20;

/// The pieces of one message, which are sent one after another.
pub(crate) type Message = Vec<Bytes>;

/// The queue is too full for the message. No part of it is sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// A queue for each stream of a connection, served round-robin.
#[derive(Debug, Default)]
pub(crate) struct FairQueue(Mutex<QueueState>);

#[derive(Debug, Default)]
struct QueueState {
    /// Each stream's messages, oldest first, with the time they were queued. A stream stays until it is
    /// forgotten.
    streams: BTreeMap<u64, VecDeque<(Instant, Message)>>,
    /// The streams that have messages; the first one is next.
    order: VecDeque<u64>,
    bytes: usize,
    /// Wakes the connection if it is waiting for a message.
    connection: Option<Waker>,
}

fn size(message: &Message) -> usize {
    message.iter().map(Bytes::len).sum()
}

impl FairQueue {
    /// Adds a message of `stream`. The connection is woken only if it has sent all earlier messages, so it
    /// then takes everything that has gathered.
    ///
    /// # Errors
    /// If the queue is full. A stream that has the queue to itself is never rejected: its own window limits
    /// it.
    pub(crate) fn push(&self, stream: u64, message: Message) -> Result<(), Full> {
        let mut waiting = self.0.lock();
        let bytes = size(&message);
        if waiting.bytes + bytes > FULL_BYTES && waiting.order.iter().any(|other| *other != stream) {
            return Err(Full);
        }
        waiting.bytes += bytes;
        let messages = waiting.streams.entry(stream).or_default();
        messages.push_back((Instant::now(), message));
        if messages.len() == 1 {
            waiting.order.push_back(stream);
        }
        let connection = waiting.connection.take();
        drop(waiting);
        if let Some(connection) = connection {
            connection.wake();
        }
        Ok(())
    }

    /// Drops the messages of `stream` that are not sent yet.
    pub(crate) fn forget(&self, stream: u64) {
        let mut waiting = self.0.lock();
        if let Some(messages) = waiting.streams.remove(&stream) {
            waiting.bytes -= messages.iter().map(|(_, message)| size(message)).sum::<usize>();
            waiting.order.retain(|other| *other != stream);
        }
    }

    /// Takes the next stream's oldest message, with the time it was queued.
    pub(crate) fn pop(&self) -> Option<(Instant, Message)> {
        self.0.lock().pop()
    }

    /// Waits for the next message. Only one task may wait.
    pub(crate) fn poll_pop(&self, context: &Context<'_>) -> Poll<(Instant, Message)> {
        let mut waiting = self.0.lock();
        match waiting.pop() {
            Some(message) => Poll::Ready(message),
            None => {
                waiting.connection = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl QueueState {
    fn pop(&mut self) -> Option<(Instant, Message)> {
        let stream = self.order.pop_front()?;
        let messages = self.streams.get_mut(&stream).expect("a stream without messages is not in the order");
        let (since, message) = messages.pop_front().expect("a stream without messages is not in the order");
        if !messages.is_empty() {
            self.order.push_back(stream);
        }
        self.bytes -= size(&message);
        Some((since, message))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    fn message(first: u8, bytes: usize) -> Message {
        let mut content = vec![0; bytes.max(1)];
        content[0] = first;
        vec![Bytes::from(content)]
    }

    fn names(queue: &FairQueue) -> Vec<u8> {
        std::iter::from_fn(|| queue.pop()).map(|(_, message)| message[0][0]).collect()
    }

    #[test]
    fn streams_are_served_round_robin_and_each_keeps_its_order() {
        let queue = FairQueue::default();
        for name in [11, 12, 13, 14] {
            queue.push(1, message(name, 1)).unwrap();
        }
        queue.push(2, message(21, 1)).unwrap();
        queue.push(3, message(31, 1)).unwrap();
        queue.push(3, message(32, 1)).unwrap();
        assert_eq!(names(&queue), [11, 21, 31, 12, 32, 13, 14]);
    }

    #[test]
    fn a_stream_that_is_forgotten_takes_its_messages_along() {
        let queue = FairQueue::default();
        queue.push(1, message(11, 1)).unwrap();
        queue.push(2, message(21, 1)).unwrap();
        queue.push(1, message(12, 1)).unwrap();
        queue.forget(1);
        queue.push(1, message(13, 1)).unwrap();
        assert_eq!(names(&queue), [21, 13]);
        assert_eq!(queue.0.lock().bytes, 0);
    }

    #[test]
    fn a_full_queue_refuses_whole_messages_but_none_of_a_stream_that_is_alone() {
        let queue = FairQueue::default();
        queue.push(1, message(11, FULL_BYTES)).unwrap();
        queue.push(1, message(12, FULL_BYTES)).unwrap();
        assert_eq!(queue.push(2, message(21, 1)), Err(Full));
        assert_eq!(names(&queue), [11, 12]);
        queue.push(2, message(22, FULL_BYTES - 1)).unwrap();
        queue.push(1, message(13, 1)).unwrap();
        assert_eq!(queue.push(1, message(14, 1)), Err(Full));
        assert_eq!(names(&queue), [22, 13]);
    }

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn messages_that_gather_wake_the_connection_once() {
        let (queue, count) = (FairQueue::default(), Arc::new(Count::default()));
        let waker = count.clone().into();
        let context = Context::from_waker(&waker);
        assert!(queue.poll_pop(&context).is_pending());
        for name in 0..9 {
            queue.push(name, message(name as u8, 1)).unwrap();
        }
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert_eq!(names(&queue).len(), 9);
    }
}
