//! Which nodes fail together. A node without a zone is assumed to fail independently of all others.

use std::collections::BTreeMap;

use crate::plan::stored::view::PlanView;

/// The zone of each member that has one.
pub(crate) struct Zones(BTreeMap<u64, String>);

impl Zones {
    pub(crate) fn of(view: &PlanView) -> Self {
        Self(view.node_ids().filter_map(|node| Some((node, view.node(node)?.zone?))).collect())
    }

    /// How many nodes in `among` are in the same zone as `node`, not counting `node` itself.
    pub(crate) fn crowding<'a>(&self, node: u64, among: impl IntoIterator<Item = &'a u64>) -> usize {
        let Some(zone) = self.0.get(&node) else { return 0 };
        among.into_iter().filter(|other| **other != node && self.0.get(other) == Some(zone)).count()
    }
}
