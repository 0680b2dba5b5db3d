//! Probes the nodes that lead this node's groups. The leader of a quiescent group sends almost no heartbeats,
//! so the replicas would take minutes to notice that it has failed.
//!
//! Also probes the nodes that are unreachable for this node's leaders. Those leaders sleep, and would take
//! minutes to notice that their follower is back.

use std::sync::Arc;
use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{GroupQuestion, GroupReply, RaftTypeConfig};
use openraft_engine::{Replica, StoreId};

use crate::erased::raft::Action;
use crate::lifecycle::replicas::Replicas;
use crate::parts::OWN_GROUP;
use crate::upkeep::lost_groups::LostGroups;
use crate::upkeep::round::UpkeepRound;
use crate::upkeep::survey::{Neighbour, SurveyCache};

/// How long a node may take to answer, unless this one is starved of processor time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it may take then. A round waits for all answers, so one silent node delays the probes of the others.
const STARVED_ANSWER_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// After this many consecutive unanswered probes, a node counts as failed.
const MISSES: u32 = 2;
/// How many groups one probe names, and how many leaders its reply wakes. The next probe continues with the
/// following groups.
const PAGE_SIZE: usize = 1_000;
/// How many leaders are woken together when a follower is back, and the pause between such batches.
const WAKE_BATCH_SIZE: usize = 64;
const WAKE_PAUSE: Duration = Duration::from_millis(25);

/// Spawns the task, which ends when the groups shut down. It is separate from the main task, whose work is
/// slow precisely when a node has failed.
pub(super) fn spawn<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    surveys: Arc<SurveyCache<C>>,
    lost: Arc<LostGroups>,
) {
    let weak = Arc::downgrade(replicas);
    let env = replicas.parts.env.clone();
    replicas.parts.env.spawn("group-watch", async move {
        let mut watched = Watched(LiteMap::new());
        while let Some(UpkeepRound { replicas, .. }) = &UpkeepRound::next(&weak, &env).await {
            // The replicas of a store that was rolled back are quarantined, and elect nobody.
            if !replicas.parts.store.is_set_back()
                && let Ok(doubted) = replicas.changes.until_stopped(watched.ask_all(replicas, &surveys)).await
            {
                lost.doubt(doubted);
            }
        }
    });
}

/// What is known of the watched nodes.
struct Watched<C: RaftTypeConfig>(LiteMap<C::NodeId, WatchedNode>);

#[derive(Default)]
struct WatchedNode {
    /// The random id of its process, once it has responded.
    process: Option<u128>,
    misses: u32,
    /// The first group that the next probe names.
    next_named: u64,
    /// The first group whose leader is woken after the next answer.
    next_woken: u64,
}

impl<C: RaftTypeConfig> Watched<C> {
    /// Probes each watched node once, and alerts the replicas whose leader may have failed. Returns their
    /// groups.
    async fn ask_all(&mut self, replicas: &Replicas<C>, surveys: &SurveyCache<C>) -> Vec<u64> {
        let survey = surveys.current(replicas);
        self.0.retain(|id, _| survey.neighbours.contains_key(id));
        let requests = survey.neighbours.iter().map(|(id, neighbour)| {
            let led = next_page(&neighbour.leads, &mut self.0.entry(*id).or_default().next_named).to_vec();
            let me = Replica { node_id: replicas.parts.node_id, store_id: StoreId(0) };
            let request = replicas.peers().question(OWN_GROUP, None, me, GroupQuestion::Alive { led });
            ((Some(*id), neighbour.address.clone()), request)
        });
        let requests = requests.collect();
        let timeout = replicas.min_timeout().clamp(ANSWER_TIMEOUT, STARVED_ANSWER_TIMEOUT_MAX);
        let answers = replicas.peers().ask_all(requests, timeout).await;
        let mut doubted = Vec::new();
        let mut woken = Vec::new();
        for ((&id, Neighbour { leads: groups, absent, .. }), answer) in survey.neighbours.iter().zip(answers)
        {
            let known = self.0.entry(id).or_default();
            match answer {
                Some(GroupReply::Alive { process, not_led }) => {
                    known.misses = 0;
                    woken.extend(next_page(absent, &mut known.next_woken));
                    if known.process.replace(process).is_some_and(|before| before != process) {
                        tracing::info!(node = %id, "a node has restarted: checking the leaders of the groups that it led");
                        doubted.extend(groups);
                    } else {
                        doubted.extend(not_led);
                    }
                }
                _ => {
                    known.misses += 1;
                    if known.misses == MISSES && !groups.is_empty() {
                        tracing::info!(
                            node = %id, groups = groups.len(),
                            "a node is not responding: its groups will elect new leaders"
                        );
                    }
                    if known.misses >= MISSES {
                        doubted.extend(groups);
                    }
                }
            }
        }
        // They do not all campaign at the same time, because a campaign needs a ticket.
        for running in replicas.running_of(&doubted) {
            // A replica that has ended needs no leader.
            let _ = running.raft.trigger(Action::DoubtLeader).await;
        }
        for batch in woken.chunks(WAKE_BATCH_SIZE) {
            for running in replicas.running_of(batch) {
                // A replica that has ended has no followers.
                let _ = running.raft.trigger(Action::Heartbeat).await;
            }
            replicas.parts.env.sleep(WAKE_PAUSE).await;
        }
        doubted
    }
}

/// Up to [`PAGE_SIZE`] of `groups`, starting at the group `next`. Advances `next` past them, or resets it if
/// they are the last.
fn next_page<'a>(groups: &'a [u64], next: &mut u64) -> &'a [u64] {
    let remaining = &groups[groups.partition_point(|group| group < next)..];
    *next = remaining.get(PAGE_SIZE).copied().unwrap_or(0);
    &remaining[..remaining.len().min(PAGE_SIZE)]
}
