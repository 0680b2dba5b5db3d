//! Where removed nodes are that groups still have as members. A recovery is refused while one of them answers.

use std::collections::{BTreeMap, BTreeSet};

use crate::host::replica::Replica;
use crate::members::census::{CENSUS_WITHIN, Census};
use crate::plan::view::View;

/// The address of the removed `node`. If another node has joined under its id, the plan has the address of that
/// one, and only the replicas in `census` know the earlier one.
pub(super) fn address(view: &View, census: &Census, node: u64) -> Option<String> {
    if view.store_of(node).is_none() {
        return view.last_address_of(node);
    }
    let mut replicas = census.answers.values().flat_map(|holdings| &holdings.groups);
    replicas.find_map(|held| held.elsewhere.get(&node)).cloned()
}

/// The addresses of all such nodes.
pub(super) async fn addresses(asker: &Replica, view: &View) -> BTreeMap<u64, String> {
    let mut removed = BTreeSet::new();
    for (_, row) in view.groups() {
        removed.extend(row.seats.iter().filter(|seat| view.is_void(&row, seat)).map(|seat| seat.node));
    }
    let census = match removed.iter().any(|node| view.store_of(*node).is_some()) {
        true => asker.census(None, CENSUS_WITHIN).await,
        false => Census::default(),
    };
    removed.into_iter().filter_map(|node| Some((node, address(view, &census, node)?))).collect()
}
