//! `Faults`: lets a test drop and delay messages.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageKind {
    /// A vote request.
    Vote,
    /// A heartbeat.
    Heartbeat,
    /// The leader tells a node to campaign immediately.
    TimeoutNow,
    /// A follower asks for the read index, or a node asks another one about a group.
    ReadIndex,
    /// An append.
    Append,
    /// The beginning, a chunk or the end of a snapshot.
    Snapshot,
}

/// A message from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Transit<NID> {
    /// The sender.
    pub from: NID,
    /// The receiver.
    pub to: NID,
    /// The kind of the message. An answer has the kind of its request.
    pub kind: MessageKind,
    /// Whether it is an answer.
    pub reply: bool,
}

/// What happens to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It arrives immediately.
    Deliver,
    /// It arrives after this time, on the sender's clock. On a stream, it does not overtake the messages
    /// before it.
    Delay(Duration),
    /// It is lost, and so are all later messages on the same stream. The sender only notices when it times out.
    Drop,
}

/// Decides what happens to each message, unless the connection is cut. It is called in the order of sending,
/// while the router is locked, so it must not call the router. Closures implement it.
pub trait Faults<NID>: Send + 'static {
    /// Returns what happens to this message.
    fn fate(&mut self, message: &Transit<NID>) -> Fate;
}

impl<NID, F: FnMut(&Transit<NID>) -> Fate + Send + 'static> Faults<NID> for F {
    fn fate(&mut self, message: &Transit<NID>) -> Fate {
        self(message)
    }
}

/// Drops and delays messages at random. The same seed and the same order of messages give the same result.
#[derive(Debug)]
pub struct RandomFaults {
    rng: SmallRng,
    loss: f64,
    delay: Range<Duration>,
}

impl RandomFaults {
    /// Drops the fraction `loss` of the messages (0 to 1), and delays the others by a random time in `delay`. If
    /// `delay` is empty, they are not delayed.
    ///
    /// # Panics
    /// If `loss` is not between 0 and 1.
    pub fn new(seed: u64, loss: f64, delay: Range<Duration>) -> Self {
        assert!((0.0..=1.0).contains(&loss), "a share is between 0 and 1, not {loss}");
        Self { rng: SmallRng::seed_from_u64(seed), loss, delay }
    }
}

impl<NID> Faults<NID> for RandomFaults {
    fn fate(&mut self, _message: &Transit<NID>) -> Fate {
        if self.rng.random_bool(self.loss) {
            Fate::Drop
        } else if self.delay.is_empty() {
            Fate::Deliver
        } else {
            Fate::Delay(self.rng.random_range(self.delay.clone()))
        }
    }
}
