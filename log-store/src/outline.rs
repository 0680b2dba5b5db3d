//! Outlines: the last record of each round duplicates everything that recovery needs from the others.
//!
//! So if a record in the newest segment is corrupt, recovery still knows every vote, every truncation, and the
//! log ids and memberships of all entries. Only the proposals in the corrupt record are lost, and other nodes
//! have them.

use openraft_adapters::codec::decode_value;
use openraft_adapters::engine::RaftEntry;
use openraft_adapters::{LogIdOf, MembershipOf, RaftTypeConfig};
use serde::{Deserialize, Serialize};

use crate::draft::{Draft, SmallBytes, encode_to};
use crate::record::{HEAD, Head, Kind};

/// The summary of one record of the round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item<B = Vec<u8>> {
    kind: u32,
    len: u32,
    count: u32,
    first: u64,
    group: u64,
    /// The runs of its entries ([`Run`]), or its whole body if it has none.
    pub(crate) body: B,
}

/// Consecutive entries of one leader, or a single membership entry.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Run<C: RaftTypeConfig> {
    pub(crate) log_id: LogIdOf<C>,
    pub(crate) count: u64,
    pub(crate) size: u64,
    pub(crate) membership: Option<MembershipOf<C>>,
}

impl<C: RaftTypeConfig> RaftEntry<C::NodeId, C::Node> for Run<C> {
    fn log_id(&self) -> LogIdOf<C> {
        self.log_id
    }

    fn count(&self) -> u64 {
        self.count
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn membership(&self) -> Option<&MembershipOf<C>> {
        self.membership.as_ref()
    }
}

/// The maximum size of an item without its body.
pub(crate) const ITEM: usize = 40;

/// The outline of the round that is being assembled.
#[derive(Default)]
pub(crate) struct Outline {
    count: u32,
    /// The items, encoded.
    items: Vec<u8>,
}

impl Outline {
    pub(crate) fn push(&mut self, head: &Head, body: &[u8]) {
        let Head { len, kind, count, first, group } = *head;
        // Enough for most rounds, so that the buffer seldom grows.
        self.items.reserve(512);
        let item = Item { kind: kind as u32, len, count, first, group, body };
        self.items = encode_to(std::mem::take(&mut self.items), &item);
        self.count += 1;
    }

    /// The bytes of all items so far.
    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// The last record of the round `ordinal`, unless the round is empty. Its body is a list of [`Item`].
    pub(crate) fn finish(&mut self, ordinal: u32) -> Option<Draft<Vec<u8>>> {
        let Self { count, mut items } = std::mem::take(self);
        (count > 0).then(|| {
            items.splice(..0, encode_to(SmallBytes::new(), &count));
            Draft::plain(Kind::Outline, 0, ordinal.into(), count, items)
        })
    }
}

impl Item {
    /// The head of the record; `None` if this version does not know its kind.
    pub(crate) fn head(&self) -> Option<Head> {
        let kind = Kind::from_number(self.kind)?;
        Some(Head { len: self.len, kind, count: self.count, first: self.first, group: self.group })
    }

    /// How many bytes the record takes.
    pub(crate) fn record_len(&self) -> u64 {
        HEAD as u64 + u64::from(self.len)
    }

    pub(crate) fn runs<C: RaftTypeConfig>(&self) -> Result<Vec<Run<C>>, String> {
        decode_value(&self.body)
    }
}
