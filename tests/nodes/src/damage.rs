//! Ruins a part of one node's disk, and tells nobody. Some time later, the operator examines the node, and
//! mends it.

use std::path::PathBuf;

use openraft_adapters::simulation::{BLOCK_BYTES, Disk, sleep};
use openraft_node::{Examination, Misfit, Node};

use crate::faults::{heal_lines, victim};
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::operator::{changing, replace_store, wipe};
use crate::scene::{SECOND, Scene, ask, directory, group_of, peek};

/// Keeps copies of some directories, to put them back later. Every group must have three voters.
pub(crate) fn copy_directories(scene: &Scene) {
    for id in scene.members() {
        let has_copy = scene.book().copies.contains_key(&id);
        if let Some(copy) =
            scene.cluster.machine(id).disk().copy(directory()).filter(|_| !has_copy || scene.chance.one_in(3))
        {
            scene.book().copies.insert(id, copy);
        }
    }
}

/// Stops node `id`, and keeps it from being started.
async fn hold(scene: &Scene, id: u64) {
    scene.book().held.insert(id);
    match scene.below(3) {
        0 => scene.cluster.shutdown(id).await,
        1 => scene.cluster.machine(id).kill(),
        _ => scene.cluster.crash(id),
    }
}

fn release(scene: &Scene, id: u64) {
    scene.book().held.remove(&id);
}

pub(crate) async fn and_mend(scene: &Scene, number: u64) {
    let id = victim(scene);
    let store_id = async |node: Node<Ledger>| Ok::<_, String>(node.status().store_id);
    let store =
        scene.until(format!("asking node {id} for its store"), || ask(&scene.cluster, id, store_id)).await;
    scene.tell(format_args!("{number}: the disk of node {id} will be damaged"));
    scene.book().damaged = Some(id);
    let is_lost = match scene.below(12) {
        0 => {
            wipe(scene, id);
            true
        }
        1 => put_back_directory(scene, id).await,
        way => {
            // A file that a running node has open does not go away for it.
            let is_stopped = way % 2 == 0;
            if is_stopped {
                hold(scene, id).await;
            }
            (0..[1, 1, 2, 6][scene.below(4) as usize]).for_each(|_| spoil_a_file(scene, id, is_stopped));
            release(scene, id);
            false
        }
    };
    sleep(scene.millis(1_000, 12_000)).await;
    check_that_it_remembers(scene, id).await;
    let is_sound = !is_lost && examine(scene, id).await.is_ok();
    if !is_sound {
        changing(scene, replace_store(scene, id, &store)).await;
        scene.book().copies.remove(&id);
    }
    scene.tell(format_args!("node {id} is sound"));
    scene.book().damaged = None;
}

fn spoil_a_file(scene: &Scene, id: u64, is_stopped: bool) {
    let disk = scene.cluster.machine(id).disk().clone();
    let files = disk
        .files(directory())
        .into_iter()
        .filter(|(path, len)| *len > 0 && !path.to_string_lossy().contains("set-aside"));
    let weight = |path: &PathBuf| match path.parent().and_then(|dir| dir.file_name()?.to_str()) {
        _ if path.extension().is_some_and(|extension| extension == "segment") => 5,
        Some("snapshots") => 3,
        _ => 1,
    };
    let used = files.filter(|(path, _)| !disk.used_blocks(path).is_empty());
    let Some((file, len)) = scene.pick(used.flat_map(|file| vec![file.clone(); weight(&file.0)])) else {
        return;
    };
    let blocks = disk.used_blocks(&file);
    let block = if scene.chance.one_in(3) { blocks.last().copied() } else { scene.pick(blocks) }.unwrap_or(0);
    let what = match scene.below(if is_stopped { 14 } else { 9 }) {
        0..5 => {
            disk.flip_bit(&file, block, scene.below(u64::MAX));
            format!("a bit changes in block {block}")
        }
        5..7 => {
            disk.zero_block(&file, block);
            format!("block {block} is lost")
        }
        7..9 => {
            disk.spoil_block(&file, block);
            format!("block {block} becomes unreadable")
        }
        9 => {
            let len = (block * BLOCK_BYTES + scene.below(BLOCK_BYTES)).min(len - 1);
            disk.cut(&file, len);
            format!("it is cut to {len} bytes")
        }
        10 => {
            disk.cut(&file, 0);
            "it is emptied".to_owned()
        }
        11 => {
            disk.remove(&file);
            "it is gone".to_owned()
        }
        _ if put_back_file(scene, id, &disk, &file) => "an older copy is put back".to_owned(),
        _ => return,
    };
    scene.tell(format_args!("node {id}, {}: {what}", file.display()));
}

fn put_back_file(scene: &Scene, id: u64, disk: &Disk, file: &std::path::Path) -> bool {
    let Some(copy) = scene.book().copies.get(&id).cloned() else { return false };
    let shelf = scene.cluster.world().machine();
    shelf.disk().put(directory(), &copy);
    shelf.disk().copy(file).inspect(|older| disk.put(file, older)).is_some()
}

/// Puts an older copy of the whole directory back, if there is one. No store can notice that by itself, so the
/// node may vote with what it has forgotten. The cluster can bear that only if all other replicas have
/// everything.
async fn put_back_directory(scene: &Scene, id: u64) -> bool {
    let Some(copy) = scene.book().copies.get(&id).cloned() else { return false };
    hold(scene, id).await;
    for group in scene.groups() {
        let attempt = || {
            let (write, through) = (scene.new_write(), scene.pick(scene.sound_holders(group)).unwrap_or(id));
            ask(&scene.cluster, through, async move |node| match group {
                0 => node.write(write).await.map_err(|error| error.to_string()),
                _ => group_of(&node, group)?.write(write).await.map_err(|error| error.to_string()),
            })
        };
        let index = scene.until(format!("writing to the group {group}"), attempt).await.position.index;
        for other in scene.sound_holders(group) {
            let has_it =
                async move |node| match peek(&node, group, |state| state.position.index) >= Some(index) {
                    true => Ok(()),
                    false => Err("it is behind"),
                };
            scene
                .until(format!("waiting for the group {group}"), || ask(&scene.cluster, other, has_it))
                .await;
        }
    }
    scene.tell(format_args!("node {id} gets an older copy of its directory"));
    scene.cluster.machine(id).disk().put(directory(), &copy);
    release(scene, id);
    true
}

/// A node that has learnt that it was set back must still know it after a restart, without anybody's help.
async fn check_that_it_remembers(scene: &Scene, id: u64) {
    let misfit = || scene.metrics(id, 0).map(|metrics| metrics.misfit);
    let disk = scene.cluster.machine(id).disk().clone();
    let (counts, Some(program)) = (disk.counts(), scene.program(id)) else { return };
    if misfit() != Some(Some(Misfit::SetBack)) {
        return;
    }
    // It has had time to store the mark.
    disk.heal();
    program.resume();
    sleep(8 * SECOND).await;
    if program.has_ended() || program.is_paused() || disk.counts() != counts {
        return;
    }
    scene.tell(format_args!("node {id} is cut off and restarted"));
    scene.cluster.partition(&[id]);
    scene.cluster.launch(id);
    sleep(SECOND).await;
    if misfit() == Some(None) {
        scene.fail(format!("after a restart, node {id} has forgotten that it was set back"));
    }
    heal_lines(scene);
}

/// Stops node `id` and reads its directory as `doctor` does. An error says what is damaged.
async fn examine(scene: &Scene, id: u64) -> Result<(), String> {
    let machine = scene.cluster.machine(id);
    let takes_part = scene
        .groups()
        .into_iter()
        .all(|group| scene.metrics(id, group).is_none_or(|metrics| metrics.misfit.is_none()));
    hold(scene, id).await;
    let fingerprint = || machine.disk().copy(directory()).map(|copy| copy.fingerprint());
    let found = loop {
        let (before, counts) = (fingerprint(), machine.disk().counts());
        let program = machine.start();
        let found = program.run(Examination::read(directory())).await;
        program.kill();
        // Otherwise a fault has hit the tool.
        if let Some(found) = found.filter(|_| machine.disk().counts().failures == counts.failures) {
            // After a failed write, the page cache may have shown what the device lacks.
            if fingerprint() != before && counts.failures == 0 {
                scene.fail(format!("an examination has changed the directory of node {id}"));
            }
            break found;
        }
        scene.count(Event::InterruptedTool, 0);
    };
    scene.count(Event::Examination, 0);
    release(scene, id);
    let verdict = match found {
        Ok(found) if !found.is_damaged() && takes_part => Ok(()),
        Ok(found) => {
            let of_groups = found.groups.iter().flat_map(|group| &group.damage);
            Err(format!("{:?}", found.damage.iter().chain(of_groups).collect::<Vec<_>>()))
        }
        Err(error) => Err(error.to_string()),
    };
    scene.tell(format_args!("the examination of node {id} finds {verdict:?}"));
    verdict
}

pub(crate) async fn examine_sound_node(scene: &Scene, number: u64) {
    let id = victim(scene);
    scene.tell(format_args!("{number}: node {id} is stopped and examined"));
    if let Err(found) = examine(scene, id).await {
        scene.fail(format!("an examination finds damage on the sound disk of node {id}: {found}"));
    }
}
