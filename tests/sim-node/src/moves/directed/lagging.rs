//! Node 3 stops with a write that it has acknowledged but not applied, and misses the merge of group 2. When it returns, the
//! new owner is down. So it must save its rows and its entries before a snapshot or its removal discards them.

use std::collections::BTreeSet;

use futures::FutureExt;
use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs;

use super::stage::{self, with_fixed_placement};
use crate::directed::script::Goal::Take;
use crate::directed::script::{Ending, Script};
use crate::faults::{heal_lines, leader};
use crate::mode::Mode::{Moves, Scarce};
use crate::moves::users::{self, Way};
use crate::moves::{Checked, Scene, survivors};
use crate::scene::{Running, SECOND, directory};
use crate::settings::Settings;
use crate::tools::take_snapshot;

const LAGGING: u64 = 3;
/// The majority of group 1.
const OWNERS: [u64; 2] = [4, 5];

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "lagging-replica",
        modes: &[Moves, Scarce],
        prepare: with_short_logs,
        ending: Ending::Moves(|scene, running| catch_up_by_snapshot(scene, running).boxed_local()),
        goals_of_ending: &[
            Take("set aside unapplied entries"),
            Take("set aside rows that may be the only copy"),
            Take("sending a snapshot: the log no longer"),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "removed-replica",
        modes: &[Moves, Scarce],
        prepare: with_short_logs,
        ending: Ending::Moves(|scene, running| return_after_removal(scene, running).boxed_local()),
        goals_of_ending: &[Take("a removed replica keeps its data"), Take("set aside unapplied entries")],
        ..Script::PLAIN
    },
];

fn with_short_logs(settings: &mut Settings) {
    with_fixed_placement(settings);
    settings.config.snapshot_keep_entries = 0;
    settings.config.purge_pin_bytes = 0;
}

async fn catch_up_by_snapshot(scene: &Scene, _running: Vec<Running>) {
    let writes = miss_merge(scene).await;
    for id in [1, 2] {
        take_snapshot(scene.clone(), id, 2).await;
    }
    sleep(2 * SECOND).await;
    silence_owner(scene).await;
    stage::start(scene, LAGGING).await;
    let has_caught_up = async || {
        let applied = [1, LAGGING].map(|id| scene.metrics(id, 2).and_then(|metrics| metrics.applied));
        if applied[0].is_some() && applied[0] == applied[1] { Ok(()) } else { Err(format!("{applied:?}")) }
    };
    scene.until("catching up", has_caught_up).await;
    finish(scene, &writes).await;
}

async fn return_after_removal(scene: &Scene, _running: Vec<Running>) {
    let writes = miss_merge(scene).await;
    stage::move_replica(scene, 2, LAGGING, 4).await;
    silence_owner(scene).await;
    let refusing = stage::refuse_files_of_rows(scene, &[LAGGING], 5 * SECOND);
    futures::join!(refusing, stage::start(scene, LAGGING));
    let is_removed = async || {
        let listed =
            scene.cluster.look(LAGGING, |node| node.groups().list()).map_err(|down| down.to_string())?;
        listed.iter().find(|info| info.group == 2).map_or(Ok(()), |info| Err(format!("{info:?}")))
    };
    scene.until("removing the replica", is_removed).await;
    finish(scene, &writes).await;
}

/// Returns the acknowledged writes that the lagging node has.
async fn miss_merge(scene: &Scene) -> BTreeSet<u64> {
    stage::arrange(scene, [4, 1, 5], [1, 2, LAGGING]).await;
    // Without node 2, every commit needs the lagging node. It learns of the commit much later.
    stage::stop(scene, 2);
    let keys = stage::moving_keys();
    let write_last = async || {
        let id = leader(scene, 2).ok_or("group 2 has no leader")?;
        if id == LAGGING {
            return stage::hand_over(scene, 2, 1).await.and(Err("the lagging node leads".to_owned()));
        }
        scene.lines().slow_down_one_way(
            scene.cluster.address(id).ip(),
            scene.cluster.address(LAGGING).ip(),
            SECOND / 20,
        );
        users::write(scene, Way::Replica(id, 2), scene.pick(&keys).expect("there are keys")).await
    };
    scene.until("writing the last entry", write_last).await;
    stage::stop(scene, LAGGING);
    let writes = acknowledged_writes(scene, &keys);
    heal_lines(scene);
    stage::start(scene, 2).await;
    stage::resize(scene, 1).await;
    writes
}

fn acknowledged_writes(scene: &Scene, keys: &[String]) -> BTreeSet<u64> {
    let mut names = BTreeSet::new();
    for key in keys {
        names.extend(scene.census().executions[key].values().map(|write| write.name));
    }
    &names & &scene.record().acknowledged
}

async fn silence_owner(scene: &Scene) {
    // A leader that remembers the lagging node's log would tell it to apply its last entries.
    for id in [1, 2] {
        stage::stop(scene, id);
        stage::start(scene, id).await;
    }
    OWNERS.into_iter().for_each(|id| stage::stop(scene, id));
}

async fn finish(scene: &Scene, writes: &BTreeSet<u64>) {
    scene.require(check_saved(scene, writes));
    for id in OWNERS {
        stage::start(scene, id).await;
    }
}

/// Each of `writes` must be in a durable file of rows or of entries.
fn check_saved(scene: &Scene, writes: &BTreeSet<u64>) -> Checked {
    let disk = scene.cluster.machine(LAGGING).disk().clone();
    let mut entries = String::new();
    for (path, _) in disk.files(directory()) {
        if path.to_string_lossy().contains("set-aside-entries") {
            let text =
                scene.reader.read(disk.durable_copy(directory()), async move { fs::read_to_string(&path) });
            entries += &text.unwrap_or_default();
        }
    }
    let mut unsaved = writes - &survivors::set_aside(scene);
    unsaved.retain(|name| !entries.contains(&format!("name: {name},")));
    if unsaved.is_empty() {
        Ok(())
    } else {
        Err(format!("node {LAGGING} has discarded the writes {unsaved:?} while their new owner was down"))
    }
}
