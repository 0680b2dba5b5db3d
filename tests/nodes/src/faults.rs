//! What happens to processes, lines and disks, and passes. None of it destroys what was durable, so the cluster
//! must bear any number of them at once.

use std::net::IpAddr;
use std::time::Duration;

use openraft_adapters::simulation::sleep;
use openraft_node::{Group, ServerState};

use crate::absence::Absence;
use crate::aims::{self, Aim, Moment};
use crate::ask::ask_group;
use crate::ledger::Ledger;
use crate::meetings::{During, Event};
use crate::scene::{SECOND, Scene};
use crate::{database, proxy, replies, stranger};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    PowerFailure,
    /// The power fails at one of the next calls of the disk, so between two steps of a store.
    PowerFailureAtDisk,
    PowerFailureEverywhere,
    Kill,
    Shutdown,
    Pause,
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
    /// A replica copies its tables into a new file, and may be struck meanwhile.
    Shrinking,
    FailingDisk,
    Aimed(Moment),
    /// The clients lose their connections while replies are on their way.
    LostReplies,
    /// So does a node that passes their writes on.
    LostGateway,
}

impl Fault {
    /// Besides the aimed ones, and those for tables.
    pub(crate) const ALL: [Self; 18] = [
        Self::PowerFailure,
        Self::PowerFailureAtDisk,
        Self::PowerFailureEverywhere,
        Self::Kill,
        Self::Shutdown,
        Self::Pause,
        Self::Partition,
        Self::CutLine,
        Self::Firewall,
        Self::SlowLine,
        Self::ResetConnections,
        Self::Proxy,
        Self::Stranger,
        Self::StalledDisk,
        Self::FullDisk,
        Self::FailingDisk,
        Self::LostReplies,
        Self::LostGateway,
    ];
}

/// A member that takes itself for the leader of `group`.
pub(crate) fn leader(scene: &Scene, group: u64) -> Option<u64> {
    leader_among(scene, group, scene.members())
}

pub(crate) fn leader_among(scene: &Scene, group: u64, ids: impl IntoIterator<Item = u64>) -> Option<u64> {
    let leads =
        |id: &u64| scene.metrics(*id, group).is_some_and(|metrics| metrics.state == ServerState::Leader);
    scene.pick(ids.into_iter().filter(leads))
}

/// A member, every other time one that leads a group.
pub(crate) fn victim(scene: &Scene) -> u64 {
    let leader = leader(scene, scene.pick(scene.groups()).unwrap_or(0)).filter(|_| scene.chance.one_in(2));
    leader.or_else(|| scene.pick(scene.members())).expect("a cluster has members")
}

/// Causes a fault, and ends it after a while.
pub(crate) async fn cause(scene: Scene, number: u64, fault: Fault) {
    let (id, lines) = (victim(&scene), scene.lines());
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
        Fault::Shrinking => return shrink(&scene, number, id).await,
        Fault::FullDisk | Fault::NearlyFullDisk => {
            let needed =
                || scene.cluster.look(id, |node| node.status().disk).ok()?.map(|disk| disk.needed_bytes);
            let room =
                matches!(fault, Fault::NearlyFullDisk).then(|| scene.below(1 + 3 * needed().unwrap_or(0)));
            tell(format!("the disk of node {id} has {} bytes left for {long:?}", room.unwrap_or(0)));
            // Another disk may be full for longer.
            let left =
                scene.book().lasting.get(&During::FullDisk).map(|until| until.saturating_sub(scene.now()));
            scene.lasts(During::FullDisk, long.max(left.unwrap_or_default()));
            let until = scene.now() + long;
            scene.book().full_until.entry(id).and_modify(|end| *end = until.max(*end)).or_insert(until);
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

async fn shrink(scene: &Scene, number: u64, id: u64) {
    let group = scene.pick(scene.groups_of(id)).unwrap_or(0);
    scene.tell(format_args!("{number}: node {id} shrinks the state of the group {group}"));
    let _aim = scene.chance.one_in(2).then(|| Aim::at(scene, &[scene.cluster.machine(id)], Moment::Rewrite));
    let shrink = async move |replica: Group<Ledger>| match database::peek(group, |_| ()) {
        Some(_) => replica.shrink_state().await.map(|()| true),
        None => Ok(false),
    };
    if ask_group(&scene.cluster, (id, group), shrink).await == Ok(true) {
        scene.count(Event::Shrunk, group);
    }
}

/// Lets a paused node run again, unless it is away.
fn resume(scene: &Scene, id: u64) {
    if scene.book().away != Some((id, Absence::Paused)) {
        scene.program(id).inspect(|program| program.resume());
    }
}

/// Ends all faults of the lines. A node that is away stays cut off.
pub(crate) fn heal_lines(scene: &Scene) {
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
pub(crate) fn heal_all(scene: &Scene) {
    heal_lines(scene);
    scene.lasts(During::SlowDisks, Duration::ZERO);
    for id in scene.cluster.ids() {
        scene.cluster.machine(id).disk().heal();
        resume(scene, id);
    }
}
