//! Copies the rows of slots, one part at a time, while their source may still serve them.
//!
//! The source keeps a journal of its writes to the slots. Each part has the next changes from that journal, followed by the
//! next rows of a scan. The last write to a key is also the last one that the target applies to it, so the target ends up
//! with the source's rows no matter when the scan read them.
//!
//! - All state is in the two groups, so any driver can continue.
//! - A copy continues only with the journal and the history cut that it began with. Otherwise it starts again.
//! - The target serves only after a complete part that was read from a frozen source.
//! - Rows in the target are deleted only if the source can replace them, or after they were set aside.

use openraft_client::SlotSet;
use openraft_engine::ClusterVersion;

use super::deletion::Progress;
use super::error::{GiveUp, Retry, StepError, Wait};
use super::sides::{Side, Sides};
use super::{disposal, group_id, requests};
use crate::host::replica::Replica;
use crate::plan::decide::move_steps::Shipment;
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::copying::{COPY, CopyStep, Position, Staged};
use crate::plan::stored::messages::{Update, UpdateRequest};
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{Content, OwnedSlots, RowChange, Transit, may_be_the_only_copy};
use crate::plan::stored::rows::{self, LAYOUT};
use crate::plan::stored::view::PlanView;

/// A journal may hold this many times the size of a move.
const JOURNAL_FACTOR: u64 = 64;
/// The most that moves while slots are frozen, if the cluster can copy the rest early.
const FROZEN_BYTES_MAX: u64 = 256 << 10;
/// A move of the full size is sent in at most this many chunks, unless they would exceed the limit for an entry.
const CHUNKS_PER_MOVE: u64 = 8;
/// The same for the most that may be left to copy when the source freezes.
const CHUNKS_PER_FREEZE: u64 = 2;

#[derive(Clone, Copy)]
pub(super) struct Copier<'a> {
    pub(super) node: &'a Replica,
    /// A confirmed plan that has this copy, or is about to get it.
    pub(super) view: &'a PlanView,
    pub(super) moving: SlotMove,
    pub(super) settings: &'a GroupPlan,
}

/// What to request for a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    ChangesAndRows,
    /// The scan does not advance.
    ChangesOnly,
}

/// A part that the target has applied.
pub(super) struct Sent {
    pub(super) journal_id: u64,
    /// Where the next part begins.
    pub(super) position: Position,
    pub(super) change_bytes: u64,
    pub(super) row_bytes: u64,
    /// Whether the target now has everything that the source had when the part was read.
    pub(super) is_complete: bool,
    /// The bytes of changes that the journal had after this part.
    pub(super) backlog_bytes: u64,
    /// The bytes of changes that the journal still holds although the target has applied them.
    pub(super) trimmable_bytes: u64,
}

/// Whether the slots of group `source` can be copied ahead of their move.
///
/// A position in a journal counts the bytes of all writes. Replicas agree on it only if their application promises to make
/// the same writes on each of them, as it does by using the default hash.
pub(super) async fn may_copy_early(node: &Replica, view: &PlanView, source: u64) -> Result<bool, StepError> {
    Ok(view.copies_early() && requests::hashes_writes(node, view, source).await?)
}

impl Copier<'_> {
    /// Call this between reading the groups and editing them.
    ///
    /// Whoever cancels the copy first changes the plan, and then rewrites both groups. So either this check fails, or the
    /// groups were read before that rewrite, which then fails the edit or undoes it.
    pub(super) async fn check_plan_unchanged(&self) -> Result<(), StepError> {
        let latest = requests::confirmed_plan(self.node).await?;
        let has_same_rows = [COPY, LAYOUT]
            .into_iter()
            .all(|key| latest.table.generation(key) == self.view.table.generation(key));
        let has_same_groups = [self.moving.from, self.moving.to]
            .into_iter()
            .all(|group| group_id(&latest, group) == group_id(self.view, group));
        if has_same_rows && has_same_groups { Ok(()) } else { Err(Retry::PlanChanged.into()) }
    }

    /// Fails until both groups have the cluster version that early copies need.
    pub(super) async fn check_versions(&self) -> Result<(), StepError> {
        let version = ClusterVersion::LARGE_SLOTS;
        for group in [self.moving.from, self.moving.to] {
            if !requests::has_version(self.node, self.view, group, version).await? {
                return Err(Wait::GroupVersion { group, version }.into());
            }
        }
        Ok(())
    }

    /// Starts or restarts the copy: the source begins a new journal, and then the target stages the slots. If the target has
    /// rows in them, this only works on deleting those, and must be called again.
    pub(super) async fn start(&self, source: &Side, target: &Side) -> Result<(), StepError> {
        let Self { node, view, moving, .. } = *self;
        let slots = moving.slots();
        let target_has_slots = !(&target.owned_slots.whole() & &slots).is_empty();
        let target_is_frozen = matches!(target.owned_slots.transit, Transit::Leaving(_));
        if target_has_slots || target_is_frozen {
            return Err(Retry::GroupChanged { group: moving.to }.into());
        }
        self.check_versions().await?;
        if target.resume_deletion(node, view).await? == Progress::Worked {
            return Ok(());
        }

        // A group receives one range at a time, so any other partial copy is deleted too.
        let deleted = &slots | &target.owned_slots.arriving();
        let leftovers = match view.settling(moving.to) {
            Some(_) => requests::inspect(node, view, moving.to).await?.leftovers(),
            None => Vec::new(),
        };
        if must_set_aside(&deleted, &leftovers, &target.owned_slots, &source.owned_slots) {
            disposal::set_aside(node, view, moving.to, &deleted).await?;
        }
        if target.begin_deletion(node, view, &deleted).await? == Progress::Worked {
            return Ok(());
        }

        let journal_id = self.begin_journal(source).await?;
        let staged = Staged {
            slots,
            journal: journal_id,
            cut: source.owned_slots.cut,
            at: Position::first(),
            mark: journal_id,
        };
        let staging = target.owned_slots.staging(view.layout.epoch(), &source.owned_slots, staged);
        target.write(node, view, staging, RowChange { deleted, ..RowChange::default() }).await?;
        Ok(())
    }

    /// Returns the id of the new journal.
    async fn begin_journal(&self, source: &Side) -> Result<u64, StepError> {
        let id = random_id()?;
        let max_bytes = self.settings.move_bytes.saturating_mul(JOURNAL_FACTOR);
        let begin = CopyStep::BeginJournal { id, slots: self.moving.range(), max_bytes };
        let owned_slots = OwnedSlots { limits_rows: true, ..source.owned_slots.clone() };
        source.write(self.node, self.view, owned_slots, RowChange::of(begin)).await?;
        Ok(id)
    }

    /// Sends the next part. If the source is frozen and the part completes the copy, the target starts serving.
    ///
    /// Returns `None` if there is no copy to continue. It must [start](Self::start) first.
    pub(super) async fn send_part(
        &self,
        source: &Side,
        target: &Side,
        contents: Contents,
    ) -> Result<Option<Sent>, StepError> {
        let Self { view, moving, settings, .. } = *self;
        let Some(staged) = target.owned_slots.staged() else { return Ok(None) };
        if staged.slots != moving.slots() || staged.cut != source.owned_slots.cut {
            return Ok(None);
        }
        let request = UpdateRequest {
            journal: staged.journal,
            at: staged.at.clone(),
            change_bytes: settings.move_bytes,
            row_bytes: match contents {
                Contents::ChangesAndRows => page_bytes(settings),
                Contents::ChangesOnly => 0,
            },
            offset: 0,
        };
        let Some(part) = self.read_part(source, request).await? else { return Ok(None) };

        let change_bytes = part.at.changes - staged.at.changes;
        let sent = Sent {
            journal_id: staged.journal,
            position: part.at.clone(),
            change_bytes,
            row_bytes: part.bytes.len() as u64 - change_bytes,
            is_complete: part.is_complete(),
            backlog_bytes: part.journal.end - part.at.changes,
            trimmable_bytes: part.at.changes - part.journal.start,
        };
        if sent.is_complete && self.is_frozen(source) {
            // The source was frozen before the part was read, so no write can follow it.
            let handover = Shipment::of(view.layout.epoch(), &moving, &source.survey, Content::default());
            self.write_part(target, staged, part, Some(handover)).await?;
        } else if sent.position != staged.at {
            self.write_part(target, staged, part, None).await?;
        }
        Ok(Some(sent))
    }

    fn is_frozen(&self, source: &Side) -> bool {
        source.owned_slots.transit == Transit::Leaving(self.moving.slots())
    }

    /// Reads one part from the source. Returns `None` if the journal is gone.
    ///
    /// A part that does not fit into one reply can only be read from a frozen source. Otherwise its rows could change between
    /// the replies.
    async fn read_part(&self, source: &Side, request: UpdateRequest) -> Result<Option<Update>, StepError> {
        let mut received = Vec::new();
        loop {
            let rest = UpdateRequest { offset: received.len() as u64, ..request.clone() };
            let Some(reply) = requests::update(self.node, self.view, self.moving.from, rest).await? else {
                return Ok(None);
            };
            if reply.is_truncated && !self.is_frozen(source) {
                return Err(GiveUp::RowTooLarge.into());
            }
            if !reply.is_truncated && received.is_empty() {
                return Ok(Some(reply));
            }
            received.extend_from_slice(&reply.bytes);
            if !reply.is_truncated {
                return Ok(Some(Update { bytes: received.into(), ..reply }));
            }
        }
    }

    /// Writes `part` to the target in chunks. With a `handover`, the last chunk makes the target serve the slots.
    ///
    /// Only the last chunk advances the target's position, so a part that is interrupted is read again.
    async fn write_part(
        &self,
        target: &Side,
        staged: &Staged,
        mut part: Update,
        handover: Option<Shipment>,
    ) -> Result<(), StepError> {
        debug_assert!(
            handover.is_none() || part.is_complete(),
            "the target would serve at {:?}, before the end of journal {:?}",
            part.at,
            part.journal
        );
        let max_chunk_bytes = chunk_bytes(self.settings, self.node.host.config.max_proposal_bytes);
        let mut after_previous_chunk: Option<Side> = None;
        loop {
            let current = after_previous_chunk.as_ref().unwrap_or(target);
            let chunk = part.bytes.split_to(max_chunk_bytes.min(part.bytes.len()));
            let is_first = after_previous_chunk.is_none();
            let is_last = part.bytes.is_empty();
            let owned_slots = if !is_last {
                staged_at(current, staged, &staged.at)?
            } else if let Some(handover) = &handover {
                handover.served(&current.survey, &current.owned_slots)
            } else {
                staged_at(current, staged, &part.at)?
            };
            let change = RowChange {
                piece: Some((chunk, is_last)),
                copy_step: if is_first { Some(CopyStep::BeginPart) } else { None },
                ..RowChange::default()
            };
            after_previous_chunk = Some(current.write(self.node, self.view, owned_slots, change).await?);
            if is_last {
                return Ok(());
            }
        }
    }

    /// Removes the changes from the journal that the target has applied.
    pub(super) async fn trim_journal(&self, source: &Side, sent: &Sent) -> Result<(), StepError> {
        let trim = CopyStep::TrimJournal { id: sent.journal_id, position: sent.position.changes };
        source.write(self.node, self.view, source.owned_slots.clone(), RowChange::of(trim)).await?;
        Ok(())
    }

    /// Deletes the journal and the staged rows of a cancelled copy. This rewrites both groups, which fails any edit in flight.
    /// Call it until there is nothing more to do.
    pub(super) async fn discard(&self) -> Result<Progress, StepError> {
        let Self { node, view, moving, .. } = *self;
        debug_assert_eq!(
            view.early_copy().map(|copy| copy.is_cancelled),
            Some(true),
            "the plan must mark the copy of {moving:?} as cancelled first"
        );
        let sides = Sides::read(node, view, &moving).await;
        self.check_plan_unchanged().await?;
        // The journal is ended even if the target cannot be read.
        let source = self.end_journal(sides.source?).await?;
        let target = sides.target?;
        if target.resume_deletion(node, view).await? == Progress::Worked {
            return Ok(Progress::Worked);
        }
        if let Some(staged) = target.owned_slots.staged() {
            if !are_replaceable(&staged.slots, &target.owned_slots, &source.owned_slots) {
                disposal::set_aside(node, view, moving.to, &staged.slots).await?;
            }
            if target.begin_deletion(node, view, &staged.slots).await? == Progress::Worked {
                return Ok(Progress::Worked);
            }
        }
        let (owned_slots, deletion) = target.owned_slots.unstaged();
        target.write(node, view, owned_slots, deletion).await?;
        Ok(Progress::NothingToDo)
    }

    /// Returns the source as it is afterwards.
    async fn end_journal(&self, mut source: Side) -> Result<Side, StepError> {
        let Self { node, view, moving, .. } = *self;
        let knows_journals =
            requests::has_version(node, view, moving.from, ClusterVersion::LARGE_SLOTS).await?;
        let change = if knows_journals { RowChange::of(CopyStep::EndJournal) } else { RowChange::default() };
        // One edit in flight may overtake the first write. That write then fails unnoticed, because it does not change the
        // owned slots. The second write covers this case.
        for _ in 0..2 {
            source = source.write(node, view, source.owned_slots.clone(), change.clone()).await?;
        }
        Ok(source)
    }
}

/// The owned slots of `target`, with its copy at `position`. They have a new random mark, so that reading them back proves
/// that the last chunk came from this driver.
fn staged_at(target: &Side, staged: &Staged, position: &Position) -> Result<OwnedSlots, StepError> {
    let staged = Staged { at: position.clone(), mark: random_id()?, ..staged.clone() };
    Ok(OwnedSlots { transit: Transit::Staged(staged), ..target.owned_slots.clone() })
}

fn random_id() -> Result<u64, StepError> {
    let random = rows::draw().map_err(Retry::NoRandomNumber)?;
    Ok(random as u64)
}

/// Whether a `target` with these `leftovers` must save its rows of the `deleted` slots before a copy starts. Whole leftovers
/// are always saved, and partial copies unless the `source` can replace them.
fn must_set_aside(
    deleted: &SlotSet,
    leftovers: &[SlotCopy],
    target: &OwnedSlots,
    source: &OwnedSlots,
) -> bool {
    let whole_leftovers = &SlotCopy::slots(leftovers, SlotCopy::is_whole) & deleted;
    let all_leftovers = &SlotCopy::slots(leftovers, |_| true) & deleted;
    let slots_with_rows = &all_leftovers | &target.arriving();
    !whole_leftovers.is_empty() || !are_replaceable(&slots_with_rows, target, source)
}

/// Whether the `source` still has everything that the `target` has received of `slots`, or later versions of it.
fn are_replaceable(slots: &SlotSet, target: &OwnedSlots, source: &OwnedSlots) -> bool {
    (slots - &source.whole()).is_empty() && !may_be_the_only_copy(slots, target, source)
}

/// The bytes of rows in one part.
pub(super) fn page_bytes(settings: &GroupPlan) -> u64 {
    (settings.move_bytes / 2).max(1)
}

/// How many bytes may be left to copy when the source freezes.
pub(super) fn max_frozen_bytes(settings: &GroupPlan) -> u64 {
    settings.move_bytes.min(FROZEN_BYTES_MAX)
}

/// The bytes in one chunk, which is one log entry in the target.
///
/// Each chunk waits until the previous one is committed, so their number sets the speed of a copy between distant nodes.
/// However small a move is, what is left at its freeze therefore takes only about two of them.
pub(super) fn chunk_bytes(settings: &GroupPlan, max_proposal_bytes: u64) -> usize {
    let for_a_move = settings.move_bytes / CHUNKS_PER_MOVE;
    let for_a_freeze = max_frozen_bytes(settings) / CHUNKS_PER_FREEZE;
    for_a_move.max(for_a_freeze).min(max_proposal_bytes / 2).max(1) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::stored::copies::Stage;
    use crate::plan::stored::losses::Gap;

    #[test]
    fn a_smaller_move_needs_fewer_chunks_and_a_chunk_always_fits_into_an_entry() {
        const KIB: u64 = 1 << 10;
        let table = [
            (4 * KIB, 8_192 * KIB, 2 * KIB),
            (512 * KIB, 8_192 * KIB, 128 * KIB),
            (2_048 * KIB, 8_192 * KIB, 256 * KIB),
            (2_048 * KIB, 64 * KIB, 32 * KIB),
        ];
        for (move_bytes, max_proposal_bytes, expected) in table {
            let settings = GroupPlan::deferred().move_at_once(move_bytes);
            assert_eq!(chunk_bytes(&settings, max_proposal_bytes) as u64, expected, "moves of {move_bytes}");
        }
    }

    #[test]
    fn a_target_saves_its_rows_unless_they_are_a_partial_copy_that_the_source_can_replace() {
        let slots = SlotSet::from(0..=9);
        let empty = OwnedSlots::default();
        let transit = Transit::Arriving { slots: slots.clone(), content: Content::default(), received: 1 };
        let receiving = OwnedSlots { transit, ..OwnedSlots::default() };
        let intact = OwnedSlots { served: slots.clone(), ..OwnedSlots::default() };
        let mut recovered = intact.clone();
        recovered.losses.add(&slots, Gap { kept: 10, resumed: 20 });
        let whole = SlotCopy { slots: slots.clone(), epoch: 1, stage: Stage::Served };
        let partial = SlotCopy { stage: Stage::Arriving, ..whole.clone() };
        let unrelated = SlotCopy { slots: (10..=19).into(), ..whole.clone() };

        let table = [
            ("no rows", None, &empty, &recovered, false),
            ("a partial copy", None, &receiving, &intact, false),
            ("a partial copy of lost writes", None, &receiving, &recovered, true),
            ("a partial copy of slots that the source lacks", None, &receiving, &empty, true),
            ("whole leftovers", Some(&whole), &empty, &intact, true),
            ("partial leftovers", Some(&partial), &empty, &intact, false),
            ("partial leftovers of lost writes", Some(&partial), &empty, &recovered, true),
            ("leftovers of other slots", Some(&unrelated), &empty, &recovered, false),
        ];
        for (case, leftover, target, source, expected) in table {
            let leftovers = Vec::from_iter(leftover.cloned());
            assert_eq!(must_set_aside(&slots, &leftovers, target, source), expected, "{case}");
        }
    }
}
