//! Makes chosen calls of a disk fail, and has the functions that choose them.

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::simulation::{Disk, DiskCall, DiskCallKind, Strike, sleep};
use parking_lot::Mutex;

use crate::application::Application;
use crate::database::is_state;
use crate::scene::{SECOND, Scene, directory};

pub(crate) fn fail_once(disk: &Disk, is_selected: fn(DiskCall<'_>) -> bool) {
    let mut strike = Some(Strike::Failure);
    disk.aim(move |call| if is_selected(call) { strike.take() } else { None });
}

pub(crate) fn fail_once_anywhere<A: Application>(scene: &Scene<A>, is_selected: fn(DiskCall<'_>) -> bool) {
    let strike = Arc::new(Mutex::new(Some(Strike::Failure)));
    for id in scene.members() {
        let strike = strike.clone();
        let aim = move |call: DiskCall<'_>| if is_selected(call) { strike.lock().take() } else { None };
        scene.cluster.machine(id).disk().aim(aim);
    }
}

/// After `calls` more calls, every call fails until the disk is healed.
pub(crate) fn fail_for_good(disk: &Disk, mut calls: u64) {
    disk.aim(move |_| {
        if calls == 0 {
            return Some(Strike::Failure);
        }
        calls -= 1;
        None
    });
}

/// Like [`fail_once`], but it outlasts the end of the other faults. Returns when a call has failed.
pub(crate) async fn until_call_fails(disk: &Disk, is_selected: fn(DiskCall<'_>) -> bool) {
    let earlier_failures = disk.counts().failures;
    while disk.counts().failures == earlier_failures {
        fail_once(disk, is_selected);
        sleep(SECOND / 100).await;
    }
}

/// A new snapshot first removes any partial file with its name, which does not count.
pub(crate) fn removes_snapshot(call: DiskCall<'_>) -> bool {
    let is_partial = call.path.extension().is_some_and(|extension| extension == "part");
    call.kind == DiskCallKind::Remove && !is_partial && call.path.iter().any(|name| name == "snapshots")
}

pub(crate) fn writes_snapshot(call: DiskCall<'_>) -> bool {
    call.kind == DiskCallKind::Write && call.path.iter().any(|name| name == "snapshots")
}

pub(crate) fn syncs_state_of_a_group(call: DiskCall<'_>) -> bool {
    call.kind == DiskCallKind::Sync && is_of_a_group(call.path)
}

pub(crate) fn creates_state_of_a_group(call: DiskCall<'_>) -> bool {
    call.kind == DiskCallKind::Create && is_of_a_group(call.path)
}

/// Whether `path` is a state outside group 0, where a failure would stop the whole node.
fn is_of_a_group(path: &Path) -> bool {
    is_state(path) && !path.starts_with(directory().join("app-states/0"))
}

/// Only a change of a node's replicas writes to its database.
pub(crate) fn writes_database(call: DiskCall<'_>) -> bool {
    call.path.ends_with("db")
}

pub(crate) fn moves_aside(call: DiskCall<'_>) -> bool {
    call.kind == DiskCallKind::Rename && call.path.to_string_lossy().contains("set-aside")
}

pub(crate) fn syncs_log(call: DiskCall<'_>) -> bool {
    call.kind == DiskCallKind::Sync && call.path.extension().is_some_and(|extension| extension == "segment")
}

pub(crate) fn creates_snapshot_or_state(call: DiskCall<'_>) -> bool {
    call.kind == DiskCallKind::Create
        && call.path.iter().any(|name| name == "snapshots" || name == "app-states")
}
