//! Caches the cluster's health status for the metrics. Computing it needs an answer from every member, and a
//! member that hangs must not delay the metrics. So a scrape starts a new inventory, and shows the last
//! completed one.

use std::time::Duration;

use openraft_engine::Timestamp;
use tokio::sync::watch;

use crate::cluster::inventory::INVENTORY_TIMEOUT;
use crate::cluster::inventory::health::{GroupsHealth, groups_health};
use crate::host::replica::Replica;
use crate::host::{Host, Phase};
use crate::plan::local::guards::has_plan;

/// A status that is younger than this is shown without a new inventory.
const MAX_AGE: Duration = Duration::from_secs(1);
/// How long the metrics route waits for a new inventory.
#[cfg(feature = "routes")]
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(crate) struct LastHealth {
    /// The last status, and when its inventory completed.
    latest: Option<(Timestamp, GroupsHealth)>,
    is_refreshing: bool,
}

impl LastHealth {
    pub(crate) fn on(host: &Host) -> &HealthCache {
        host.features.get()
    }
}

pub(crate) type HealthCache = watch::Sender<LastHealth>;

/// Returns the age and value of the last health status, and starts an inventory if it is out of date. Returns
/// `None` if there is none yet, or if the node knows of no groups.
pub(super) fn last_health(replica: &Replica) -> Option<(Duration, GroupsHealth)> {
    let host = &replica.host;
    let now = host.env.now();
    if !has_plan(replica) && host.group_statuses().is_empty() {
        return None;
    }
    let should_refresh = LastHealth::on(host).send_if_modified(|last| {
        let is_fresh = last.latest.as_ref().is_some_and(|(completed, _)| now.since(*completed) < MAX_AGE);
        if is_fresh || last.is_refreshing {
            return false;
        }
        last.is_refreshing = true;
        true
    });
    if should_refresh {
        let node = replica.borrowed();
        let closing = host.reached(Phase::Closing);
        host.env.spawn("verdict", async move {
            let latest = tokio::select! {
                biased;
                () = closing => None,
                health = groups_health(&node, INVENTORY_TIMEOUT) => Some((node.host.env.now(), health)),
            };
            LastHealth::on(&node.host).send_replace(LastHealth { latest, is_refreshing: false });
        });
    }
    LastHealth::on(host)
        .borrow()
        .latest
        .as_ref()
        .map(|(completed, health)| (now.since(*completed), health.clone()))
}

/// Starts an inventory if needed, and waits briefly for it to complete.
#[cfg(feature = "routes")]
pub(crate) async fn refresh_health(node: &Replica) {
    last_health(node);
    let mut last = LastHealth::on(&node.host).subscribe();
    let ended = async { drop(last.wait_for(|last| !last.is_refreshing).await) };
    // On a timeout, the metrics show the previous status.
    let _ = node.host.env.timeout(REFRESH_TIMEOUT, ended).await;
}
