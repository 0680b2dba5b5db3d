//! The background maintenance of a node's groups. Four tasks each run a round every second, until the groups
//! shut down.

mod destroyed;
mod idle_logs;
pub(crate) mod leaders;
mod lost_groups;
mod removed;
mod restoring;
mod round;
mod stuck_disk;
pub(crate) mod survey;
mod versions;
mod watch;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft_adapters::RaftTypeConfig;

use crate::lifecycle::replicas::Replicas;
use crate::upkeep::destroyed::notify_former_members;
use crate::upkeep::idle_logs::IdleLogs;
use crate::upkeep::leaders::Leading;
use crate::upkeep::lost_groups::LostGroups;
use crate::upkeep::removed::delete_removed;
use crate::upkeep::round::UpkeepRound;
use crate::upkeep::survey::SurveyCache;
use crate::upkeep::versions::raise_versions;

/// How often, in rounds, the node resends notifications of destroyed groups, checks on groups with which it
/// has lost contact, and raises the versions of groups.
const NOTIFY_EVERY: u64 = 5;
/// How often, in rounds, the node checks for groups that another node should lead.
const SPREAD_EVERY: u64 = 10;

/// Spawns the tasks. They keep `surveys` up to date, and set `disk_is_stuck` while a write to the store is
/// taking too long.
pub(crate) fn spawn<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    surveys: Arc<SurveyCache<C>>,
    disk_is_stuck: Arc<AtomicBool>,
) {
    let lost = Arc::<LostGroups>::default();
    spawn_main_task(replicas, surveys.clone(), lost.clone());
    watch::spawn(replicas, surveys.clone(), lost);
    stuck_disk::spawn(replicas, surveys, disk_is_stuck);
    restoring::spawn(replicas);
}

/// Starts the task for all work that may wait for the disk or for other nodes.
fn spawn_main_task<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    surveys: Arc<SurveyCache<C>>,
    lost: Arc<LostGroups>,
) {
    let weak = Arc::downgrade(replicas);
    let env = replicas.parts.env.clone();
    replicas.parts.env.spawn("group-upkeep", async move {
        let mut leading = Leading::default();
        let mut logs = IdleLogs::new();
        for round in 0_u64.. {
            let Some(UpkeepRound { replicas, .. }) = &UpkeepRound::next(&weak, &env).await else { return };
            let work = async {
                // The records of a rolled-back store may be stale, and its logs may be the last copies.
                if replicas.parts.store.is_set_back() {
                    return;
                }
                replicas.clear_leftovers().await;
                delete_removed(replicas, &surveys).await;
                if round % NOTIFY_EVERY == 0 {
                    notify_former_members(replicas).await;
                    lost.check_lost_groups(replicas, &surveys);
                    raise_versions(replicas, &surveys).await;
                }
                if round % SPREAD_EVERY == 0 && replicas.parts.spread_leaders {
                    leading.spread(replicas).await;
                }
                logs.compact(replicas, round).await;
            };
            if replicas.changes.until_stopped(work).await.is_err() {
                return;
            }
        }
    });
}
