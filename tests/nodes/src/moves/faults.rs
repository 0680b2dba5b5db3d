//! What happens to processes and lines, and passes. Half of it waits for a move, and hits a node that leads it.

use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::{Node, ServerState, SlotMove};
use openraft_simulation::sim::Options;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::operator::progress;
use super::site::{Site, State};
use super::{Checked, SECOND};

/// How many faults may be under way at once.
pub(super) const LANES: u64 = 2;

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
}

const ALL: [Fault; 8] = [
    Fault::PowerFailure,
    Fault::PowerFailureEverywhere,
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::SlowLines,
    Fault::LostReplies,
    Fault::LostRepliesOfNode,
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
            let aimed = if is_aimed { leader_of_a_move(site).await } else { None };
            cause(site, number, fault, aimed.unwrap_or_else(|| site.any_member())).await;
        }
        number += LANES;
    }
}

/// Waits a while for a move. Returns the leader of the group 0, which drives it, or that of its source or target.
async fn leader_of_a_move(site: &Site) -> Option<u64> {
    let moving = async || progress(site).await?.moving.ok_or_else(|| "no slots move".to_owned());
    let found = Env::tokio().timeout(4 * SECOND, site.until("waiting for a move", moving)).await;
    let SlotMove { first, last, from, to, .. } = found.ok()?.ok()?;
    site.tell(format_args!("the slots {first} to {last} move from the group {from} to {to}"));
    let group = [0, 0, from, to][site.below(4) as usize];
    let leads = |node: &Node<State>| {
        node.group(group).is_some_and(|it| it.raft().metrics().borrow().state == ServerState::Leader)
    };
    site.members().into_iter().find(|id| site.cluster.look(*id, leads) == Ok(true))
}

async fn cause(site: &Site, number: u64, fault: Fault, id: u64) {
    let (cluster, long) = (&site.cluster, site.millis(200, 4_000));
    let (machine, lines) = (cluster.machine(id), cluster.world().lines());
    site.tell(format_args!("{number}: {fault:?}, with node {id} and for {long:?} if it needs them"));
    match fault {
        Fault::PowerFailure => machine.cut_power(),
        Fault::PowerFailureEverywhere => site.members().into_iter().for_each(|id| cluster.crash(id)),
        Fault::Kill => machine.kill(),
        Fault::Pause => {
            let Some(program) = machine.program() else { return };
            program.pause();
            sleep(long).await;
            program.resume();
        }
        Fault::Partition => {
            cluster.partition(&[id]);
            sleep(long).await;
            lines.heal();
        }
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
    }
}

/// Ends all faults that last.
pub(super) fn heal(site: &Site) {
    site.tell("the faults end");
    site.cluster.heal();
    for program in site.members().into_iter().filter_map(|id| site.cluster.machine(id).program()) {
        program.resume();
    }
}
