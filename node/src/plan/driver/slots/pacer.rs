//! Tells the replicas of an early copy's source how far to slow the writers of its slots. `throttle` decides that.

use std::pin::pin;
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
const RENEWAL_INTERVAL: Duration = PACE_LIFETIME.checked_div(4).unwrap();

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
            Some((sent, sent_at)) => sent == interval && now.since(sent_at) < RENEWAL_INTERVAL,
            None => interval.is_zero(),
        };
        if is_current {
            return;
        }
        tracing::debug!(slots = %moving.slots(), ?interval, "pacing the writers of slots that are being copied");
        self.sent = if interval.is_zero() { None } else { Some((interval, now)) };
        send(node, view, moving, interval).await;
    }

    /// Runs `round`, and keeps the pace from expiring however long that takes.
    ///
    /// This does not count as a renewal. So if rounds keep failing, the pace ends.
    pub(super) async fn renew_during<T>(
        &self,
        node: &Replica,
        view: &PlanView,
        moving: SlotMove,
        round: impl Future<Output = T>,
    ) -> T {
        let env = &node.host.env;
        let in_force = self.sent.filter(|(_, sent_at)| env.now().since(*sent_at) < PACE_LIFETIME);
        let Some((interval, _)) = in_force else { return round.await };
        let mut round = pin!(round);
        loop {
            let renewal = async {
                env.sleep(RENEWAL_INTERVAL).await;
                send(node, view, moving, interval).await;
            };
            tokio::select! {
                biased;
                result = &mut round => return result,
                () = renewal => {}
            }
        }
    }
}

async fn send(node: &Replica, view: &PlanView, moving: SlotMove, interval: Duration) {
    // Any voter may become the leader.
    let mut requests = Vec::new();
    for voter in view.voters(moving.from) {
        let call = Call::Pace(Pace { slots: moving.range(), interval });
        requests.push(calls::ask_node::<()>(node, view, (moving.from, voter), call, TIMEOUT).boxed());
    }
    // If the leader has missed it, the copy keeps falling behind, and the pace is sent again.
    join_all(requests).await;
}
