use maplit::btreeset;

use openraft_client::Consistency;

use super::*;
use crate::base::sets::named;
use crate::base::status::Verdict;
use crate::host::group_info::GroupInfo;
use crate::host::quarantine::Quarantine;

/// The members 1 to `count`, of which the `answering` ones answer. The store of each node has its id as its
/// number.
pub(crate) fn cluster(count: u64, answering: &[u64]) -> Inventory {
    let answer = |id: &u64| {
        (*id, NodeInventory { id: *id, store_id: store(*id), can_rejoin: true, ..NodeInventory::default() })
    };
    Inventory {
        membership: None,
        members: (1..=count).map(|id| (id, (store(id), format!("host:{id}")))).collect(),
        voter_sets: vec![(1..=count).collect()],
        app_version: 0,
        has_leader: true,
        planned: BTreeMap::new(),
        answers: answering.iter().map(answer).collect(),
        lag: Lag::default(),
    }
}

pub(crate) fn store(number: u64) -> StoreId {
    StoreId(number.into())
}

impl Inventory {
    /// Gives each of the `voters` that answers a replica of `group`. All take the first voter for the leader.
    pub(crate) fn with(mut self, group: u64, voters: &[u64]) -> Self {
        for (id, node_inventory) in self.answers.iter_mut().filter(|(id, _)| voters.contains(id)) {
            let role = if *id == voters[0] { "leader" } else { "follower" }.to_owned();
            let (leader, applied_index) = (Some(voters[0]), Some(5));
            node_inventory.groups.push(HeldReplica {
                info: GroupInfo {
                    group,
                    role,
                    leader,
                    applied_index,
                    voters: voters.to_vec(),
                    ..GroupInfo::default()
                },
                group_id: Some(ClusterId(voters[0].into())),
                store_id: Some(store(*id)),
                stores: voters.iter().map(|id| (*id, store(*id))).collect(),
                voter_sets: vec![voters.iter().copied().collect()],
                is_planned: false,
                ..HeldReplica::default()
            });
        }
        self
    }

    /// Lets the plan have a group that [`with`](Self::with) has made, with three replicas.
    fn planning(mut self, group: u64, voters: &[u64]) -> Self {
        let id = Some(ClusterId(voters[0].into()));
        self.planned.insert(
            group,
            Planned { id, holders: voters.to_vec(), replicas: 3, is_settled: true, ..Planned::default() },
        );
        self
    }

    pub(crate) fn changed(mut self, id: u64, change: impl FnOnce(&mut NodeInventory)) -> Self {
        change(self.answers.get_mut(&id).unwrap());
        self
    }

    /// As if all nodes ran release 0.2.0.
    pub(crate) fn of_the_earlier_release(mut self) -> Self {
        for held in self.answers.values_mut().flat_map(|node_inventory| &mut node_inventory.groups) {
            *held = HeldReplica { info: held.info.clone(), ..HeldReplica::default() };
        }
        self
    }

    fn needs(&self, id: u64) -> Vec<u64> {
        self.endangered_by(&btreeset! { id }).into_iter().collect()
    }
}

#[test]
fn a_group_needs_a_voter_without_which_the_members_that_answer_are_no_majority() {
    let inventory =
        cluster(5, &[1, 2, 3, 4]).with(7, &[1, 2, 3]).with(8, &[1, 2, 5]).with(9, &[3]).with(10, &[3, 4]);
    let needed = |inventory: &Inventory| [1, 2, 3, 4, 5].map(|id| inventory.needs(id));
    let expected = [vec![8], vec![8], vec![9, 10], vec![10], vec![]];
    assert_eq!(needed(&inventory), expected);
    assert_eq!(needed(&inventory.of_the_earlier_release()), expected);
}

#[test]
fn a_voter_counts_only_in_the_cluster_on_the_named_store_and_while_it_takes_part() {
    let sound = || cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3]);
    assert!(sound().needs(1).is_empty());
    let mut removed = sound();
    removed.members.remove(&3);
    for inventory in [
        removed,
        sound().changed(3, |node| node.groups.clear()),
        sound().changed(3, |node| node.groups[0].store_id = Some(store(99))),
        sound().changed(3, |node| node.groups[0].quarantine = Some(Quarantine::SetBack)),
        sound().changed(3, |node| node.groups[0].info.role = "stopped".to_owned()),
    ] {
        assert_eq!(inventory.needs(1), [7], "{inventory:?}");
    }
}

#[test]
fn a_group_needs_the_voters_of_its_last_membership_although_a_replica_without_it_has_answered_later() {
    let mut inventory = cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3]);
    for (id, index, applied) in [(1, 6, 4), (2, 3, 4), (3, 3, 5)] {
        inventory = inventory.changed(id, |node| {
            let held = &mut node.groups[0];
            (held.membership, held.info.applied_index) = (Some(LogId::new(1, 1, index)), Some(applied));
        });
    }
    assert!(inventory.needs(2).is_empty());
    let shrinks = |node: &mut NodeInventory| node.groups[0].voter_sets.push(btreeset! { 1, 2 });
    assert_eq!(inventory.changed(1, shrinks).needs(2), [7]);
}

#[test]
fn during_a_change_a_group_needs_a_majority_of_both_voter_sets() {
    let joint = |node: &mut NodeInventory| node.groups[0].voter_sets.insert(0, btreeset! { 1 });
    assert_eq!(cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3]).changed(1, joint).needs(1), [7]);
}

#[test]
fn a_replica_that_does_not_start_is_needed_if_it_is_the_only_copy() {
    let info = GroupInfo { group: 7, role: "failed".to_owned(), ..GroupInfo::default() };
    let failed = |node: &mut NodeInventory| node.groups.push(HeldReplica { info, ..HeldReplica::default() });
    assert_eq!(cluster(3, &[1, 2, 3]).changed(2, failed).needs(2), [7]);
}

#[test]
fn a_leader_that_is_only_remembered_or_has_lost_its_majority_is_none() {
    let inventory = cluster(5, &[1, 2, 3]).with(7, &[1, 2, 4]).with(8, &[4, 1, 2]).with(9, &[1, 4, 5]);
    let health = inventory.health();
    assert_eq!(health.faults(), ["no leader in groups 8, 9; no response from nodes 4, 5"]);
    assert_eq!(inventory.of_the_earlier_release().health(), health);
}

#[test]
fn the_leader_of_a_twin_does_not_hide_that_the_first_group_has_none() {
    let health = cluster(3, &[1, 3]).with(7, &[2, 3]).with(7, &[1]).health();
    assert_eq!((health.groups, health.leaderless), (2, vec![7]));
}

#[test]
fn a_misfit_in_a_group_is_a_fault_although_the_group_has_a_leader() {
    let contradicted = |node: &mut NodeInventory| node.groups[0].quarantine = Some(Quarantine::Contradicted);
    let faults = cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3]).changed(3, contradicted).health().faults();
    assert!(
        matches!(&faults[..], [fault] if fault.starts_with("node 3 is quarantined in group 7")),
        "{faults:?}"
    );
}

#[test]
fn a_backup_takes_every_group_that_has_not_ended_or_is_refused() {
    let groups = |inventory: &Inventory, consistency| {
        inventory
            .sources(consistency, inventory.has_own_groups(), &BTreeSet::new())
            .map(|all| Vec::from_iter(all.into_keys()))
    };
    let refusal = |inventory: Inventory| groups(&inventory, Consistency::Linearizable).unwrap_err();
    let inventory = cluster(2, &[1, 2]).with(7, &[2]).with(8, &[1]);
    assert_eq!(groups(&inventory, Consistency::Linearizable), Ok(vec![7, 8]));
    let ended = inventory.changed(2, |node| node.groups[0].info.role = "destroyed".to_owned());
    assert_eq!(groups(&ended, Consistency::Linearizable), Ok(vec![8]));

    let without_majority = || cluster(3, &[1]).with(7, &[1, 2, 3]);
    assert!(refusal(without_majority()).contains("would be missing group 7"));
    assert_eq!(groups(&without_majority(), Consistency::Stale), Ok(vec![7]));
    assert!(
        refusal(cluster(2, &[1, 2]).with(7, &[1]).with(7, &[2])).contains("two groups have the number 7")
    );
    assert!(refusal(cluster(1, &[1]).with(7, &[1]).of_the_earlier_release()).contains("release 0.3.0"));
    let one_is_down = || cluster(3, &[1, 2]).with(7, &[1, 2, 3]);
    assert!(refusal(one_is_down()).contains("only on node 3"));
    assert_eq!(groups(&one_is_down().planning(7, &[1, 2, 3]), Consistency::Linearizable), Ok(vec![7]));
    assert!(
        refusal(one_is_down().planning(7, &[1, 2, 3]).planning(8, &[3])).contains("would be missing group 8")
    );
}

#[test]
fn a_backup_does_not_take_the_groups_of_silent_nodes_for_absent() {
    assert_eq!(cluster(5, &[1, 2, 3]).check_majority(), Ok(()));
    assert!(cluster(5, &[1, 2]).check_majority().unwrap_err().contains("from nodes 3, 4, 5"));

    assert!(!cluster(5, &[1, 2, 3]).has_own_groups());
    assert_eq!(
        cluster(5, &[1, 2, 3]).sources(Consistency::Linearizable, false, &BTreeSet::new()).map(drop),
        Ok(())
    );
    let take =
        |inventory: Inventory| inventory.sources(Consistency::Linearizable, true, &BTreeSet::new()).map(drop);
    assert!(take(cluster(5, &[1, 2, 3, 4]).with(7, &[4, 5])).is_err());
    assert!(take(cluster(5, &[1, 2, 3])).unwrap_err().contains("only on nodes 4, 5"));
    let all = || cluster(5, &[1, 2, 3, 4, 5]);
    assert!(take(all().changed(5, |node| node.store_id = store(9))).unwrap_err().contains("only on node 5"));
    assert_eq!(take(all()), Ok(()), "the group was destroyed");
}

#[test]
fn a_planned_group_without_a_majority_needs_only_the_voters_that_answer() {
    let inventory = cluster(5, &[1, 2, 3]).with(7, &[1, 4, 5]);
    assert_eq!(inventory.needs(4), [7]);
    let inventory = inventory.planning(7, &[1, 4, 5]);
    assert_eq!((inventory.needs(4), inventory.needs(1)), (vec![], vec![7]));
}

#[test]
fn the_verdict_is_that_of_the_worst_group() {
    let with = |answering| cluster(5, answering).with(7, &[1, 2, 3]).with(8, &[1, 4, 5]);
    let summaries =
        [&[1, 2, 3, 4, 5][..], &[1, 2, 3, 4], &[1, 2, 3], &[1, 2]].map(|it| with(it).health().summary);
    let expected = [
        "healthy: it can tolerate 1 node failure",
        "degraded: it cannot tolerate a node failure; too few replicas in groups 0, 8; \
         no response from node 5",
        "down: no leader in group 8; too few replicas in group 0; no response from nodes 4, 5",
        "down: no leader in groups 0, 8; too few replicas in group 7; no response from nodes 3, 4, 5",
    ];
    assert_eq!(summaries, expected.map(|words| format!("the cluster is {words}")));
    assert_eq!(cluster(5, &[1, 2, 3, 4, 5]).health().bears_failures, 2);
}

#[test]
fn a_planned_group_has_too_few_replicas_by_the_number_in_the_plan() {
    let health = |voters: &[u64], answering| {
        let mut inventory = cluster(4, answering).with(7, voters).planning(7, voters);
        inventory.planned.entry(7).and_modify(|planned| planned.is_settled = false);
        inventory.voter_sets = vec![btreeset! { 1, 2, 3 }];
        let health = inventory.health();
        (health.verdict, health.too_few_replicas, health.moving, health.bears_failures)
    };
    assert_eq!(health(&[1, 2], &[1, 2, 3, 4]), (Some(Verdict::Degraded), vec![7], vec![7], 0));
    assert_eq!(health(&[1, 2, 3, 4], &[1, 2, 3]), (Some(Verdict::Degraded), vec![], vec![7], 0));
}

#[test]
fn a_cluster_with_a_silent_learner_is_degraded() {
    let verdict = |answering| {
        Inventory { voter_sets: vec![btreeset! { 1, 2, 3 }], ..cluster(4, answering) }.health().verdict
    };
    assert_eq!(
        [verdict(&[1, 2, 3, 4]), verdict(&[1, 2, 3])],
        [Some(Verdict::Healthy), Some(Verdict::Degraded)]
    );
}

#[test]
fn of_many_groups_a_message_names_the_first() {
    assert!(named("group", &(1..=25).collect()).ends_with("19, 20 and 5 more"));
}

/// Nodes 1 to 3 have group 7. In `group`, their logs end at these indexes.
fn with_logs(group: u64, ends: [u64; 3]) -> Inventory {
    let mut inventory = cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3]);
    for (answer, end) in inventory.answers.values_mut().zip(ends) {
        let log = if group == 0 { &mut answer.last_log } else { &mut answer.groups[0].last_log };
        *log = Some(LogId::new(1, 1, end));
    }
    Inventory { lag: Lag::of(&inventory), ..inventory }
}

#[test]
fn a_voter_that_is_behind_adds_no_fault_tolerance_but_still_counts_for_a_removal() {
    for group in [0, 7] {
        let inventory = with_logs(group, [9, 9, 5]);
        let health = inventory.health();
        assert_eq!((health.verdict, health.bears_failures), (Some(Verdict::Degraded), 0));
        assert!(health.summary.ends_with("waiting for node 3 to catch up") && health.faults().is_empty());
        assert_eq!(health.needed_by, [(1, vec![group]), (2, vec![group]), (3, vec![])].into());
        assert!(inventory.needs(1).is_empty());
    }
}

#[test]
fn a_voter_is_not_behind_once_it_has_the_entries_that_it_lacked_at_first() {
    for (later_end, behind) in [(8, vec![3]), (9, vec![])] {
        let mut inventory = with_logs(7, [9, 9, 5]);
        inventory.lag.update(&with_logs(7, [90, 90, later_end]).answers[&3]);
        assert_eq!(inventory.health().behind, behind);
    }
}

#[test]
fn a_member_can_stop_if_each_of_its_groups_keeps_a_majority() {
    let inventory = cluster(5, &[1, 2, 3, 4]).with(7, &[1, 2, 3]).with(8, &[1, 2, 5]).with(9, &[3]);
    let expected = [(1, vec![8]), (2, vec![8]), (3, vec![9]), (4, vec![]), (5, vec![])];
    assert_eq!(inventory.health().needed_by, expected.into());
}

#[test]
fn an_isolated_node_or_a_failed_disk_makes_no_other_member_dispensable() {
    assert!(cluster(3, &[1]).health().needed_by.values().all(|groups| *groups == [0]));
    let unseen = cluster(5, &[1, 2, 3, 4]).planning(7, &[5]);
    assert_eq!(unseen.health().needed_by[&5], [7]);
    let failed = cluster(3, &[1, 2, 3]).changed(3, |node| node.shortages.failure = Some(String::new()));
    assert_eq!(failed.health().needed_by, [(1, vec![0]), (2, vec![0]), (3, vec![])].into());
}

#[test]
fn the_last_replica_of_a_group_that_the_plan_has_ended_is_not_needed() {
    let leftover = || cluster(3, &[1, 2, 3]).with(7, &[3, 4, 5]);
    let ending = |mut inventory: Inventory, id| {
        let planned = Planned { is_spare: true, obsolete: vec![ClusterId(id)], ..Planned::default() };
        inventory.planned.insert(7, planned);
        inventory
    };
    assert_eq!(leftover().needs(3), [7]);
    assert!(ending(leftover(), 3).needs(3).is_empty());
    assert_eq!(ending(leftover(), 9).needs(3), [7], "the plan has ended another group with this number");
    let serving = cluster(3, &[1, 2, 3]).with(7, &[3]);
    assert_eq!(ending(serving, 3).needs(3), [7], "it still has its majority");
}

#[test]
fn a_replaced_replica_is_needed_unless_its_successor_keeps_a_majority() {
    let recovered = |answering: &[u64], voters: &[u64]| {
        let mut inventory = cluster(5, answering).with(7, &[3, 8, 9]).with(7, voters).planning(7, voters);
        inventory.planned.get_mut(&7).unwrap().obsolete = vec![ClusterId(3)];
        inventory
    };
    assert!(recovered(&[1, 2, 3, 4], &[4]).needs(3).is_empty());
    assert_eq!(recovered(&[1, 2, 3], &[4]).needs(3), [7]);
    assert_eq!(recovered(&[1, 2, 3, 4], &[4, 5]).needs(3), [7]);
}

#[test]
fn a_replaced_replica_does_not_pass_for_a_copy_of_its_successor() {
    // Node 4 has lost its replica of the successor, or cannot say whose it is.
    let mut inventory = cluster(5, &[1, 2, 3]).with(7, &[3, 8, 9]).planning(7, &[4]);
    inventory.planned.get_mut(&7).unwrap().obsolete = vec![ClusterId(3)];
    assert_eq!(inventory.needs(4), [7]);
}

#[test]
fn a_backup_does_not_need_a_replica_from_before_a_recovery_of_a_group_that_is_gone() {
    let mut inventory =
        cluster(3, &[1, 2, 3]).with(7, &[3, 8, 9]).changed(3, |node| node.groups[0].is_planned = true);
    inventory
        .planned
        .insert(7, Planned { is_spare: true, obsolete: vec![ClusterId(3)], ..Planned::default() });
    assert_eq!(inventory.needed_groups(), BTreeSet::new());
}

#[test]
fn a_replica_of_a_merged_group_is_needed_while_its_slots_may_be_in_a_lost_group() {
    let mut inventory = cluster(6, &[1, 2, 3]).with(7, &[3, 8, 9]).planning(1, &[4, 5, 6]);
    inventory
        .planned
        .insert(7, Planned { is_spare: true, obsolete: vec![ClusterId(3)], ..Planned::default() });
    assert_eq!(inventory.needs(3), [7]);
}

#[test]
fn health_names_the_groups_whose_commands_cannot_see_the_application_version() {
    let mut inventory = cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3]).with(8, &[1, 2, 3]);
    for answer in inventory.answers.values_mut() {
        answer.groups[0].cluster_version = Some(ClusterVersion::VERSIONED_APPLY);
        answer.groups[1].cluster_version = Some(ClusterVersion::LARGE_SLOTS);
    }
    assert!(inventory.health().unraised.is_empty(), "group 0 sees version 0 too");
    inventory.app_version = 2;
    let unraised = inventory.health().unraised.concat();
    assert!(unraised.starts_with("the commands of group 8 still see application version 0"), "{unraised}");
}
