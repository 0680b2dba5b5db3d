//! Waits for the answers of several groups concurrently. Each group's answers are returned in the order of its
//! messages, and groups do not wait for each other.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};

/// The pending answers of all groups on one stream.
pub(super) struct InOrder<F, T> {
    under_way: FuturesUnordered<Numbered<F>>,
    /// The groups with messages that are not answered.
    groups: BTreeMap<u64, Group<T>>,
    /// Answers that can be returned.
    ready: VecDeque<(u64, T)>,
}

/// A pending answer. It completes with its group and its number too.
struct Numbered<F> {
    group: u64,
    /// The number of the message within its group.
    number: u64,
    answer: F,
}

impl<F: Future + Unpin> Future for Numbered<F> {
    type Output = (u64, u64, F::Output);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.answer.poll_unpin(context).map(|answer| (self.group, self.number, answer))
    }
}

struct Group<T> {
    /// The number for the next message.
    next: u64,
    /// The number of the oldest message without an answer.
    oldest: u64,
    /// Answers that came before those of earlier messages.
    early: BTreeMap<u64, T>,
}

impl<F: Future<Output = T> + Unpin, T> InOrder<F, T> {
    pub(super) fn new() -> Self {
        Self { under_way: FuturesUnordered::new(), groups: BTreeMap::new(), ready: VecDeque::new() }
    }

    /// Adds the answer to the next message of `group`. Returns how many messages of this group are not
    /// answered.
    pub(super) fn push(&mut self, group: u64, answer: F) -> usize {
        let entry = self.groups.entry(group).or_insert(Group { next: 0, oldest: 0, early: BTreeMap::new() });
        let number = entry.next;
        entry.next += 1;
        let unanswered = entry.next - entry.oldest;
        self.under_way.push(Numbered { group, number, answer });
        unanswered as usize
    }

    /// How many messages of `group` are not answered.
    pub(super) fn unanswered(&self, group: u64) -> usize {
        self.groups.get(&group).map_or(0, |group| (group.next - group.oldest) as usize)
    }

    /// Returns the next answer and its group, or `None` if nothing is pending. This is cancel safe.
    pub(super) async fn next(&mut self) -> Option<(u64, T)> {
        loop {
            if let Some(ready) = self.ready.pop_front() {
                return Some(ready);
            }
            let (group_id, number, answer) = self.under_way.next().await?;
            let group =
                self.groups.get_mut(&group_id).expect("a group stays until all its answers have come");
            if number != group.oldest {
                group.early.insert(number, answer);
                continue;
            }
            group.oldest += 1;
            self.ready.push_back((group_id, answer));
            while let Some(answer) = group.early.remove(&group.oldest) {
                group.oldest += 1;
                self.ready.push_back((group_id, answer));
            }
            if group.oldest == group.next {
                self.groups.remove(&group_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;
    use futures::future::BoxFuture;

    use super::*;

    /// Pushes a message, whose answer is what is sent to the channel.
    fn push(answers: &mut InOrder<BoxFuture<'static, u32>, u32>, group: u64) -> oneshot::Sender<u32> {
        let (sender, receiver) = oneshot::channel();
        answers.push(group, receiver.map(Result::unwrap).boxed());
        sender
    }

    fn ready(answers: &mut InOrder<BoxFuture<'static, u32>, u32>) -> Vec<(u64, u32)> {
        std::iter::from_fn(|| answers.next().now_or_never().flatten()).collect()
    }

    #[test]
    fn a_group_keeps_its_order_and_waits_for_no_other() {
        let mut answers = InOrder::new();
        let one = [(); 3].map(|()| push(&mut answers, 1));
        let two = [(); 2].map(|()| push(&mut answers, 2));
        let [first, second, third] = one;
        third.send(13).unwrap();
        second.send(12).unwrap();
        assert_eq!(ready(&mut answers), []);
        let [other, last] = two;
        other.send(21).unwrap();
        assert_eq!(ready(&mut answers), [(2, 21)]);
        assert_eq!((answers.unanswered(1), answers.unanswered(2)), (3, 1));
        first.send(11).unwrap();
        assert_eq!(ready(&mut answers), [(1, 11), (1, 12), (1, 13)]);
        last.send(22).unwrap();
        assert_eq!(ready(&mut answers), [(2, 22)]);
        assert!(answers.groups.is_empty());
        assert_eq!(answers.next().now_or_never(), Some(None));
    }
}
