//! Creates a replica in two phases: first claim a new store id in the plan, then create the replica with that id.
//!
//! The claim ties the replica to this node's store in group 0. If the node loses its disk and the cluster removes it, the
//! claim becomes void, which lets the group remove the replica. A store id is never claimed twice.

use openraft_adapters::PlanEdit;
use openraft_engine::{BasicNode, ClusterId, StoreId};

use super::errors::{RoundError, StepError};
use crate::erased::groups::AnyGroups;
use crate::plan::decide::steps::{Me, Step};
use crate::plan::stored::rows::{GroupRow, Seat, Stage, draw};
use crate::plan::stored::view::PlanView;

/// A replica that this node will create once the plan has its claim.
pub(super) struct NewReplica {
    pub(super) group: u64,
    group_id: ClusterId,
    store: StoreId,
    /// The members to ask for admission. Empty if this replica starts the group.
    members: Vec<BasicNode>,
    /// Whether it becomes a voter automatically, which is safe only in an incomplete group.
    ///
    /// In a complete group, the leader's reconciler promotes it, because only that knows whether the cluster has removed
    /// this node in the meantime. An incomplete group would restart under a new id in that case.
    promote: bool,
}

impl NewReplica {
    /// Chooses the ids for a [`Step::Found`] or [`Step::Join`]. Also returns the edit that claims the replica.
    pub(super) fn claim(
        view: &PlanView,
        group: u64,
        mut row: GroupRow,
        me: Me,
        step: &Step,
    ) -> Result<(PlanEdit, Self), RoundError> {
        debug_assert!(me.is_up, "node {} claims a replica of group {group} although it is not up", me.id);
        debug_assert_eq!(view.claimed(&row, me.id), None, "node {} claims group {group} twice", me.id);
        debug_assert!(row.recovery_in(me.cluster_id).is_none(), "group {group} is being recovered: {row:?}");

        let store = StoreId(draw().map_err(RoundError::Random)?);
        let promote = !row.is_complete();
        let replica = match (step, row.id()) {
            (Step::Join(holders), Some(group_id)) => {
                let addresses = holders.iter().filter_map(|node| view.address_of(*node));
                Self { group, group_id, store, members: addresses.map(BasicNode::new).collect(), promote }
            }
            (Step::Found, None) => {
                let group_id = row.next_id(draw().map_err(RoundError::Random)?);
                row.stage = Stage::Created(group_id);
                row.seats = vec![Seat { node: me.id, store, votes: true }];
                Self { group, group_id, store, members: Vec::new(), promote }
            }
            _ => unreachable!("{step:?} is no step of a node without a replica of {row:?}"),
        };
        let edit = view.set_group(group, &row.with_claim(me.claim(store)));
        Ok((edit, replica))
    }

    pub(super) fn is_claimed_in(&self, view: &PlanView, me: Me) -> bool {
        view.group(self.group).is_some_and(|row| view.claimed(&row, me.id) == Some(self.store))
    }

    /// Creates the replica. A confirmed plan must have shown its [claim](Self::is_claimed_in).
    pub(super) async fn create(self, groups: &dyn AnyGroups) -> Result<(), StepError> {
        let Self { group, group_id, store, members, promote } = self;
        groups.create_assigned(group, group_id, store, members, promote).await?;
        Ok(())
    }
}
