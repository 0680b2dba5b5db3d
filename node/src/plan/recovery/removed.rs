//! Where removed nodes are that groups still have as members. A recovery is refused while one of them answers.

use std::collections::{BTreeMap, BTreeSet};

use super::order::LostState;
use crate::host::replica::Replica;
use crate::members::census::{CENSUS_WITHIN, Census};
use crate::members::holdings::Holdings;
use crate::members::sets::named;
use crate::plan::rows::GroupRow;
use crate::plan::view::View;

/// Where the removed `node` may be. If another node has joined under its id, the plan has the address of that
/// one, and only the replicas in `census` know earlier ones.
pub(super) fn addresses_of(view: &View, census: &Census, node: u64) -> Vec<String> {
    let replicas = census.answers.values().flat_map(|holdings| &holdings.groups);
    let known = replicas.filter_map(|held| held.elsewhere.get(&node)).cloned();
    let last = view.last_address_of(node).filter(|_| view.store_of(node).is_none());
    known.chain(last).collect::<BTreeSet<_>>().into_iter().collect()
}

fn void_seats(view: &View, row: &GroupRow) -> Vec<u64> {
    row.seats.iter().filter(|seat| view.is_void(row, seat)).map(|seat| seat.node).collect()
}

/// All such nodes, with each of their addresses.
pub(super) async fn addresses(asker: &Replica, view: &View) -> Vec<(u64, String)> {
    let removed: BTreeSet<u64> = view.groups().flat_map(|(_, row)| void_seats(view, &row)).collect();
    let census = match removed.iter().any(|node| view.store_of(*node).is_some()) {
        true => asker.census(None, CENSUS_WITHIN).await,
        false => Census::default(),
    };
    let mut all = Vec::new();
    for node in removed {
        all.extend(addresses_of(view, &census, node).into_iter().map(|address| (node, address)));
    }
    all
}

/// Puts together what answers at the addresses of each node. `None` stands for a process that does not say what
/// it has, and counts before any other answer.
pub(super) fn merged(answers: Vec<Option<(u64, Option<Holdings>)>>) -> BTreeMap<u64, Option<Holdings>> {
    let mut merged: BTreeMap<u64, Option<Holdings>> = BTreeMap::new();
    for (node, found) in answers.into_iter().flatten() {
        if found.as_ref().is_some_and(|found| found.id != node) {
            continue;
        }
        match (merged.get_mut(&node), found) {
            (Some(Some(before)), Some(found)) => before.groups.extend(found.groups),
            (Some(None), _) => {}
            (_, found) => _ = merged.insert(node, found),
        }
    }
    merged
}

/// A further sentence for a group that may be recovered, if one of its removed members could not be asked.
pub(super) fn unasked(view: &View, census: &Census, row: &GroupRow, state: LostState) -> String {
    let mut nodes: BTreeSet<u64> = void_seats(view, row).into_iter().collect();
    nodes.retain(|node| view.store_of(*node).is_some() && addresses_of(view, census, *node).is_empty());
    if nodes.is_empty() || !matches!(state, LostState::Recoverable | LostState::NothingLeft) {
        return String::new();
    }
    format!(
        ". The cluster has {} with another store now, and knows no other address: make sure that no earlier machine \
         still runs, or the group goes on there too",
        named("node", &nodes)
    )
}
