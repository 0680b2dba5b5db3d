//! What happens to processes, lines and disks, and passes. Half of it waits for a move, and hits a node that leads it.

use std::path::Path;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Node, PlanStatus, SLOTS, ServerState, SlotMove};
use openraft_simulation::sim::Options;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::operator::progress;
use super::site::{Cluster, Site, State};
use super::users::write_many;
use super::{Checked, SECOND};
use crate::database::is_state;
use crate::meetings::{During, Event};

/// How many faults may be under way at once.
pub(super) const LANES: u64 = 2;
/// How long a fault waits for a move.
const AIMED_WITHIN: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerFailure,
    PowerFailureEverywhere,
    Kill,
    Pause,
    Partition,
    SlowLines,
    /// The clients lose their connections while replies are on their way.
    LostReplies,
    /// So does a node, which may have passed writes on or sent a step of a move.
    LostRepliesOfNode,
    /// A client learns the outcome of many writes only when slots have moved.
    WritesInDoubt,
    /// A piece arrives when the successor of its driver has begun later moves.
    LateSteps,
    /// The target is cut off just when it has begun to serve, and the source still has the rows.
    SilentTarget,
    FullDisk,
    /// All disks but one have space only for deletions, so a new group gets one voter.
    NearlyFullDisks,
    /// Bits change in the tables of a node that has lost power.
    DamagedTables,
}

const ALL: [Fault; 14] = [
    Fault::PowerFailure,
    Fault::PowerFailureEverywhere,
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::SlowLines,
    Fault::LostReplies,
    Fault::LostRepliesOfNode,
    Fault::WritesInDoubt,
    Fault::LateSteps,
    Fault::SilentTarget,
    Fault::FullDisk,
    Fault::NearlyFullDisks,
    Fault::DamagedTables,
];

/// Causes one fault after the other, for ever. Each lane has only some kinds.
pub(super) async fn keep_causing(site: &Site, options: &Options, lane: u64) -> Checked {
    // It has a generator of its own, so that a fault keeps its number if others are left out.
    let mut rng = SmallRng::seed_from_u64(options.seed.wrapping_mul(LANES).wrapping_add(lane));
    let kinds: Vec<Fault> = ALL.choose_multiple(&mut rng, 3).copied().collect();
    let mut number = lane;
    loop {
        let (fault, is_aimed) = (kinds[rng.random_range(0..kinds.len())], rng.random_bool(0.5));
        sleep(SECOND * rng.random_range(2..9_u32)).await;
        if options.faults.has(number) {
            site.faults.borrow_mut().insert(number);
            cause(site, number, fault, is_aimed).await;
        }
        number += LANES;
    }
}

/// Counts the moves, for ever.
pub(super) async fn keep_counting(site: &Site) -> Checked {
    let mut slots = None;
    loop {
        let now = leader_of(site, 0).and_then(|id| plan_on(site, id)).map(|plan| plan.slots);
        let has_moved = slots.as_ref().zip(now.as_ref()).is_some_and(|(before, now)| before != now);
        if has_moved {
            site.count(Event::MovedSlots);
        }
        slots = now.or(slots);
        let is_moving = progress(site).await.is_ok_and(|progress| progress.moving.is_some());
        let _lasting = is_moving.then(|| site.during(During::Move));
        sleep(SECOND / 4).await;
    }
}

fn leader_of(site: &Site, group: u64) -> Option<u64> {
    let leads = |node: &Node<State>| {
        node.group(group).is_some_and(|it| it.raft().metrics().borrow().state == ServerState::Leader)
    };
    site.members().into_iter().find(|id| site.cluster.look(*id, leads) == Ok(true))
}

fn plan_on(site: &Site, id: u64) -> Option<PlanStatus> {
    site.cluster.look(id, |node| node.raft_node().plan()).ok()?
}

fn voters(plan: &PlanStatus, group: u64) -> Vec<u64> {
    plan.groups.iter().filter(|row| row.group == group).flat_map(|row| row.voters.clone()).collect()
}

/// Waits a while for a move.
async fn a_move(site: &Site) -> Option<SlotMove> {
    let moving = async || progress(site).await?.moving.ok_or_else(|| "no slots move".to_owned());
    let found = Env::tokio().timeout(AIMED_WITHIN, site.until("waiting for a move", moving)).await;
    let moving @ SlotMove { first, last, from, to, .. } = found.ok()?.ok()?;
    site.tell(format_args!("the slots {first} to {last} move from the group {from} to {to}"));
    Some(moving)
}

/// Returns as soon as the plan has another move than it has now.
async fn next_move(site: &Site) -> Option<SlotMove> {
    let before = progress(site).await.ok()?.moving;
    loop {
        if let Some(moving) = progress(site).await.ok()?.moving.filter(|moving| Some(*moving) != before) {
            return Some(moving);
        }
    }
}

async fn cause(site: &Site, number: u64, fault: Fault, is_aimed: bool) -> Option<()> {
    let moving = if is_aimed { a_move(site).await } else { None };
    // The leader of the group 0 drives the move.
    let aimed = moving.and_then(|it| leader_of(site, [0, 0, it.from, it.to][site.below(4) as usize]));
    let (id, long) = (aimed.unwrap_or_else(|| site.any_member()), site.millis(200, 4_000));
    let cluster = &site.cluster;
    let (machine, lines) = (cluster.machine(id), cluster.world().lines());
    site.tell(format_args!("{number}: {fault:?}, with node {id} and for {long:?} if it needs them"));
    match fault {
        Fault::PowerFailure => {
            let _lasting = moving.map(|_| site.during(During::Move));
            site.count(Event::PowerFailure);
            machine.cut_power();
        }
        Fault::PowerFailureEverywhere => site.members().into_iter().for_each(|id| cluster.crash(id)),
        Fault::Kill => machine.kill(),
        Fault::Pause => {
            let (program, _lasting) = (machine.program()?, site.during(During::Pause));
            program.pause();
            // A move first waits some seconds for the node.
            sleep(long * (1 + site.below(3) as u32)).await;
            program.resume();
        }
        Fault::Partition => cut_off(site, &[id], long).await,
        Fault::SlowLines | Fault::LostReplies | Fault::LostRepliesOfNode => {
            let own = match fault {
                Fault::LostReplies => cluster.address_of_clients(),
                _ => machine.address(),
            };
            let all = site.members().into_iter().map(|id| cluster.address(id).ip());
            let others: Vec<_> = all.filter(|other| *other != own).collect();
            others.iter().for_each(|other| lines.slow_down(own, *other, site.millis(50, 400)));
            if !matches!(fault, Fault::SlowLines) {
                sleep(site.millis(300, 1_500)).await;
                for other in others {
                    lines.block_dials(own, other);
                    lines.reset(own, other);
                }
            }
            sleep(long).await;
            lines.heal();
        }
        Fault::LateSteps => depose_the_driver(site).await?,
        Fault::WritesInDoubt => leave_writes_in_doubt(site, 2 * SECOND + long).await,
        Fault::SilentTarget => cut_off(site, &majority_of_next_target(site).await?, 3 * SECOND + long).await,
        Fault::FullDisk => {
            let _lasting = site.during(During::FullDisk);
            machine.disk().set_full(true);
            sleep(long).await;
            machine.disk().set_full(false);
        }
        Fault::NearlyFullDisks => {
            let reserve = cluster.look(id, |node| node.status().disk).ok()??.needed_bytes;
            let others: Vec<_> = site.members().into_iter().filter(|other| *other != id).collect();
            others.iter().for_each(|other| cluster.machine(*other).disk().tell_room(Some(2 * reserve)));
            sleep(3 * long).await;
            others.iter().for_each(|other| cluster.machine(*other).disk().tell_room(None));
        }
        Fault::DamagedTables => {
            damage_tables(site, site.rotting?);
            let _lasting = site.during(During::Damage);
            sleep(long).await;
        }
    }
    Some(())
}

/// This may fail.
async fn let_drive(site: &Site, id: u64) {
    let handing_over = site.cluster.on(id, async move |node| node.transfer_leader(Some(id)).await);
    drop(Env::tokio().timeout(SECOND, Box::pin(handing_over)).await);
}

async fn depose_the_driver(site: &Site) -> Option<()> {
    // A driver with a replica of the target would give its pieces a deadline.
    let holders = voters(&site.plan().ok()?, a_move(site).await?.to);
    if let Some(outsider) = site.members().into_iter().find(|id| !holders.contains(id)) {
        let_drive(site, outsider).await;
    }
    let to = Env::tokio().timeout(AIMED_WITHIN, next_move(site)).await.ok()??.to;
    // Then the pieces are on their way.
    sleep(site.millis(20, 120)).await;
    let (cluster, driver, leader) = (&site.cluster, leader_of(site, 0)?, leader_of(site, to)?);
    let heir = site.members().into_iter().find(|id| ![driver, leader].contains(id))?;
    // With more, the driver would give its connection up.
    let (lines, delay) = (cluster.world().lines(), site.millis(1_500, 3_500));
    site.tell(format_args!(
        "what node {driver} sends to node {leader} takes {delay:?}, and node {heir} is to drive"
    ));
    lines.slow_down_one_way(cluster.address(driver).ip(), cluster.address(leader).ip(), delay);
    sleep(SECOND / 5).await;
    let_drive(site, heir).await;
    sleep(SECOND / 5).await;
    lines.heal();
    Some(())
}

async fn leave_writes_in_doubt(site: &Site, long: Duration) {
    let (client, lines) = (site.connect::<State>(15 * SECOND), site.cluster.world().lines());
    // This opens the sessions.
    write_many(site, client.get()).await;
    let (own, delay) = (site.cluster.address_of_clients(), SECOND / 4);
    let nodes: Vec<_> = site.members().into_iter().map(|id| site.cluster.address(id).ip()).collect();
    nodes.iter().for_each(|node| lines.slow_down(own, *node, delay));
    let losing_the_replies = async {
        sleep(2 * delay).await;
        for node in &nodes {
            lines.block_dials(own, *node);
            lines.reset(own, *node);
        }
        sleep(long).await;
        lines.heal();
    };
    futures::join!(Box::pin(write_many(site, client.get())), losing_the_replies);
}

async fn cut_off(site: &Site, side: &[u64], long: Duration) {
    site.tell(format_args!("the nodes {side:?} are cut off"));
    let _lasting = site.during(During::Partition);
    site.cluster.partition(side);
    sleep(long).await;
    site.cluster.world().lines().heal();
}

/// Returns when the plan names the target of a move, with two of its voters. If it can, it spares the driver and the source.
async fn majority_of_next_target(site: &Site) -> Option<Vec<u64>> {
    let (driver, end) = (leader_of(site, 0)?, site.now() + AIMED_WITHIN);
    let before = plan_on(site, driver)?.slots;
    while site.now() < end {
        sleep(Duration::from_millis(2)).await;
        let plan = plan_on(site, driver)?;
        if plan.slots != before {
            let slot = (0..SLOTS).find(|slot| plan.slots.group_of(*slot) != before.group_of(*slot))?;
            let (source, mut target) =
                (voters(&plan, before.group_of(slot)), voters(&plan, plan.slots.group_of(slot)));
            target.sort_by_key(|id| (*id == driver, source.contains(id)));
            return Some(target.into_iter().take(2).collect());
        }
    }
    None
}

fn damage_tables(site: &Site, id: u64) {
    site.cluster.crash(id);
    let machine = site.cluster.machine(id);
    let files = machine.disk().files(Path::new(Cluster::DIRECTORY));
    for (file, _) in files.iter().filter(|(file, _)| is_state(file) && site.chance.one_in(2)) {
        let blocks = machine.disk().used_blocks(file);
        if !blocks.is_empty() {
            let block = blocks[site.below(blocks.len() as u64) as usize];
            site.tell(format_args!("on node {id}, a bit changes in the block {block} of {}", file.display()));
            machine.disk().flip_bit(file, block, site.below(u64::MAX));
        }
    }
}

/// Ends all faults that last.
pub(super) fn heal(site: &Site) {
    site.tell("the faults end");
    site.cluster.heal();
    for machine in site.members().into_iter().map(|id| site.cluster.machine(id)) {
        machine.disk().set_full(false);
        machine.disk().tell_room(None);
        machine.program().inspect(|program| program.resume());
    }
}
