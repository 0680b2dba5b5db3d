//! Tells the replicas of an early copy's source how far to slow the writers of its slots. `catch_up` decides that.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_engine::Timestamp;

use crate::host::replica::Replica;
use crate::plan::local::calls;
use crate::plan::stored::messages::Call;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::view::PlanView;
use crate::safeguards::pacing::{PACE_LIFETIME, Pace};

/// How long a replica may take to confirm a pace.
const TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Pacer {
    /// The interval that is in force, and when it was last sent.
    sent: Option<(Duration, Timestamp)>,
}

impl Pacer {
    /// Sets the time between two writes to the slots of `moving`. Zero lifts the limit. Call this regularly to renew it.
    pub(super) async fn set(
        &mut self,
        node: &Replica,
        view: &PlanView,
        moving: SlotMove,
        interval: Duration,
    ) {
        let now = node.host.env.now();
        let is_current = match self.sent {
            Some((sent, sent_at)) => sent == interval && now.since(sent_at) < PACE_LIFETIME / 4,
            None => interval.is_zero(),
        };
        if is_current {
            return;
        }
        tracing::debug!(slots = %moving.slots(), ?interval, "pacing the writers of slots that are being copied");
        self.sent = if interval.is_zero() { None } else { Some((interval, now)) };

        // Any voter may become the leader.
        let mut requests = Vec::new();
        for voter in view.voters(moving.from) {
            let call = Call::Pace(Pace { slots: moving.range(), interval });
            requests.push(calls::ask_node::<()>(node, view, (moving.from, voter), call, TIMEOUT).boxed());
        }
        // If the leader has missed it, the copy keeps falling behind, and the pace is sent again.
        join_all(requests).await;
    }
}
