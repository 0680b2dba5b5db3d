//! What happens to processes, lines and disks, and passes. None of it destroys what was durable, so the cluster
//! must bear any number of them at once.

use std::net::IpAddr;
use std::time::Duration;

use openraft_adapters::simulation::sleep;
use openraft_node::{Group, ServerState};

use crate::absence::Absence;
use crate::aims::{self, Aim, Moment};
use crate::application::Application;
use crate::ask::ask_group;
use crate::meetings::{During, Event};
use crate::scene::{SECOND, Scene};
use crate::{database, proxy, quota, readers, replies, stranger};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    PowerFailure,
    /// The power fails at one of the next calls of the disk, so between two steps of a store.
    PowerFailureAtDisk,
    PowerFailureEverywhere,
    Kill,
    Shutdown,
    Pause,
    /// A node gets a tenth of the processor time, in short slices.
    Starvation,
    /// The lines of a node lose large packets, as with a wrong MTU.
    NarrowLines,
    Partition,
    CutLine,
    /// Nobody can dial a node, or it can dial nobody.
    Firewall,
    SlowLine,
    ResetConnections,
    Proxy,
    Stranger,
    StalledDisk,
    FullDisk,
    /// A disk says that it has about as much room as the node keeps in reserve.
    NearlyFullDisk,
    /// Writes fail for lack of space, although the disk reports enough.
    Quota,
    /// A replica copies its tables into a new file, and may be struck meanwhile.
    Shrinking,
    FailingDisk,
    Aimed(Moment),
    /// The clients lose their connections while replies are on their way.
    LostReplies,
    /// So does a node that passes their writes on.
    LostGateway,
    /// Clients request responses from a node, and do not read them.
    StalledReaders,
}

impl Fault {
    /// Besides the aimed ones, those for tables, and stalled readers.
    pub(crate) const ALL: [Self; 21] = [
        Self::PowerFailure,
        Self::PowerFailureAtDisk,
        Self::PowerFailureEverywhere,
        Self::Kill,
        Self::Shutdown,
        Self::Pause,
        Self::Starvation,
        Self::NarrowLines,
        Self::Partition,
        Self::CutLine,
        Self::Firewall,
        Self::SlowLine,
        Self::ResetConnections,
        Self::Proxy,
        Self::Stranger,
        Self::StalledDisk,
        Self::FullDisk,
        Self::Quota,
        Self::FailingDisk,
        Self::LostReplies,
        Self::LostGateway,
    ];
}

/// A member that takes itself for the leader of `group`.
pub(crate) fn leader<A: Application>(scene: &Scene<A>, group: u64) -> Option<u64> {
    leader_among(scene, group, scene.members())
}

pub(crate) fn leader_among<A: Application>(
    scene: &Scene<A>,
    group: u64,
    ids: impl IntoIterator<Item = u64>,
) -> Option<u64> {
    let leads =
        |id: &u64| scene.metrics(*id, group).is_some_and(|metrics| metrics.state == ServerState::Leader);
    scene.pick(ids.into_iter().filter(leads))
}

/// A member, every other time one that leads a group.
pub(crate) fn victim<A: Application>(scene: &Scene<A>) -> u64 {
    let leader = leader(scene, scene.pick(scene.groups()).unwrap_or(0)).filter(|_| scene.chance.one_in(2));
    leader.or_else(|| scene.pick(scene.members())).expect("a cluster has members")
}

/// Causes a fault, and ends it after a while.
pub(crate) async fn cause<A: Application>(scene: Scene<A>, number: u64, fault: Fault) {
    let id = victim(&scene);
    cause_on(scene, number, fault, id).await;
}

/// Like [`cause`], with node `id` as the victim.
pub(crate) async fn cause_on<A: Application>(scene: Scene<A>, number: u64, fault: Fault, id: u64) {
    let lines = scene.lines();
    let (machine, address) = (scene.cluster.machine(id), |id| scene.cluster.address(id).ip());
    let others: Vec<u64> = scene.members().into_iter().filter(|other| *other != id).collect();
    let other = scene.pick(others.clone()).expect("a cluster has three members");
    let (long, calls) = (scene.millis(200, 7_000), scene.below(25) as u32);
    let tell = |what: String| scene.tell(format_args!("{number}: {what}"));
    match fault {
        Fault::Aimed(moment) => return aims::cause(&scene, number, id, moment).await,
        Fault::LostReplies => return replies::cut_off_clients(&scene, number).await,
        Fault::LostGateway => {
            scene.note_fault_until(id, scene.now() + 6 * SECOND);
            return replies::cut_off_gateway(&scene, number, id).await;
        }
        Fault::PowerFailure => {
            // Transfers are short, so it waits for one now and then.
            let end = scene.now() + if scene.chance.one_in(3) { 3 * long } else { Duration::ZERO };
            while scene.now() < end && !scene.sends_snapshot() {
                sleep(SECOND / 200).await;
            }
            tell(format!("node {id} loses power"));
            scene.count(Event::PowerFailure, 0);
            return machine.cut_power();
        }
        Fault::PowerFailureAtDisk => {
            tell(format!("node {id} will lose power after {calls} more calls of its disk"));
            return machine.disk().cut_power_after(calls);
        }
        Fault::PowerFailureEverywhere => {
            tell("all nodes lose power".to_owned());
            scene.count(Event::PowerFailure, 0);
            return scene.members().into_iter().for_each(|id| scene.cluster.crash(id));
        }
        Fault::Kill => {
            tell(format!("node {id} is killed"));
            return machine.kill();
        }
        Fault::Shutdown => {
            tell(format!("node {id} is shut down"));
            return scene.cluster.shutdown(id).await;
        }
        Fault::Pause => {
            tell(format!("node {id} is paused for {long:?}"));
            let Some(program) = machine.program() else { return };
            program.pause();
            sleep(long).await;
            return resume(&scene, id);
        }
        Fault::Starvation => {
            tell(format!("node {id} is starved for {long:?}"));
            return starve(&scene, id, long).await;
        }
        Fault::NarrowLines => {
            tell(format!("the lines of node {id} lose large packets for {long:?}"));
            scene.note_fault_until(id, scene.now() + long);
            for other in others {
                lines.lose_large_packets(address(id), address(other));
            }
        }
        Fault::ResetConnections => {
            tell(format!("the connections between the nodes {id} and {other} are reset"));
            scene.note_fault(id);
            return lines.reset(address(id), address(other));
        }
        Fault::StalledDisk => {
            tell(format!("the disk of node {id} stands still for {long:?}"));
            scene.lasts(During::StalledDisk, long);
            return machine.disk().stall(long);
        }
        Fault::StalledReaders => return readers::stall(&scene, number, id, long).await,
        Fault::Quota => return quota::impose(&scene, number, id, long).await,
        Fault::Shrinking => return shrink(&scene, number, id).await,
        Fault::FullDisk | Fault::NearlyFullDisk => {
            let needed =
                || scene.cluster.look(id, |node| node.status().disk).ok()?.map(|disk| disk.needed_bytes);
            let room =
                matches!(fault, Fault::NearlyFullDisk).then(|| scene.below(1 + 3 * needed().unwrap_or(0)));
            tell(format!("the disk of node {id} has {} bytes left for {long:?}", room.unwrap_or(0)));
            note_full(&scene, id, long);
            // Both at once would be a quota, which sled does not survive.
            machine.disk().tell_room(room);
            machine.disk().set_full(room.is_none());
            sleep(long).await;
            machine.disk().tell_room(None);
            return machine.disk().set_full(false);
        }
        Fault::FailingDisk => {
            tell(format!("the disk of node {id} will fail once, after {calls} more calls"));
            return machine.disk().fail_after(calls);
        }
        Fault::Proxy => return proxy::stand_before(&scene, number, id, 2 * long + SECOND).await,
        Fault::Stranger => return stranger::take_address(&scene, number, id, 2 * long + SECOND).await,
        Fault::Partition => {
            let side = if others.len() > 3 && scene.chance.one_in(2) { vec![id, other] } else { vec![id] };
            tell(format!("the nodes {side:?} are cut off for {long:?}"));
            scene.lasts(During::Partition, long);
            scene.cluster.partition(&side);
        }
        Fault::CutLine => {
            tell(format!("the line between the nodes {id} and {other} is cut for {long:?}"));
            scene.lasts(During::Partition, long);
            lines.cut(address(id), address(other));
        }
        Fault::Firewall => {
            let inward = scene.chance.one_in(2);
            tell(format!("node {id} cannot {} for {long:?}", if inward { "be dialled" } else { "dial" }));
            for other in others.into_iter().map(address) {
                let (from, to): (IpAddr, IpAddr) =
                    if inward { (other, address(id)) } else { (address(id), other) };
                lines.block_dials(from, to);
                lines.reset(from, to);
            }
        }
        Fault::SlowLine => {
            let more = scene.millis(20, 600);
            tell(format!("the line between the nodes {id} and {other} takes {more:?} more, for {long:?}"));
            scene.note_fault_until(id, scene.now() + long);
            lines.slow_down(address(id), address(other), more);
        }
    }
    sleep(long).await;
    heal_lines(&scene);
}

async fn starve<A: Application>(scene: &Scene<A>, id: u64, duration: Duration) {
    let Some(program) = scene.cluster.machine(id).program() else { return };
    let end = scene.now() + duration;
    scene.note_fault_until(id, end);
    while scene.now() < end && !program.has_ended() {
        let slice = scene.millis(5, 80);
        program.pause();
        sleep(9 * slice).await;
        resume(scene, id);
        sleep(slice).await;
    }
}

/// Notes that the disk of node `id` lacks space for `duration`.
pub(crate) fn note_full<A: Application>(scene: &Scene<A>, id: u64, duration: Duration) {
    let (until, mut book) = (scene.now() + duration, scene.book());
    // An earlier fault may last longer.
    book.lasting.entry(During::FullDisk).and_modify(|end| *end = until.max(*end)).or_insert(until);
    book.full_until.entry(id).and_modify(|end| *end = until.max(*end)).or_insert(until);
}

async fn shrink<A: Application>(scene: &Scene<A>, number: u64, id: u64) {
    let group = scene.pick(scene.groups_of(id)).unwrap_or(0);
    scene.tell(format_args!("{number}: node {id} shrinks the state of the group {group}"));
    let _aim = scene.chance.one_in(2).then(|| Aim::at(scene, &[scene.cluster.machine(id)], Moment::Rewrite));
    shrink_state(scene, id, group).await;
}

pub(crate) async fn shrink_state<A: Application>(scene: &Scene<A>, id: u64, group: u64) {
    let has_tables = scene.of_ledger().is_none();
    let shrink = async move |replica: Group<A>| match has_tables || database::peek(group, |_| ()).is_some() {
        true => replica.shrink_state().await.map(|()| true),
        false => Ok(false),
    };
    if ask_group(&scene.cluster, (id, group), shrink).await == Ok(true) {
        scene.count(Event::Shrunk, group);
    }
}

/// Lets a paused node run again, unless it is away.
fn resume<A: Application>(scene: &Scene<A>, id: u64) {
    if scene.book().away != Some((id, Absence::Paused)) {
        scene.program(id).inspect(|program| program.resume());
    }
}

/// Ends all faults of the lines. A node that is away stays cut off.
pub(crate) fn heal_lines<A: Application>(scene: &Scene<A>) {
    scene.tell("the lines are healed");
    scene.lasts(During::Partition, Default::default());
    let (lines, address) = (scene.lines(), |id| scene.cluster.address(id).ip());
    lines.heal();
    lines.slow_down(address(1), address(2), scene.settings.distance);
    if let Some((id, Absence::CutOff(others))) = &scene.book().away {
        others.iter().for_each(|other| lines.cut(address(*id), address(*other)));
    }
}

/// Ends all faults that last.
pub(crate) fn heal_all<A: Application>(scene: &Scene<A>) {
    heal_lines(scene);
    scene.lasts(During::SlowDisks, Duration::ZERO);
    for id in scene.cluster.ids() {
        scene.cluster.machine(id).disk().heal();
        resume(scene, id);
    }
}
