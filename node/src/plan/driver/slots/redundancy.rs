//! Checks that slots will have as many copies in their new group as they had in the old one.
//!
//! The new group needs as many voters as the plan asks for, or as the old group has replicas, whichever is fewer. The plan
//! only says whom to ask. A voter counts once it has answered a linearizable read, because it has then applied, and so
//! stored, everything that its group had committed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::error::VoterShortage;
use crate::host::replica::Replica;
use crate::plan::local::calls::ask_node;
use crate::plan::stored::messages::{Call, Survey};
use crate::plan::stored::view::PlanView;

/// How long a voter may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The step that the check guards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Before {
    /// A node that is down in both groups counts too, because it would miss new writes in either one. So slots can move
    /// while a node is down, and only the deletion waits for it.
    Freeze,
    /// Only voters that have caught up count.
    Deletion,
}

/// Fails unless group `to` has enough voters to take over rows from group `from`. Returns as soon as enough have answered.
pub(super) async fn check(
    node: &Replica,
    view: &PlanView,
    from: u64,
    to: u64,
    before: Before,
) -> Result<(), VoterShortage> {
    let old_replicas = view.holders(&view.group(from).unwrap_or_default());
    let needed = old_replicas.len().min(view.layout.replicas.into());
    let probe = Probe { node, view, from, to, before, old_replicas };

    let mut answers = FuturesUnordered::new();
    for voter in view.voters(to) {
        answers.push(probe.counts(voter).map(move |counts| (voter, counts)).boxed());
    }
    let mut counted = 0;
    let mut lagging = BTreeSet::new();
    while counted < needed {
        match answers.next().await {
            Some((_, true)) => counted += 1,
            Some((voter, false)) => {
                lagging.insert(voter);
            }
            None if lagging.is_empty() => return Err(VoterShortage::TooFew { group: to, counted, needed }),
            None => return Err(VoterShortage::Lagging { group: to, needed, lagging }),
        }
    }
    Ok(())
}

/// Asks the voters of group `to`, each on its own.
struct Probe<'a> {
    node: &'a Replica,
    view: &'a PlanView,
    from: u64,
    to: u64,
    before: Before,
    /// The nodes that have a replica of group `from`.
    old_replicas: Vec<u64>,
}

impl Probe<'_> {
    /// Whether `voter` counts as a copy in the new group.
    async fn counts(&self, voter: u64) -> bool {
        if self.has_caught_up(self.to, voter).await {
            return true;
        }
        match self.before {
            Before::Freeze => {
                self.old_replicas.contains(&voter) && !self.has_caught_up(self.from, voter).await
            }
            Before::Deletion => false,
        }
    }

    /// Whether the replica of `group` on node `replica` answers a linearizable read in time.
    async fn has_caught_up(&self, group: u64, replica: u64) -> bool {
        let read = Call::Survey(Vec::new());
        ask_node::<Survey>(self.node, self.view, (group, replica), read, CATCH_UP_TIMEOUT).await.is_ok()
    }
}
