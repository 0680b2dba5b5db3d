//! Where the replicas and the leaders of many groups should be: calculations without I/O.

use std::collections::{BTreeMap, BTreeSet};

/// For each group, the nodes that have a replica. The first one should lead.
pub type Placement<NID> = BTreeMap<u64, Vec<NID>>;

/// The voter that should lead a group. If all groups have the same voters and consecutive numbers, each voter
/// leads the same number of them. The result depends on the group alone, so the nodes need not agree on it.
///
/// ```
/// use std::collections::BTreeSet;
/// use openraft_multi::preferred_leader;
///
/// let voters = BTreeSet::from([1, 2, 3]);
/// let leaders: Vec<u64> = (1..=6).filter_map(|group| preferred_leader(group, &voters)).collect();
/// assert_eq!(leaders, [2, 3, 1, 2, 3, 1]);
/// ```
pub fn preferred_leader<NID: Copy>(group: u64, voters: &BTreeSet<NID>) -> Option<NID> {
    let position = group.checked_rem(voters.len() as u64)?;
    voters.iter().nth(usize::try_from(position).ok()?).copied()
}

/// Rebalances the groups in `before` over `nodes`, so that each has `replicas` replicas (or one on every
/// node, if there are fewer nodes), all nodes have about the same number of replicas, and all lead about the
/// same number of groups. As many replicas as possible stay where they are. A new group has no nodes in
/// `before`.
///
/// ```
/// use std::collections::{BTreeMap, BTreeSet};
/// use openraft_multi::place;
///
/// let new: BTreeMap<u64, Vec<u64>> = (1..=4).map(|group| (group, Vec::new())).collect();
/// let placed = place(&new, &BTreeSet::from([1, 2, 3, 4]), 3);
/// let of_node_1 = placed.values().filter(|nodes| nodes.contains(&1)).count();
/// assert_eq!(of_node_1, 3);
/// ```
#[doc(alias = "rebalance")]
pub fn place<NID: Ord + Copy>(
    before: &Placement<NID>,
    nodes: &BTreeSet<NID>,
    replicas: usize,
) -> Placement<NID> {
    let replicas = replicas.clamp(1, nodes.len().max(1));
    let mut load: BTreeMap<NID, usize> = nodes.iter().map(|node| (*node, 0)).collect();
    let mut placed: Placement<NID> = BTreeMap::new();
    for (group, old) in before {
        let kept: Vec<NID> = old.iter().filter(|node| nodes.contains(node)).copied().take(replicas).collect();
        for node in &kept {
            *load.entry(*node).or_default() += 1;
        }
        placed.insert(*group, kept);
    }
    for members in placed.values_mut() {
        while members.len() < replicas {
            let free = load.iter().filter(|(node, _)| !members.contains(node));
            let Some(node) = free.min_by_key(|(_, count)| **count).map(|(node, _)| *node) else { break };
            members.push(node);
            *load.entry(node).or_default() += 1;
        }
    }
    // Move replicas from the fullest nodes to the emptiest ones.
    while let Some((from, to)) = uneven(&load) {
        let movable = placed.values_mut().find(|members| members.contains(&from) && !members.contains(&to));
        let Some(members) = movable else { break };
        members.iter_mut().filter(|node| **node == from).for_each(|node| *node = to);
        *load.entry(from).or_default() -= 1;
        *load.entry(to).or_default() += 1;
    }
    spread_leaders(&mut placed, nodes);
    placed
}

/// The nodes with the highest and the lowest count, if these differ by more than one.
fn uneven<NID: Ord + Copy>(counts: &BTreeMap<NID, usize>) -> Option<(NID, NID)> {
    let (fullest, high) = counts.iter().max_by_key(|(_, count)| **count)?;
    let (emptiest, low) = counts.iter().min_by_key(|(_, count)| **count)?;
    (*high > low + 1).then_some((*fullest, *emptiest))
}

/// Moves another member to the front of a group's list wherever that evens out the number of groups that each
/// node leads.
fn spread_leaders<NID: Ord + Copy>(placed: &mut Placement<NID>, nodes: &BTreeSet<NID>) {
    let mut leads: BTreeMap<NID, usize> = nodes.iter().map(|node| (*node, 0)).collect();
    for members in placed.values() {
        if let Some(count) = members.first().and_then(|first| leads.get_mut(first)) {
            *count += 1;
        }
    }
    // Each change makes the counts more even, so this ends.
    let mut changed = true;
    while changed {
        changed = false;
        for members in placed.values_mut() {
            let Some(best) = (0..members.len()).min_by_key(|position| count_of(&leads, &members[*position]))
            else {
                continue;
            };
            if count_of(&leads, &members[best]) + 1 < count_of(&leads, &members[0]) {
                *leads.entry(members[0]).or_default() -= 1;
                *leads.entry(members[best]).or_default() += 1;
                members.swap(0, best);
                changed = true;
            }
        }
    }
}

fn count_of<NID: Ord>(counts: &BTreeMap<NID, usize>, node: &NID) -> usize {
    counts.get(node).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(from: u64, to: u64) -> BTreeSet<u64> {
        (from..=to).collect()
    }

    fn new(groups: u64) -> Placement<u64> {
        (1..=groups).map(|group| (group, Vec::new())).collect()
    }

    /// The difference between the highest and the lowest number of replicas, and of leaderships.
    fn differences(placed: &Placement<u64>, nodes: &BTreeSet<u64>) -> (usize, usize) {
        let of = |count: &dyn Fn(u64) -> usize| {
            let counts: Vec<usize> = nodes.iter().map(|node| count(*node)).collect();
            counts.iter().max().unwrap() - counts.iter().min().unwrap()
        };
        (
            of(&|node| placed.values().filter(|members| members.contains(&node)).count()),
            of(&|node| placed.values().filter(|members| members[0] == node).count()),
        )
    }

    #[test]
    fn replicas_and_leaders_are_even_for_every_size() {
        for size in 1..=9 {
            for groups in [1, 2, 7, 16, 100] {
                for replicas in 1..=5 {
                    let nodes = numbers(1, size);
                    let placed = place(&new(groups), &nodes, replicas);
                    for members in placed.values() {
                        assert_eq!(members.iter().collect::<BTreeSet<_>>().len(), replicas.min(nodes.len()));
                    }
                    let (replicas_differ, leaders_differ) = differences(&placed, &nodes);
                    assert!(replicas_differ <= 1, "{size} nodes, {groups} groups: {placed:?}");
                    assert!(leaders_differ <= 2, "{size} nodes, {groups} groups: {placed:?}");
                }
            }
        }
    }

    #[test]
    fn a_new_node_gets_its_share_and_nothing_else_moves() {
        let before = place(&new(16), &numbers(1, 3), 3);
        let after = place(&before, &numbers(1, 4), 3);
        assert_eq!(differences(&after, &numbers(1, 4)).0, 0);
        let moved: usize = after
            .iter()
            .map(|(group, now)| now.iter().filter(|node| !before[group].contains(node)).count())
            .sum();
        assert_eq!(moved, 12, "48 replicas on four nodes");
        assert_eq!(place(&after, &numbers(1, 4), 3), after, "a second call changes nothing");
    }

    #[test]
    fn the_replicas_of_a_lost_node_go_to_the_others() {
        let before = place(&new(16), &numbers(1, 4), 3);
        let after = place(&before, &numbers(2, 4), 3);
        for (group, members) in &after {
            assert_eq!(members.iter().copied().collect::<BTreeSet<_>>(), numbers(2, 4));
            assert!(before[group].iter().filter(|node| **node != 1).all(|node| members.contains(node)));
        }
    }
}
