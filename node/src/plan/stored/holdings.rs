//! `Holdings`: the row in which a group keeps its slots. Stored data has these forms: a change needs a new version of the cluster.

use bytes::Bytes;
use openraft_adapters::{HistoryCut, PlanKey, PlanTable, SessionError, codec};
use openraft_client::{Key, Protocol, SlotSet};
use serde::{Deserialize, Serialize};

use super::copying::{CopyStep, Staged};
use super::losses::{Gap, Losses};

/// A row in the table of a planned group itself. The entry that first writes it switches the check of keys on.
pub(crate) const HOLDINGS: PlanKey = (5, 0);

/// Why a replica without tables stops, where it could come to differ from the others.
pub(crate) const NEEDS_TABLES: &str =
    "this group stores its rows by slot, so the application must be a TableApp";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holdings {
    /// The plan's epoch when this was last written.
    pub(crate) epoch: u64,
    /// The [last cut](last_cut) that this was reconciled with. After a later one, the group serves no slot.
    pub(crate) cut: u64,
    pub(crate) served: SlotSet,
    pub(crate) transit: Transit,
    pub(crate) clock: Clock,
    /// It is about to be removed, and takes no command at all.
    pub(crate) is_closed: bool,
    /// A command may use only the rows of its key. Only tables can tell, so a group that has begun without them does not
    /// demand this before its first move: its replicas may migrate one by one.
    pub(crate) limits_rows: bool,
    pub(crate) losses: Losses,
}

impl Holdings {
    /// The stream that is arriving, and how many bytes of it have.
    pub(crate) fn received(&self) -> Option<(Content, u64)> {
        if let Transit::Arriving { content, received, .. } = self.transit {
            Some((content, received))
        } else {
            None
        }
    }

    /// The slots of which some rows have arrived.
    pub(crate) fn arriving(&self) -> SlotSet {
        match &self.transit {
            Transit::Arriving { slots, .. } | Transit::Staged(Staged { slots, .. }) => slots.clone(),
            Transit::None | Transit::Leaving(_) => SlotSet::default(),
        }
    }

    pub(crate) fn staged(&self) -> Option<&Staged> {
        if let Transit::Staged(staged) = &self.transit { Some(staged) } else { None }
    }

    /// The slots of which it has all rows.
    pub(crate) fn whole(&self) -> SlotSet {
        if let Transit::Leaving(slots) = &self.transit { &self.served | slots } else { self.served.clone() }
    }

    /// The slots of this group that may lack rows which their `former` group has. The record of what recoveries have lost
    /// moves with the slots, so a loss that only the owner knows happened after they left.
    pub(crate) fn lost_since(&self, former: &Self) -> SlotSet {
        &self.losses.unknown_to(&former.losses) & &self.whole()
    }
}

/// Whether the `owner` of `slots` may lack rows that their `former` group has.
pub(crate) fn may_be_the_only_copy(slots: &SlotSet, former: &Holdings, owner: &Holdings) -> bool {
    !(&owner.lost_since(former) & slots).is_empty()
}

/// Slots of which the group has rows, and that it does not serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Transit {
    #[default]
    None,
    /// They are frozen.
    Leaving(SlotSet),
    /// So many bytes of their rows have arrived.
    Arriving { slots: SlotSet, content: Content, received: u64 },
    /// Their rows are being copied from a source that may still serve them. Needs cluster version 12.
    Staged(Staged),
}

/// Tells one stream of rows from another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    pub(crate) length: u64,
    pub(crate) checksum: u32,
}

/// Gives each entry a version: the one at the index `at` has `floor`, and they rise with the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clock {
    pub(crate) floor: u64,
    pub(crate) at: u64,
}

impl Clock {
    fn version(self, index: u64) -> u64 {
        self.floor + index.saturating_sub(self.at)
    }

    /// The version of the entry at `index`, and the versions that each of the later `cuts` has passed over. The indexes that a cut
    /// leaves out do not count. Otherwise each would add the time since 1970. The entry at `written_at` stored this clock.
    pub(crate) fn version_over(self, written_at: u64, cuts: &[HistoryCut], index: u64) -> (u64, Vec<Gap>) {
        let (mut clock, mut gaps) = (self, Vec::new());
        for cut in cuts.iter().filter(|cut| cut.resumed_at > self.at) {
            let kept = clock.version(cut.last_kept);
            clock = Self { floor: kept.max(cut.resumed_at), at: cut.resumed_at };
            // An entry in the gap may have advanced the clock. All that is known then is that no version is below its index.
            let certainly_kept = if written_at > cut.last_kept { cut.last_kept } else { kept };
            gaps.push(Gap { kept: certainly_kept, resumed: clock.floor });
        }
        (clock.version(index), gaps)
    }
}

/// What happens to the rows when an edit of the holdings takes effect. It is the attachment of that edit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowChange {
    /// The edit has no effect if a table that is not slotted has rows. They would stay behind.
    pub(crate) needs_all_slotted: bool,
    /// First, the rows of these slots are deleted.
    pub(crate) deleted: SlotSet,
    /// The next bytes of a stream of rows, and whether they are the last.
    pub(crate) piece: Option<(Bytes, bool)>,
    /// Needs cluster version 12. It follows the other fields, so that the change keeps its earlier form without it.
    #[serde(skip)]
    pub(crate) copy_step: Option<CopyStep>,
}

impl RowChange {
    pub(crate) fn of(step: CopyStep) -> Self {
        Self { copy_step: Some(step), ..Self::default() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        match &self.copy_step {
            None => codec::encode_value(self),
            Some(step) => codec::encode_value(&(self, step)),
        }
    }

    #[cfg_attr(not(feature = "sled"), allow(dead_code))]
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        match postcard::take_from_bytes(bytes).map_err(|error| error.to_string())? {
            (change, []) => Ok(change),
            (change, step) => Ok(Self { copy_step: Some(codec::decode_value(step)?), ..change }),
        }
    }
}

/// Where the history of a group has last gone on after a restore or a recovery, or 0.
pub(crate) fn last_cut(cuts: &[HistoryCut]) -> u64 {
    cuts.last().map_or(0, |cut| cut.resumed_at)
}

/// What a group that checks keys lets through.
pub(crate) struct Gate {
    holdings: Holdings,
    pub(crate) is_reconciled: bool,
}

/// What a command may use.
pub(crate) struct Scope {
    /// `None` if it may use all rows. Otherwise, a replica without tables must stop: see [`NEEDS_TABLES`].
    pub(crate) slots: Option<SlotSet>,
    #[cfg_attr(not(feature = "sled"), expect(dead_code))]
    pub(crate) version: u64,
}

impl Gate {
    /// `None` if the group does not check keys.
    ///
    /// # Panics
    /// If the row has an unknown form. A replica that went on without the check would differ from the others.
    pub(crate) fn of(table: &PlanTable, cuts: impl FnOnce() -> Vec<HistoryCut>) -> Option<Self> {
        let holdings: Holdings = codec::decode_value(&table.get(HOLDINGS)?.value)
            .expect("another program has written the slots of this group: run that one");
        Some(Self { is_reconciled: holdings.cut == last_cut(&cuts()), holdings })
    }

    /// The slots whose rows a request with this `key` may use. `None` if the group must refuse it.
    pub(crate) fn slots_for(&self, key: Option<Key>) -> Option<SlotSet> {
        let Holdings { served, is_closed, .. } = &self.holdings;
        match key.map(Key::slot) {
            _ if !self.is_reconciled || *is_closed => None,
            Some(slot) => served.contains(slot).then(|| (slot..=slot).into()),
            None => Some(served.clone()),
        }
    }

    /// The cut that has lost this `version` of `slot`, in this group or in an earlier one of the slot.
    pub(crate) fn cut(&self, slot: u16, version: u64) -> Option<HistoryCut> {
        self.holdings.losses.cut(slot, version)
    }

    /// By how much the version of an entry exceeds its index.
    pub(crate) fn lead_of_versions(&self) -> u64 {
        self.holdings.clock.floor.saturating_sub(self.holdings.clock.at)
    }
}

/// Decides whether the command at `index` is executed.
///
/// # Panics
/// If the group checks keys, and the program has none. Its replica would differ from the others.
pub(crate) fn admit<A: Protocol>(
    gate: Option<&Gate>,
    index: u64,
    command: &A::Command,
) -> Result<Scope, SessionError> {
    let Some(gate) = gate else { return Ok(Scope { slots: None, version: index }) };
    let keys = A::keys()
        .expect("this group checks keys, and this program has none: run one whose `keys` returns them");
    let slots = gate.slots_for(keys.of_command(command)).ok_or(SessionError::Moved)?;
    Ok(Scope {
        slots: gate.holdings.limits_rows.then_some(slots),
        version: gate.holdings.clock.version(index),
    })
}
