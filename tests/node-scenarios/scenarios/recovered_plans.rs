//! What a plan does after its cluster was recovered from what is left of its directories.

use std::sync::atomic::{AtomicU16, Ordering};

use openraft_adapters::simulation::sleep;
use openraft_node::{
    Combination, Consistency, GroupPlan, NodeBuilder, NodeState, OfApp, PlanStatus, RecoveryError, Survivor,
};
use openraft_node_simulation::Write;

use crate::plans::{check, fill, groups_on, settled, start};
use crate::tools::try_tool;
use crate::{Cluster, SECOND, file};

/// A cluster with a value in each group. All its nodes have lost power. Also returns the groups of node 1.
async fn stopped(nodes: u64, groups: u16) -> (Cluster, Vec<u64>) {
    let cluster = start(nodes, GroupPlan::new(groups, 3).repair_after(5 * SECOND), false).await;
    fill(&cluster.client(), 1..=groups.into()).await;
    let kept = groups_on(&settled(&cluster, 1, |_| true).await, 1);
    (1..=nodes).for_each(|id| cluster.crash(id));
    (cluster, kept)
}

async fn recover(cluster: &Cluster) -> Result<(), RecoveryError> {
    let recover = async {
        Survivor::open(Cluster::DIRECTORY).await?.prepare(None, Vec::new()).await?.carry_out().await
    };
    cluster.machine(1).start().run(recover).await.unwrap()?;
    cluster.restart(1).await.unwrap();
    Ok(())
}

fn plan(cluster: &Cluster) -> Option<PlanStatus> {
    cluster.look(1, |node| node.raft_node().plan()).unwrap()
}

async fn until(cluster: &Cluster, is_right: impl Fn(&PlanStatus) -> bool) {
    let end = cluster.world().age() + 120 * SECOND;
    while !plan(cluster).is_some_and(|plan| is_right(&plan)) {
        assert!(cluster.world().age() < end, "{:?}", plan(cluster));
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_kept_groups_grow_again_and_the_lost_ones_hinder_no_drain_and_no_repair() {
    let (cluster, kept) = stopped(5, 5).await;
    recover(&cluster).await.unwrap();
    for id in 2..=5 {
        cluster.machine(id).disk().remove(Cluster::DIRECTORY.as_ref());
        cluster.join(id).await.unwrap();
    }
    let are_whole_without = |plan: &PlanStatus, gone: &[u64]| {
        let mut groups = kept.iter().map(|group| &plan.groups[*group as usize - 1]);
        groups
            .all(|it| it.is_settled && it.voters.len() == 3 && it.voters.iter().all(|id| !gone.contains(id)))
    };
    until(&cluster, |plan| are_whole_without(plan, &[]) && plan.nodes.len() == 5).await;
    cluster.on(1, async |node| node.raft_node().drain(2).await).await.unwrap().unwrap();
    until(&cluster, |plan| plan.nodes[1].state == NodeState::Drained).await;
    cluster.on(1, async |node| node.raft_node().cancel_drain(2).await).await.unwrap().unwrap();
    until(&cluster, |plan| are_whole_without(plan, &[]) && !groups_on(plan, 2).is_empty()).await;
    sleep(5 * SECOND).await;
    for gone in [&[2][..], &[2, 3]] {
        gone.iter().for_each(|id| cluster.crash(*id));
        until(&cluster, |plan| are_whole_without(plan, gone)).await;
    }
    check(&cluster.client_of([4, 5]), kept).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_that_cuts_the_group_0_keeps_the_plan_and_makes_no_group_anew() {
    let (cluster, kept) = stopped(5, 5).await;
    let (machine, segment) = (cluster.machine(1), file("log/00000001.segment"));
    let (image, blocks) =
        (machine.disk().copy(Cluster::DIRECTORY.as_ref()).unwrap(), machine.disk().used_blocks(&segment));
    let mut older = 0;
    for (block, bit) in
        blocks.iter().take(2).flat_map(|block| (0..8).map(move |at| (*block, 800 + at * 4_016)))
    {
        cluster.crash(1);
        machine.disk().put(Cluster::DIRECTORY.as_ref(), &image);
        machine.disk().flip_bit(&segment, block, bit);
        if recover(&cluster).await.is_err() {
            continue;
        }
        let raise = async |node: openraft_node::Node<_>| node.raft_node().raise_version(None).await;
        cluster.on(1, raise).await.unwrap().unwrap();
        until(&cluster, |_| true).await;
        sleep(45 * SECOND).await;
        let plan = plan(&cluster).unwrap();
        for group in (1..=5).filter(|group| !kept.contains(group)) {
            older += usize::from(!plan.groups[group as usize - 1].is_complete);
            let read =
                cluster.client_of([1]).group(group).within(SECOND).read(0, Consistency::Linearizable).await;
            assert!(read.is_err(), "bit {bit} of block {block}: the group {group} serves: {read:?}");
        }
        assert!(groups_on(&plan, 1).len() + 1 >= kept.len(), "one bit costs one group at most: {plan:?}");
    }
    assert!(older > 0, "no recovery has cut the plan");
}

#[tokio::test(start_paused = true)]
async fn groups_whose_plan_a_recovery_has_lost_get_no_plan_of_another_size() {
    static GROUPS: AtomicU16 = AtomicU16::new(2);
    let build =
        |_, builder: NodeBuilder<_, OfApp<_>>| builder.plan(GroupPlan::new(GROUPS.load(Ordering::SeqCst), 3));
    let cluster = Cluster::start_with(3, 1, build).await;
    settled(&cluster, 1, |_| true).await;
    // A group notes the size of its plan when it begins to take data.
    let are_open = || cluster.look(1, |node| node.group(1).and(node.group(2)).is_some()) == Ok(true);
    crate::plans::until(SECOND, are_open).await;
    (1..=3).for_each(|id| cluster.crash(id));
    GROUPS.store(4, Ordering::SeqCst);
    let (machine, segment) = (cluster.machine(1), file("log/00000001.segment"));
    let image = machine.disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
    let mut refusals = 0;
    for bit in (0..16).map(|at| 800 + at * 2_008) {
        cluster.crash(1);
        machine.disk().put(Cluster::DIRECTORY.as_ref(), &image);
        machine.disk().flip_bit(&segment, machine.disk().used_blocks(&segment)[0], bit);
        if recover(&cluster).await.is_ok() {
            let begin = async |node: openraft_node::Node<_>| {
                node.raft_node().raise_version(None).await?;
                node.raft_node().begin_plan(4, 3).await
            };
            let begun = cluster.on(1, begin).await.unwrap();
            refusals +=
                usize::from(begun.is_err_and(|error| error.to_string().contains("a plan of 2 groups")));
            sleep(10 * SECOND).await;
            assert!(
                plan(&cluster).is_none_or(|plan| plan.slots.groups == 2),
                "bit {bit}: {:?}",
                plan(&cluster)
            );
        }
    }
    assert!(refusals > 0, "no recovery has cut the plan");
}

#[tokio::test(start_paused = true)]
async fn two_directories_give_every_group_from_the_one_that_has_most_of_it() {
    for is_on_disk in [false, true] {
        let cluster = start(4, GroupPlan::new(8, 3), is_on_disk).await;
        fill(&cluster.client(), 1..=8).await;
        sleep(SECOND).await;
        let ahead = groups_on(&plan(&cluster).unwrap(), 2);
        // Node 1 misses these writes.
        cluster.crash(1);
        for group in &ahead {
            cluster.client().group(*group).write(Write::named(100)).await.unwrap();
        }
        sleep(SECOND).await;
        let second = cluster.machine(2).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
        (2..=4).for_each(|id| cluster.crash(id));
        cluster.machine(1).disk().put("/second".as_ref(), &second);
        let address = cluster.address(1).to_string();
        let combine = async move {
            let opener = openraft_node_simulation::opener();
            let open = async |opener| -> Result<_, RecoveryError> {
                Ok(vec![
                    Survivor::open_with(Cluster::DIRECTORY, opener).await?,
                    Survivor::open_with("/second", opener).await?,
                ])
            };
            let without_application = Combination::of(&open(None).await?).map_err(|error| error.to_string());
            assert_eq!(without_application.is_err_and(|error| error.contains("application")), is_on_disk);
            let combination = Combination::of(&open(Some(&opener)).await?)?;
            Survivor::combine(open(Some(&opener)).await?, Some(&address))
                .await?
                .carry_out()
                .await
                .map(|()| combination)
        };
        let combination = cluster.machine(1).start().run(combine).await.unwrap().unwrap();
        assert_eq!((combination.groups.len(), &combination.losses[..]), (8, &[][..]), "{combination:?}");
        let id = if combination.dir.ends_with("second") { 2 } else { 1 };
        let recovered = cluster.machine(1).disk().copy(&combination.dir).unwrap();
        cluster.machine(id).disk().put(Cluster::DIRECTORY.as_ref(), &recovered);
        cluster.restart(id).await.unwrap();
        for group in 1..=8 {
            let read = cluster.client_of([id]).group(group).read(0, Consistency::Linearizable).await;
            assert_eq!(read, Ok(Some(if ahead.contains(&group) { 100 } else { group })));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_combination_still_fills_damage_from_the_replica_that_it_replaces() {
    let cluster = start(3, GroupPlan::new(1, 3), false).await;
    let directory_after = async |id, write| {
        cluster.client().group(1).write(write).await.unwrap();
        sleep(SECOND).await;
        cluster.machine(id).disk().write_back();
        cluster.machine(id).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap()
    };
    let shorter = directory_after(1, Write::filling(1, 0, 1_000)).await;
    let longer = directory_after(2, Write::named(2)).await;
    (1..=3).for_each(|id| cluster.crash(id));
    let disk = cluster.machine(1).disk().clone();
    disk.put("/second".as_ref(), &longer);
    assert!(disk.files("/second/log".as_ref()).iter().any(|(path, _)| disk.flip_bit_in(path, &[b'x'; 100])));
    /// Returns whether it has taken the entry from the copy of an earlier call.
    async fn combine() -> Result<bool, RecoveryError> {
        let both = vec![Survivor::open(Cluster::DIRECTORY).await?, Survivor::open("/second").await?];
        if both[0].needs_no_recovery() {
            return Ok(false);
        }
        assert!(both[1].examination.is_damaged());
        let recovery = Survivor::combine(both, None).await?;
        let uses_copy = recovery.changes.concat().contains("set-aside");
        recovery.carry_out().await.map(|()| uses_copy)
    }
    let mut has_used_copy = false;
    for calls in (0..).step_by(13) {
        disk.put(Cluster::DIRECTORY.as_ref(), &shorter);
        disk.cut_power_after(calls);
        let first = try_tool(&cluster, 1, combine()).await;
        cluster.crash(1);
        disk.heal();
        has_used_copy |= try_tool(&cluster, 1, combine()).await.unwrap().unwrap();
        cluster.restart(1).await.unwrap();
        let read = cluster.client_of([1]).group(1).read(0, Consistency::Linearizable).await;
        assert_eq!(read, Ok(Some(2)), "after {calls} calls");
        cluster.crash(1);
        if first.is_some_and(|done| done.is_ok()) {
            break;
        }
    }
    assert!(has_used_copy, "no power failure came after the removal of the replica");
}
