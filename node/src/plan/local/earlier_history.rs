//! Decides which new groups may have had an earlier history. Their fencing tokens must exceed those of that history.

use openraft_adapters::LEAST_TERM_AFTER_CUT;

use super::Planning;

impl Planning {
    /// Whether `group`, which is about to be created, may have existed before. `term` is the current term of group 0.
    ///
    /// This holds for every group of a restored or recovered cluster, whose data may predate the group. It also holds for
    /// a group that an operator has allowed to restart empty, or that was added to a running plan.
    pub(crate) fn may_have_history(&self, term: u64, group: u64) -> bool {
        term >= LEAST_TERM_AFTER_CUT || self.group_row(group).is_some_and(|row| row.emptied_by.is_some())
    }
}
