//! Endings in which group 0 must repair corruption the hard way, because the nearest copy cannot help. They begin with a
//! healthy cluster and quiet clients.

use std::collections::BTreeSet;

use futures::future::join_all;
use openraft_adapters::simulation::sleep;

use super::strikes::leave_behind;
use crate::blackout::write_everywhere;
use crate::disk_calls::{creates_snapshot_or_state, fail_once};
use crate::doctor::{Stop, Stopped};
use crate::faults::victim;
use crate::quota;
use crate::scene::{SECOND, Scene};
use crate::service::until_settled;
use crate::spoil::{Target, padding};
use crate::tools::take_snapshot;
use crate::verdict::serves;

const MARK: &str = "the entry that is corrupted;";

/// A follower needs an entry that is corrupt in every other log. Only the states still have its effect.
pub(super) async fn corrupt_entry_for_follower(scene: &Scene) {
    let follower = victim(scene);
    let others = &scene.members() - &[follower].into();
    let stopped = Stopped::by(scene, follower, Stop::Kill).await;
    write_marked_entry(scene, &others).await;
    // They have the entry in memory, and would read it again after a crash.
    for id in &others {
        scene.cluster.shutdown(*id).await;
    }
    all_serve(scene, &others).await;
    for id in &others {
        corrupt_marked_entry(scene, *id);
    }
    drop(stopped);
    // Otherwise a snapshot would replace the entry before the leader has tried to read it again.
    let refusals = others.iter().map(|id| quota::impose_on_snapshots(scene, *id, 15 * SECOND));
    join_all(refusals).await;
    all_serve(scene, &scene.members()).await;
}

/// A follower needs a snapshot, and the stored one is unreadable on every other node.
pub(super) async fn corrupt_snapshot_for_follower(scene: &Scene) {
    let follower = victim(scene);
    let others = &scene.members() - &[follower].into();
    let stopped = leave_behind(scene, follower).await;
    all_serve(scene, &others).await;
    for id in others {
        scene.book().damaged.insert(id);
        Target::of(scene, id).spoil_snapshots();
    }
    drop(stopped);
    all_serve(scene, &scene.members()).await;
}

/// A node cannot apply a corrupt entry, and the only other running node has purged it. They are two of five, so no leader
/// sends a snapshot. The node fetches one, and fails to store it the first time.
pub(super) async fn fetch_snapshot_without_leader(scene: &Scene) {
    const CORRUPT: u64 = 1;
    const SOURCE: u64 = 2;
    let members = scene.members();
    write_marked_entry(scene, &members).await;
    for _ in 0..scene.settings.config.snapshot_keep_entries {
        write_everywhere(scene, 0, &members, "").await;
    }
    take_snapshot(scene.clone(), SOURCE, 0).await;
    sleep(SECOND).await;

    let mut stopped = Vec::new();
    for id in &members {
        stopped.push(Stopped::by(scene, *id, Stop::Kill).await);
    }
    corrupt_marked_entry(scene, CORRUPT);
    // A state on disk would have the entry's effect.
    Target::of(scene, CORRUPT).spoil_state(0);
    stopped.retain(|node| ![CORRUPT, SOURCE].contains(&node.id));
    // A start creates such files too.
    while scene.metrics(CORRUPT, 0).is_none() {
        sleep(SECOND / 100).await;
    }
    fail_once(scene.cluster.machine(CORRUPT).disk(), creates_snapshot_or_state);
    let has_repaired = async || {
        let purged = scene.metrics(CORRUPT, 0).and_then(|metrics| metrics.purged);
        purged.ok_or_else(|| format!("node {CORRUPT} still has its corrupt entry"))
    };
    scene.until("fetching a snapshot", has_repaired).await;
    drop(stopped);
    until_settled(scene).await;
    all_serve(scene, &members).await;
}

/// A log loses all entries that it has stored together, so the marked entry has a round of its own.
async fn write_marked_entry(scene: &Scene, ids: &BTreeSet<u64>) {
    for ballast in [String::new(), MARK.repeat(2), padding()] {
        write_everywhere(scene, 0, ids, &ballast).await;
    }
}

fn corrupt_marked_entry(scene: &Scene, id: u64) {
    scene.book().damaged.insert(id);
    if !Target::of(scene, id).spoil_entry(MARK) {
        scene.fail(format!("the log of node {id} lacks the entry that the script corrupts"));
    }
}

async fn all_serve(scene: &Scene, ids: &BTreeSet<u64>) {
    for id in ids {
        serves(scene, *id, 0).await;
    }
}
