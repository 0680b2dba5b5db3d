//! What happens to simulated members: faults of machines, lines and disks, and changes of the members.

use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_node::{Examination, Misfit, Node, ReplacedNode, TestCluster};
use openraft_test_support::wait::{soon, until};
use raft_meta::store::Store;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use crate::members::{IDS, Members};

/// A member that comes and goes. No client asks it.
const GUEST: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerFailureAtDisk,
    PowerFailureEverywhere,
    Partition,
    Pause,
    StalledDisk,
    FullDisk,
    DamagedLog,
    DamagedState,
    Transfer,
    LostDisk,
    Guest,
}

impl Fault {
    const ALL: [Self; 12] = [
        Self::PowerFailureAtDisk,
        Self::PowerFailureEverywhere,
        Self::Partition,
        Self::Partition,
        Self::Pause,
        Self::StalledDisk,
        Self::FullDisk,
        Self::DamagedLog,
        Self::DamagedState,
        Self::Transfer,
        Self::LostDisk,
        Self::Guest,
    ];

    /// Whether the member `id` may be down after this fault has struck the member `struck`.
    fn may_end(self, struck: u64, id: u64) -> bool {
        match self {
            Self::PowerFailureEverywhere => true,
            Self::PowerFailureAtDisk | Self::DamagedLog | Self::DamagedState => id == struck,
            Self::Partition
            | Self::Pause
            | Self::StalledDisk
            | Self::FullDisk
            | Self::Transfer
            | Self::LostDisk
            | Self::Guest => false,
        }
    }
}

pub(super) async fn a_moment(dice: &mut SmallRng) {
    sleep(Duration::from_millis(dice.random_range(100..2_500))).await;
}

/// Causes each fault, in an order that `seed` decides. After each, all members must take writes again.
pub(super) async fn cause(members: &Members, seed: u64) {
    let (cluster, mut dice, mut faults) = (&members.cluster, SmallRng::seed_from_u64(seed), Fault::ALL);
    faults.shuffle(&mut dice);
    for fault in faults {
        let id = if dice.random() { cluster.leader().await } else { dice.random_range(1..=3) };
        let (machine, program) = (cluster.machine(id), cluster.machine(id).program().unwrap());
        let refusals = machine.disk().counts().refusals;
        tracing::info!(seed, id, ?fault, "a fault begins");
        match fault {
            Fault::PowerFailureAtDisk => machine.disk().cut_power_after(dice.random_range(0..9)),
            Fault::PowerFailureEverywhere => IDS.into_iter().for_each(|id| cluster.crash(id)),
            Fault::Partition => cluster.partition(&[id]),
            Fault::Pause => program.pause(),
            Fault::StalledDisk => machine.disk().stall(Duration::from_secs(1)),
            Fault::FullDisk => machine.disk().set_full(true),
            Fault::DamagedLog => damage_log(cluster, id, &mut dice).await,
            Fault::DamagedState => flip_bit(cluster, id, "app-states", &mut dice),
            Fault::Transfer => {
                drop(cluster.on(id, async |node| drop(node.transfer_leader(None).await)).await)
            }
            Fault::LostDisk => replace(members, id, &mut dice).await,
            Fault::Guest => visit(members, &mut dice).await,
        }
        a_moment(&mut dice).await;
        // The clients write all the time, so a fault of a disk is met.
        let is_met = || match fault {
            Fault::PowerFailureAtDisk => program.has_ended(),
            Fault::FullDisk => {
                let waits =
                    cluster.look(id, |node| node.status().waiting_for.concat().contains("for free space"));
                waits == Ok(true) || machine.disk().counts().refusals > refusals
            }
            _ => true,
        };
        soon(async {
            while !is_met() {
                sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
        cluster.heal();
        program.resume();
        machine.disk().heal();
        a_moment(&mut dice).await;
        join_all(IDS.into_iter().filter(|other| fault.may_end(id, *other)).map(|id| revive(members, id)))
            .await;
        if matches!(fault, Fault::DamagedLog) {
            replace_if_set_back(members, id).await;
        }
        members.settle().await;
        a_moment(&mut dice).await;
    }
}

/// Starts a member again if it is down. One that has stopped may answer its last requests for some seconds.
async fn revive(members: &Members, id: u64) {
    let is_down = || members.cluster.machine(id).program().is_none();
    if members.cluster.look(id, |node| node.stopped().now_or_never().is_some()) != Ok(false) {
        until(is_down).await;
        members.restart(id).await;
    }
}

/// Most bytes of a log are no longer read. So bits change until one is in something that counts.
async fn damage_log(cluster: &TestCluster<Store>, id: u64, dice: &mut SmallRng) {
    let examine = || async { Examination::read(TestCluster::<Store>::DIRECTORY).await.unwrap().is_damaged() };
    soon(async {
        loop {
            flip_bit(cluster, id, "log", dice);
            let tool = cluster.machine(id).start();
            let is_damaged = tool.run(examine()).await.unwrap();
            tool.kill();
            if is_damaged {
                return;
            }
        }
    })
    .await;
}

/// A member whose log may have lost what it had acknowledged takes no part, until an operator runs `member replace`.
async fn replace_if_set_back(members: &Members, id: u64) {
    let misfit = || members.cluster.look(id, |node| node.raft().metrics().borrow().misfit);
    let client = members.client(id);
    tokio::select! {
        biased;
        () = until(|| matches!(misfit(), Ok(Some(Misfit::SetBack | Misfit::LostVote)))) => {}
        () = client.settle() => return,
    }
    let address = members.cluster.address(id);
    let order = move |node: Node<Store>| async move {
        let replaced = node.replace_member(id, Some(&address.to_string())).await;
        replaced.is_ok_and(|done| done.node != ReplacedNode::Removed)
    };
    insist(members, id, order).await;
    members.restart(id).await;
    client.settle().await;
    until_voter(members, id).await;
}

/// Kills a member, and changes a bit in one of the files below its subdirectory `part`.
fn flip_bit(cluster: &TestCluster<Store>, id: u64, part: &str, dice: &mut SmallRng) {
    let machine = cluster.machine(id);
    machine.kill();
    machine.disk().write_back();
    let files = machine.disk().files(&Path::new(TestCluster::<Store>::DIRECTORY).join(part));
    let blocks = |file| machine.disk().used_blocks(file).into_iter().map(move |block| (file, block));
    let blocks: Vec<_> = files.iter().flat_map(|(file, _)| blocks(file)).collect();
    let (file, block) = blocks.choose(dice).unwrap();
    machine.disk().flip_bit(file, *block, dice.random());
}

/// Repeats `order` on the members besides `id`, until it returns `true`.
async fn insist<F>(members: &Members, id: u64, order: impl Fn(Node<Store>) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    soon(async {
        for asked in IDS.into_iter().filter(|other| *other != id).cycle() {
            if members.cluster.on(asked, &order).await == Ok(true) {
                return;
            }
            sleep(Duration::from_millis(200)).await;
        }
    })
    .await;
}

/// A member loses its directory, and gets a new store by `member replace`.
async fn replace(members: &Members, id: u64, dice: &mut SmallRng) {
    let cluster = &members.cluster;
    cluster.crash(id);
    cluster.machine(id).disk().remove(TestCluster::<Store>::DIRECTORY.as_ref());
    a_moment(dice).await;
    let is = |wanted: ReplacedNode| {
        move |node: Node<Store>| async move {
            node.replace_member(id, None).await.is_ok_and(|done| done.node == wanted)
        }
    };
    insist(members, id, is(ReplacedNode::Removed)).await;
    cluster.set_joins(id, true);
    members.restart(id).await;
    until_voter(members, id).await;
}

/// A fourth member joins, perhaps leads, and is removed.
async fn visit(members: &Members, dice: &mut SmallRng) {
    members.restart(GUEST).await;
    until_voter(members, GUEST).await;
    if dice.random() {
        insist(members, GUEST, async |node| node.transfer_leader(Some(GUEST)).await.is_ok()).await;
    }
    a_moment(dice).await;
    insist(members, GUEST, async |node| node.remove_member(GUEST).await.is_ok()).await;
    members.cluster.crash(GUEST);
}

async fn until_voter(members: &Members, id: u64) {
    let votes = move |node: Node<Store>| async move {
        let metrics = node.raft().metrics().borrow().clone();
        let stated = &metrics.membership;
        stated.membership.is_voter(&id) && !stated.membership.is_joint() && stated.log_id <= metrics.committed
    };
    insist(members, id, votes).await;
}
