//! The endings in which a cluster goes on from less than it had: a restore, and both kinds of recovery.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs::File;
use openraft_node::{
    Backup, Combination, GroupRecovery, LostGroup, LostState, RecoveryError, Removal, SlotMove, SlotSet,
    StateOpener, Survivor,
};

use super::copies::{check_kept, surviving_writes};
use super::operator::{progress, raise_version};
use super::registers::Registers;
use super::site::{Cluster, Site};
use super::{Checked, SECOND};
use crate::meetings::Event;

fn directory() -> &'static Path {
    Path::new(Cluster::DIRECTORY)
}

/// Cuts the power of these nodes, and lets nobody start them.
fn lose(site: &Site, ids: &[u64]) {
    site.tell(format_args!("the nodes {ids:?} are lost"));
    site.census.end();
    site.members.borrow_mut().retain(|id| !ids.contains(id));
    ids.iter().for_each(|id| site.cluster.crash(*id));
}

/// Starts the only node of a new cluster, and lets two empty ones join. Returns the slots of which it has found no rows.
async fn go_on_with(site: &Site, first: u64) -> Result<SlotSet, String> {
    site.cluster.launch(first);
    site.members.borrow_mut().push(first);
    raise_version(site).await?;
    let has_agreed = async || {
        let progress = progress(site).await?;
        progress.obstacle.map_or(Ok(progress.emptied), Err)
    };
    let emptied = site.until("comparing the plan with the groups", has_agreed).await?;
    for id in site.cluster.ids().into_iter().filter(|id| *id != first).take(2) {
        site.cluster.machine(id).disk().remove(directory());
        site.cluster.set_joins(id, true);
        site.cluster.launch(id);
        site.members.borrow_mut().push(id);
    }
    Ok(emptied)
}

pub(super) async fn restore(site: &Site, bytes: &[u8]) -> Checked {
    lose(site, &site.members());
    site.tell("the backup is restored on node 1");
    let (machine, address) = (site.cluster.machine(1), site.cluster.address(1).to_string());
    machine.disk().remove(directory());
    let program = machine.start();
    program.call(|| File::create("/backup")?.write_all(bytes)).map_err(|error| error.to_string())?;
    let restoring = async move {
        let backup = Backup::open("/backup").await?;
        backup.restore(Cluster::DIRECTORY, 1, &address, None).await
    };
    let restored = program.run(restoring).await.ok_or("the restore has ended")?;
    restored.map_err(|error| format!("the restore fails: {error}"))?;
    let emptied = go_on_with(site, 1).await?;
    site.count(Event::FollowedRestore);
    if emptied.is_empty() { Ok(()) } else { Err(format!("the backup has the slots {emptied} in no group")) }
}

fn place(id: u64) -> PathBuf {
    format!("/survivor-{id}").into()
}

/// Recovers one of the directories of `survivors`, which come with their addresses. Returns whose it is.
async fn recover_directory(survivors: Vec<(u64, String)>) -> Result<u64, RecoveryError> {
    let (opener, mut opened) = (StateOpener::new(Registers::open), Vec::new());
    for (id, _) in &survivors {
        opened.push(Survivor::open_with(place(*id), Some(&opener)).await?);
    }
    if survivors.len() == 1 {
        let (id, address) = &survivors[0];
        opened.remove(0).prepare(Some(address.as_str()), Vec::new()).await?.carry_out().await?;
        return Ok(*id);
    }
    let chosen = Combination::of(&opened)?.dir;
    let at = survivors.iter().position(|(id, _)| place(*id) == chosen).expect("it is one of them");
    let (id, address) = &survivors[at];
    Survivor::combine(opened, Some(address.as_str())).await?.carry_out().await?;
    Ok(*id)
}

/// All nodes lose power, and a new cluster is made from the directories of `survivors`. Returns the slots that it names as emptied.
pub(super) async fn recover_cluster(site: &Site, survivors: &[u64]) -> Result<SlotSet, String> {
    lose(site, &site.members());
    site.tell(format_args!("the cluster is recovered from the nodes {survivors:?}"));
    let (cluster, workshop) = (&site.cluster, site.cluster.world().machine());
    for id in survivors {
        let image = cluster.machine(*id).disk().copy(directory()).ok_or("a node has no directory")?;
        workshop.disk().put(&place(*id), &image);
    }
    let addressed = survivors.iter().map(|id| (*id, cluster.address(*id).to_string())).collect();
    let recovered =
        workshop.start().run(recover_directory(addressed)).await.ok_or("the recovery has ended")?;
    let id = recovered.map_err(|error| format!("the recovery fails: {error}"))?;
    let image = workshop.disk().copy(&place(id)).ok_or("the recovery leaves no directory")?;
    workshop.kill();
    cluster.machine(id).disk().put(directory(), &image);
    site.count(Event::Recovery);
    go_on_with(site, id).await
}

/// The groups without a majority, after `order`.
async fn lost_groups(site: &Site, order: GroupRecovery) -> Result<Vec<LostGroup>, String> {
    let mut found = site.ask(async move |node| node.raft_node().recover_groups(order).await).await?;
    found.retain(|lost| lost.state != LostState::HasMajority);
    Ok(found)
}

/// The source or the target of `moving` loses two of its three nodes. All groups without a majority are recovered. Returns the slots
/// that the operator was warned of.
pub(super) async fn recover_groups(site: &Site, moving: SlotMove) -> Result<SlotSet, String> {
    let group = if site.chance.one_in(2) { moving.from } else { moving.to };
    let voters = async || {
        let row = site.plan()?.groups.into_iter().find(|row| row.group == group && row.voters.len() >= 3);
        row.map(|row| row.voters).ok_or_else(|| "it has fewer than three".to_owned())
    };
    let mut lost = site.until("finding the voters of a group", voters).await?;
    let mut spared = Vec::new();
    while lost.len() > 2 {
        spared.push(lost.remove(site.below(lost.len() as u64) as usize));
    }
    if !site.chance.one_in(3) {
        site.tell(format_args!("the nodes {spared:?} miss the next moves"));
        site.cluster.partition(&spared[..1]);
        sleep(site.millis(0, 12_000)).await;
    }
    lose(site, &lost);
    site.cluster.heal();
    sleep(5 * SECOND).await;
    let surviving = surviving_writes(site).await?;
    for id in lost {
        let remove = async || {
            let mut how = Removal::of(id);
            how.despite_groups = true;
            site.ask(async move |node| node.raft_node().remove(how).await).await
        };
        site.until("removing a lost node", remove).await?;
    }
    let look = async || lost_groups(site, GroupRecovery::of([])).await;
    let found = site.until("looking for lost groups", look).await?;
    let named = found.iter().fold(SlotSet::default(), |named, lost| &named | &lost.slots);
    let groups: Vec<u64> = found.iter().map(|lost| lost.group).collect();
    site.tell(format_args!("the groups {groups:?} are recovered, with the slots {named}"));
    let recover = async || {
        let mut order = GroupRecovery::of(groups.clone());
        (order.accepts_loss, order.may_be_empty) = (true, true);
        let mut left = lost_groups(site, order).await?;
        // The plan removes a recovered group that has no slots, and then refuses the repeated order.
        let is_removed =
            |group| site.plan().is_ok_and(|plan| plan.groups.iter().all(|row| row.group != group));
        left.retain(|lost| lost.state != LostState::Refused || !is_removed(lost.group));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    };
    site.until("the recovery of groups", recover).await?;
    check_kept(site, &surviving).await?;
    if !groups.is_empty() {
        site.count(Event::GroupRecovery);
    }
    Ok(named)
}
