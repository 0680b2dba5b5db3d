//! The operator, who resizes, stops that, and takes backups.

use std::cell::RefCell;

use futures::TryStreamExt;
use openraft_adapters::simulation::sleep;
use openraft_node::{BackupError, Consistency, Node, Resize, SlotMove, WriteError};

use super::Checked;
use super::site::{Site, State};
use crate::meetings::Event;

const MOST_GROUPS: u64 = 5;

/// A backup that has succeeded.
pub(super) struct Taken {
    /// The instant before it was asked for.
    pub(super) begun: u64,
    pub(super) bytes: Vec<u8>,
}

pub(super) async fn progress(site: &Site) -> Result<Resize, String> {
    site.ask(async |node| node.resize_progress().await).await
}

/// Orders another number of groups than there is, and returns it.
async fn resize(site: &Site) -> Result<u16, String> {
    let present = u64::from(progress(site).await?.groups);
    let groups = (1 + (present + site.below(MOST_GROUPS - 1)) % MOST_GROUPS) as u16;
    site.tell(format_args!("the operator resizes from {present} groups to {groups}"));
    site.ask(async move |node| node.resize(groups).await).await.map(|_| groups)
}

pub(super) async fn backup(site: &Site) -> Result<Taken, String> {
    // The later groups are taken only when the earlier ones are read.
    let pause = site.millis(0, 500) * site.below(2) as u32;
    let take = async move |node: Node<State>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await?;
        let pieces = pieces.and_then(async |piece| {
            sleep(pause).await;
            Ok(piece)
        });
        Ok::<_, BackupError>(pieces.try_collect::<Vec<_>>().await?.concat())
    };
    site.tell("the operator begins a backup");
    let begun = site.instant();
    let bytes: Vec<u8> = site.ask(take).await?;
    site.tell(format_args!("the backup has {} bytes", bytes.len()));
    site.count(Event::Backup);
    Ok(Taken { begun, bytes })
}

/// Call this before the version is raised.
pub(super) async fn check_that_nothing_moves(site: &Site) -> Checked {
    let order = async || site.ask(async |node| Ok::<_, String>(node.resize(MOST_GROUPS as u16).await)).await;
    match site.until("ordering a resize", order).await? {
        Err(WriteError::Refused { reason }) if reason.contains("raise-version") => Ok(()),
        other => Err(format!("before the version is raised, a resize gets {other:?}")),
    }
}

/// Does nothing if the cluster has the newest one.
pub(super) async fn raise_version(site: &Site) -> Checked {
    if site.is_upgraded {
        site.tell("the operator raises the version");
        let raise = async || site.ask(async |node| node.raft_node().raise_version(None).await).await;
        site.until("raising the version", raise).await?;
    }
    Ok(())
}

/// Gives orders for ever, and keeps the `last` backup. Any order may fail while there are faults.
pub(super) async fn keep_ordering(site: &Site, last: &RefCell<Option<Taken>>) -> Checked {
    if site.is_upgraded {
        sleep(site.millis(0, 6_000)).await;
        *last.borrow_mut() = backup(site).await.ok();
        raise_version(site).await?;
    }
    loop {
        let is_idle = progress(site).await.is_ok_and(|progress| progress.goal.is_none());
        let done = match site.below(10) {
            choice if is_idle || choice == 0 => resize(site).await.map(drop),
            1 => {
                site.tell("the operator stops the resize");
                site.ask(async |node| node.stop_resize().await).await.map(drop)
            }
            2 | 3 => backup(site).await.map(|taken| *last.borrow_mut() = Some(taken)),
            _ => Ok(()),
        };
        if let Err(cause) = done {
            site.tell(format_args!("the order fails: {cause}"));
        }
        sleep(site.millis(500, 4_000)).await;
    }
}

/// Returns at some moment of a move, and orders a resize if none is under way.
pub(super) async fn until_moving(site: &Site) -> Result<SlotMove, String> {
    let moving = async || {
        let progress = progress(site).await?;
        if progress.goal.is_none() && progress.moving.is_none() {
            resize(site).await?;
        }
        progress.moving.ok_or_else(|| format!("{progress:?}"))
    };
    let moving = site.until("beginning a move", moving).await?;
    site.tell(format_args!("{moving:?}"));
    Ok(moving)
}

/// Waits until no slots move, and none are to.
pub(super) async fn until_at_rest(site: &Site) -> Result<Resize, String> {
    let rests = async || {
        let progress = progress(site).await?;
        if progress.goal.is_none() && progress.moving.is_none() {
            Ok(progress)
        } else {
            Err(format!("{progress:?}"))
        }
    };
    site.until("the end of a resize", rests).await
}

/// Without faults, a resize must reach its goal.
pub(super) async fn resize_to_the_end(site: &Site) -> Checked {
    let groups = site.until("ordering a resize", async || resize(site).await).await?;
    let ended = until_at_rest(site).await?;
    let may_have_more = site.splits || !ended.too_large.is_empty();
    if ended.groups == groups || (may_have_more && ended.groups > groups) {
        Ok(())
    } else {
        Err(format!("a resize to {groups} groups ends with {ended:?}"))
    }
}
