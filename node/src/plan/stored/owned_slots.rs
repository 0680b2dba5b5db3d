//! The slots that a group owns ([`OwnedSlots`]), and the check that keeps it from serving any others ([`Gate`]).
//!
//! Each planned group stores its owned slots in a row of its own table, so they change in log order with its commands.
//! [`admit`] runs inside `apply`, which gives these guarantees:
//!
//! - A command is refused if its slot was frozen by an earlier entry, no matter when the command was proposed.
//! - After a restore or recovery, the group refuses everything until the driver has reconciled its slots.
//! - All replicas decide alike, because the decision depends only on replicated state. A replica that cannot make the
//!   decision panics rather than diverge.
//!
//! Changing a serialized type in this module needs a new cluster version.

use bytes::Bytes;
use openraft_adapters::{HistoryCut, PlanKey, PlanTable, SessionError, codec};
use openraft_client::{Key, Protocol, SlotSet};
use serde::{Deserialize, Serialize};

use super::copying::{CopyStep, Staged};
use super::losses::{Gap, Losses};

/// The key of the [`OwnedSlots`] in a planned group's own table. The entry that first writes this row enables key checks.
pub(crate) const OWNED_SLOTS: PlanKey = (5, 0);

/// The reason that a replica without tables gives when it stops, rather than risk diverging from the others.
pub(crate) const NEEDS_TABLES: &str =
    "this group stores its rows by slot, so the application must be a TableApp";

/// The slots that a group owns, and its part in the current move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnedSlots {
    /// The plan's epoch at the group's last step.
    pub(crate) epoch: u64,
    /// The group's [last history cut](last_cut) when this row was reconciled with the plan. After a later cut, the group
    /// serves no slots.
    pub(crate) cut: u64,
    /// The slots for which the group accepts reads and writes.
    pub(crate) served: SlotSet,
    pub(crate) transit: Transit,
    pub(crate) clock: Clock,
    /// Whether the group is about to be removed. It then refuses all commands, even those without a key.
    pub(crate) is_closed: bool,
    /// Whether a command may touch only the rows of its key's slot. Only tables can enforce this. A group that started
    /// without them does not require it until its first move, so that its replicas can migrate to tables one at a time.
    pub(crate) limits_rows: bool,
    pub(crate) losses: Losses,
}

impl OwnedSlots {
    /// The stream of rows that the group is receiving, and how many of its bytes have arrived.
    pub(crate) fn received(&self) -> Option<(Content, u64)> {
        match self.transit {
            Transit::Arriving { content, received, .. } => Some((content, received)),
            Transit::None | Transit::Leaving(_) | Transit::Staged(_) => None,
        }
    }

    /// The slots that the group is receiving, in a move or an early copy. Their rows may be incomplete.
    pub(crate) fn arriving(&self) -> SlotSet {
        match &self.transit {
            Transit::Arriving { slots, .. } | Transit::Staged(Staged { slots, .. }) => slots.clone(),
            Transit::None | Transit::Leaving(_) => SlotSet::default(),
        }
    }

    /// The early copy that the group is receiving.
    pub(crate) fn staged(&self) -> Option<&Staged> {
        match &self.transit {
            Transit::Staged(staged) => Some(staged),
            Transit::None | Transit::Leaving(_) | Transit::Arriving { .. } => None,
        }
    }

    /// The slots for which the group has all rows: those that it serves, and those that it has frozen.
    pub(crate) fn whole(&self) -> SlotSet {
        match &self.transit {
            Transit::Leaving(frozen) => &self.served | frozen,
            Transit::None | Transit::Arriving { .. } | Transit::Staged(_) => self.served.clone(),
        }
    }

    /// The slots of this group that may lack rows which their `former` owner still has.
    ///
    /// Loss records move with their slots. So a loss that `former` does not know about happened after the slots left it.
    pub(crate) fn lost_since(&self, former: &Self) -> SlotSet {
        let with_new_losses = self.losses.unknown_to(&former.losses);
        &with_new_losses & &self.whole()
    }
}

/// Whether the `former` owner of `slots` may have rows that their current `owner` has lost.
pub(crate) fn may_be_the_only_copy(slots: &SlotSet, former: &OwnedSlots, owner: &OwnedSlots) -> bool {
    let at_risk = &owner.lost_since(former) & slots;
    !at_risk.is_empty()
}

/// The slots that are moving to or from a group. It has rows for them, but does not serve them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Transit {
    #[default]
    None,
    /// The group is the source of a move, and has frozen these slots.
    Leaving(SlotSet),
    /// The group is the target of a move, and has `received` this many bytes of the stream `content`.
    Arriving { slots: SlotSet, content: Content, received: u64 },
    /// The group is the target of an early copy, whose source may still serve the slots. Needs cluster version 12.
    Staged(Staged),
}

/// Identifies a stream of rows, so that chunks of different streams are not mixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    pub(crate) length: u64,
    pub(crate) checksum: u32,
}

/// Maps a group's log indexes to versions. The target of a move advances its clock past the source's, so that a slot's
/// versions keep rising when it changes groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clock {
    /// The version of the entry at index `at`. Each later entry adds one.
    pub(crate) floor: u64,
    pub(crate) at: u64,
}

impl Clock {
    /// The version of the entry at `index`, provided that there was no history cut since the clock was set.
    fn version(self, index: u64) -> u64 {
        self.floor + index.saturating_sub(self.at)
    }

    /// The version of the entry at `index`, and the versions that were skipped by each of the `cuts` since the clock was
    /// set. `written_at` is the index of the entry that stored this clock.
    ///
    /// The indexes that a cut skips are not added to the version. A cut resumes at an index derived from the current
    /// time, so each cut would otherwise add the whole time since 1970.
    pub(crate) fn version_over(self, written_at: u64, cuts: &[HistoryCut], index: u64) -> (u64, Vec<Gap>) {
        let mut clock = self;
        let mut gaps = Vec::new();
        for cut in cuts.iter().filter(|cut| cut.resumed_at > self.at) {
            let last_kept_version = clock.version(cut.last_kept);
            let resumed = last_kept_version.max(cut.resumed_at);
            // If the clock was stored after the last kept entry, an entry in the gap may have advanced it. Then we only
            // know that no entry's version is below its index.
            let kept = if written_at > cut.last_kept { cut.last_kept } else { last_kept_version };
            gaps.push(Gap { kept, resumed });
            clock = Self { floor: resumed, at: cut.resumed_at };
        }
        (clock.version(index), gaps)
    }
}

/// A change to a group's rows. It is attached to an edit of the [`OwnedSlots`], and either both take effect or neither does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RowChange {
    /// Makes the edit fail if a plain (not slotted) table has rows, because a move would leave them behind.
    pub(crate) needs_all_slotted: bool,
    /// The slots whose rows are deleted at once, before `piece` is imported. From cluster version 14, slices have emptied them.
    pub(crate) deleted: SlotSet,
    /// The next chunk of a stream of rows, and whether it is the last one.
    pub(crate) piece: Option<(Bytes, bool)>,
    /// Needs cluster version 12. [`encode`](Self::encode) appends it only if it is present, so that all other changes
    /// keep the encoding that older releases read.
    #[serde(skip)]
    pub(crate) copy_step: Option<CopyStep>,
}

impl RowChange {
    /// A change that consists only of `step`.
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
        let (mut change, rest) =
            postcard::take_from_bytes::<Self>(bytes).map_err(codec::decode_error_text)?;
        if !rest.is_empty() {
            change.copy_step = Some(codec::decode_value(rest)?);
        }
        Ok(change)
    }
}

/// The index at which a group's log resumed after its last restore or recovery, or 0 if there was none.
pub(crate) fn last_cut(cuts: &[HistoryCut]) -> u64 {
    cuts.last().map_or(0, |cut| cut.resumed_at)
}

/// Decides which requests a group with key checks accepts.
pub(crate) struct Gate {
    owned_slots: OwnedSlots,
    /// False after a history cut, until the driver has decided which slots the group still owns.
    pub(crate) is_reconciled: bool,
}

/// The rows that an admitted command may touch, and its version.
pub(crate) struct Scope {
    /// `None` if the command may touch any row. A replica without tables cannot enforce a limit, so it must stop if there
    /// is one: see [`NEEDS_TABLES`].
    pub(crate) slots: Option<SlotSet>,
    #[cfg_attr(not(feature = "sled"), expect(dead_code))]
    pub(crate) version: u64,
}

impl Gate {
    /// Reads the gate from a group's own `table`. Returns `None` if the group does not check keys.
    ///
    /// # Panics
    /// If the row cannot be decoded. A replica that continued without the check would diverge from the others.
    pub(crate) fn of(table: &PlanTable, cuts: impl FnOnce() -> Vec<HistoryCut>) -> Option<Self> {
        let row = table.get(OWNED_SLOTS)?;
        let owned_slots: OwnedSlots = codec::decode_value(&row.value)
            .expect("another program has written the slots of this group: run that one");
        let is_reconciled = owned_slots.cut == last_cut(&cuts());
        Some(Self { owned_slots, is_reconciled })
    }

    /// The slots whose rows a request may use: the slot of its `key`, or all served slots if it has no key. Returns `None`
    /// if the group must refuse the request.
    pub(crate) fn slots_for(&self, key: Option<Key>) -> Option<SlotSet> {
        if !self.is_reconciled || self.owned_slots.is_closed {
            return None;
        }
        let served = &self.owned_slots.served;
        let Some(key) = key else { return Some(served.clone()) };
        let slot = key.slot();
        if !served.contains(slot) {
            return None;
        }
        Some(SlotSet::from(slot..=slot))
    }

    /// The history cut that lost this `version` of `slot`, in this group or in a former owner of the slot.
    pub(crate) fn cut(&self, slot: u16, version: u64) -> Option<HistoryCut> {
        self.owned_slots.losses.cut(slot, version)
    }

    /// How far an entry's version is ahead of its log index.
    pub(crate) fn version_offset(&self) -> u64 {
        let clock = self.owned_slots.clock;
        clock.floor.saturating_sub(clock.at)
    }
}

/// Decides whether `apply` executes the command at `index`. `gate` is `None` if the group does not check keys.
///
/// # Errors
/// [`SessionError::Moved`] if the gate refuses the command.
///
/// # Panics
/// If the group checks keys but the application defines none. This replica would diverge from the others.
pub(crate) fn admit<A: Protocol>(
    gate: Option<&Gate>,
    index: u64,
    command: &A::Command,
) -> Result<Scope, SessionError> {
    let Some(gate) = gate else { return Ok(Scope { slots: None, version: index }) };
    let keys = A::keys()
        .expect("this group checks keys, and this program has none: run one whose `keys` returns them");
    let allowed = gate.slots_for(keys.of_command(command)).ok_or(SessionError::Moved)?;
    let slots = if gate.owned_slots.limits_rows { Some(allowed) } else { None };
    Ok(Scope { slots, version: gate.owned_slots.clock.version(index) })
}
