//! The verdict on the cluster in the metrics of a node. It needs the answers of all members, and a member that hangs
//! must not delay the metrics. So a request begins an inventory, and shows the last one that has ended.

use std::time::Duration;

use openraft_engine::Timestamp;
use tokio::sync::watch;

use crate::cluster::inventory::INVENTORY_TIMEOUT;
use crate::cluster::inventory::health::{GroupsHealth, groups_health};
use crate::host::replica::Replica;
use crate::host::{Host, Phase};
use crate::plan::local::guards::has_plan;

/// A verdict of this age is shown without a new inventory.
const MAX_AGE: Duration = Duration::from_secs(1);
/// How long the route waits for a new one.
#[cfg(feature = "routes")]
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(crate) struct LastHealth {
    /// With the time at which its inventory has ended.
    latest: Option<(Timestamp, GroupsHealth)>,
    is_refreshing: bool,
}

impl LastHealth {
    pub(crate) fn on(host: &Host) -> &HealthCache {
        host.features.get()
    }
}

pub(crate) type HealthCache = watch::Sender<LastHealth>;

/// The last verdict and its age. Begins an inventory if that is old. `None` on a node that knows of no groups.
pub(super) fn last_health(replica: &Replica) -> Option<(Duration, GroupsHealth)> {
    let (host, now) = (&replica.host, replica.host.env.now());
    if !has_plan(replica) && host.group_statuses().is_empty() {
        return None;
    }
    let should_refresh = LastHealth::on(host).send_if_modified(|last| {
        let is_fresh = last.latest.as_ref().is_some_and(|(at, _)| now.since(*at) < MAX_AGE);
        !is_fresh && !std::mem::replace(&mut last.is_refreshing, true)
    });
    if should_refresh {
        let (node, closing) = (replica.borrowed(), host.reached(Phase::Closing));
        host.env.spawn("verdict", async move {
            let latest = tokio::select! {
                biased;
                () = closing => None,
                health = groups_health(&node, INVENTORY_TIMEOUT) => Some((node.host.env.now(), health)),
            };
            LastHealth::on(&node.host).send_replace(LastHealth { latest, is_refreshing: false });
        });
    }
    LastHealth::on(host).borrow().latest.as_ref().map(|(at, health)| (now.since(*at), health.clone()))
}

/// Gives a new inventory a short time to end.
#[cfg(feature = "routes")]
pub(crate) async fn refresh_health(node: &Replica) {
    last_health(node);
    let mut last = LastHealth::on(&node.host).subscribe();
    let ended = async { drop(last.wait_for(|last| !last.is_refreshing).await) };
    // After that time, the metrics show the one before.
    let _ = node.host.env.timeout(REFRESH_TIMEOUT, ended).await;
}
