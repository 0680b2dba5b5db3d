//! Lets a replica that is about to give up rows ask whether their current owner still has them.
//!
//! The driver checks this before it proposes a deletion. But a replica may apply the entry much later, when it catches up
//! or replays its log in a recovery, and the owner may have lost the rows by then.
//!
//! Rows count as [safe](Rows::Safe) only if, under a confirmed plan, every owner answers that it has all of its slots and
//! has recorded no loss in them that the replica does not know about.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::PlanTable;
use openraft_client::SlotSet;
use openraft_engine::Backoff;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::Planning;
use super::calls::survey;
use super::retained::RetainingReplicas;
use crate::host::replica::Replica;
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::deletions::Retained;
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots, RowChange, may_be_the_only_copy};
use crate::plan::stored::rows;

/// The pauses between attempts to reach an owner.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Slots whose rows a replica is about to delete.
///
/// The constructors take the replica's own plan `table`, and return `None` if there is nothing to ask about.
pub(crate) struct Departure {
    pub(crate) slots: SlotSet,
    /// The replica's owned-slots row before the deletion. It lists the losses that the replica knows about.
    pub(crate) former: OwnedSlots,
}

impl Departure {
    /// The slots that the replica deletes at once, without retaining their rows, if its next entry has these `edits`.
    pub(crate) fn by_entry(table: &PlanTable, edits: &[u8]) -> Option<Self> {
        let attachment = table.attachment(edits)?;
        let RowChange { deleted, .. } = RowChange::decode(&attachment).ok()?;
        if deleted.is_empty() {
            return None;
        }
        Some(Self { slots: deleted, former: owned_slots_or_default(table) })
    }

    /// The slots whose deleted rows the replica gives up if it releases `retained`.
    pub(crate) fn of_retained(retained: &Retained) -> Self {
        let former = OwnedSlots { losses: retained.known_losses.clone(), ..OwnedSlots::default() };
        Self { slots: retained.slots.clone(), former }
    }

    /// The slots whose rows the replica gives up if it installs a snapshot with `snapshot_table`.
    pub(crate) fn by_snapshot(table: &PlanTable, snapshot_table: &PlanTable) -> Option<Self> {
        let snapshot_slots: OwnedSlots = rows::read(snapshot_table, OWNED_SLOTS)?;
        if snapshot_slots.epoch == 0 {
            return None;
        }
        let former = owned_slots_or_default(table);
        let held = match SlotCopy::in_table(table) {
            Some(copies) => SlotCopy::slots(&copies, |_| true),
            // The replica does not check keys yet, so it may have rows of any slot.
            None => SlotSet::all(),
        };

        let whole_in_snapshot = SlotCopy::slots(&SlotCopy::in_table(snapshot_table)?, SlotCopy::is_whole);
        // Slots may have left the group, and come back without their rows.
        let intact_in_snapshot = &whole_in_snapshot - &snapshot_slots.lost_since(&former);
        let slots = &held - &intact_in_snapshot;
        if slots.is_empty() {
            return None;
        }
        Some(Self { slots, former })
    }

    /// The slots that may be in the unapplied entries which a snapshot discards. If the group has taken part in a move
    /// since `table`, those entries may have brought it any slot.
    pub(crate) fn of_log(table: &PlanTable, snapshot_table: &PlanTable) -> Option<Self> {
        let former = owned_slots_or_default(table);
        let snapshot_slots: OwnedSlots = rows::read(snapshot_table, OWNED_SLOTS)?;
        if snapshot_slots.epoch <= former.epoch {
            return None;
        }
        Some(Self { slots: SlotSet::all(), former })
    }

    /// The slots that a replica without a usable state may have: all of them, if its group has taken part in a move at
    /// index `checkpoint_end` or later. `table` is the last one that the state has published, or empty.
    pub(crate) fn of_unusable_state(
        table: &PlanTable,
        snapshot_table: &PlanTable,
        checkpoint_end: u64,
    ) -> Option<Self> {
        let snapshot_slots: OwnedSlots = rows::read(snapshot_table, OWNED_SLOTS)?;
        let written_at = snapshot_table.generation(OWNED_SLOTS)?;
        if snapshot_slots.epoch == 0 || written_at < checkpoint_end {
            return None;
        }
        Some(Self { slots: SlotSet::all(), former: owned_slots_or_default(table) })
    }

    /// Asks the current owners of the slots, one after the other.
    ///
    /// Returns `None` if there is no answer yet: the plan cannot be confirmed, or an owner is unreachable, has not been
    /// reconciled after a recovery, or does not have its slots at the moment.
    pub(crate) async fn judge(&self, node: &Replica, planning: &Planning) -> Option<Rows> {
        let Ok(Some(view)) = planning.confirmed_view(node).await else { return None };
        for (owner, owned_slots) in view.layout.slots.owners() {
            let slots = &self.slots & &owned_slots;
            if slots.is_empty() {
                continue;
            }
            let owner_slots = survey(node, &view, owner, Vec::new()).await.ok()?.reconciled()?;
            let missing_at_owner = &slots - &owner_slots.whole();
            if !missing_at_owner.is_empty() {
                return None;
            }
            if may_be_the_only_copy(&slots, &self.former, &owner_slots) {
                return Some(Rows::MayBeLost);
            }
        }
        Some(Rows::Safe)
    }
}

/// A group that does not check keys yet is at epoch 0, and knows of no loss.
fn owned_slots_or_default(table: &PlanTable) -> OwnedSlots {
    rows::read(table, OWNED_SLOTS).unwrap_or_default()
}

/// What has become of the rows at their owners.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rows {
    /// The owners have them, so the replica may delete its copy.
    Safe,
    /// An owner has recorded a new loss in these slots, so the replica may have the last copy.
    MayBeLost,
}

struct Request {
    departure: Departure,
    reply_tx: oneshot::Sender<Rows>,
}

/// Queues the requests of a node's state machines, which start before the node can reach other groups.
pub(crate) struct Departures {
    tx: mpsc::UnboundedSender<Request>,
    /// Locked for as long as [`run`] runs.
    rx: Mutex<mpsc::UnboundedReceiver<Request>>,
    pub(crate) retaining: RetainingReplicas,
}

impl Default for Departures {
    fn default() -> Self {
        let (tx, rx) = mpsc::unbounded_channel();
        Self { tx, rx: Mutex::new(rx), retaining: RetainingReplicas::default() }
    }
}

impl Departures {
    /// Queues a request immediately. The future stays pending while an owner is down, and yields `None` if the node
    /// drops the request as it stops.
    pub(crate) fn ask(&self, departure: Departure) -> impl Future<Output = Option<Rows>> + Send + use<> {
        let (reply_tx, reply_rx) = oneshot::channel();
        // This cannot fail, because `self` owns the receiver.
        let _ = self.tx.send(Request { departure, reply_tx });
        reply_rx.map(Result::ok)
    }
}

/// Answers the requests of this node's replicas, all concurrently.
pub(crate) async fn run(node: &Replica, planning: &Planning) {
    let keyed = planning.keyed.as_ref().expect("only an application with keys gets here");
    let mut rx = keyed.departures().rx.lock().await;
    let mut answers = Vec::new();
    // The answers are polled in the order of their requests. Several may wait for the same metrics, which would wake them in
    // a random order that a simulation could not reproduce.
    poll_fn(|context| {
        while let Poll::Ready(Some(request)) = rx.poll_recv(context) {
            answers.push(answer(node, planning, request).boxed());
        }
        answers.retain_mut(|answer| answer.poll_unpin(context).is_pending());
        Poll::<()>::Pending
    })
    .await;
}

/// Retries until the owners answer, or the replica stops waiting.
async fn answer(node: &Replica, planning: &Planning, request: Request) {
    let Request { departure, reply_tx } = request;
    let mut backoff = RETRY_BACKOFF;
    while !reply_tx.is_closed() {
        if let Some(rows) = departure.judge(node, planning).await {
            // The replica may have stopped meanwhile.
            let _ = reply_tx.send(rows);
            return;
        }
        node.host.env.sleep(backoff.next_pause()).await;
    }
}
