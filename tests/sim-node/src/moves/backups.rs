//! Takes backups slowly while slots move, and compares what they restore with the record.

use futures::TryStreamExt;
use openraft_adapters::simulation::sleep;
use openraft_node::{BackupError, Consistency, Node};

use super::users::with_each_key;
use super::{Checked, HAND_MADE, Register, Scene, State, hand_made};
use crate::ask::{ask, ask_group};
use crate::backups::restore;
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::scene::{Cluster, SECOND};

pub(super) struct Taken {
    /// The instant before it was requested.
    pub(super) begun: u64,
    pub(super) bytes: Vec<u8>,
}

async fn attempt(scene: &Scene) -> Result<Taken, String> {
    // The later groups are captured only when the earlier ones have been read.
    let pause = scene.millis(0, 700) * scene.below(2) as u32;
    let take = async move |node: Node<State>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await?;
        let pieces = pieces.and_then(async |piece| {
            sleep(pause).await;
            Ok(piece)
        });
        Ok::<_, BackupError>(pieces.try_collect::<Vec<_>>().await?.concat())
    };
    scene.tell("the operator begins a backup");
    let begun = scene.record().instant();
    let bytes: Vec<u8> = scene.ask(take).await.inspect_err(|_| scene.waive(Waiver::BackupFailedAmidMoves))?;
    scene.tell(format_args!("the backup has {} bytes", bytes.len()));
    scene.count(Event::Backup, 0);
    Ok(Taken { begun, bytes })
}

pub(super) async fn take(scene: &Scene) -> Taken {
    scene.until("taking a backup", || attempt(scene)).await
}

/// Call this while a move is held briefly, and there are no other faults. The backup must wait for that move, and keep the
/// next one from starting.
pub(super) async fn take_during_a_move(scene: &Scene) -> Taken {
    match attempt(scene).await {
        Ok(taken) => return taken,
        Err(cause) if cause.contains("slots moved") => {
            scene.fail(format!("a backup fails only because it has begun during a move: {cause}"));
        }
        Err(_) => {}
    }
    take(scene).await
}

/// Returns an error if the cluster gives no backup.
pub(super) async fn take_and_check(scene: &Scene) -> Checked {
    check(scene, attempt(scene).await?, false).await;
    Ok(())
}

/// With `grows`, the planned keys are read through a second node.
pub(super) async fn check(scene: &Scene, Taken { begun, bytes }: Taken, grows: bool) {
    let restored = &scene.other_cluster(1);
    if let Err(cause) = restore(scene, restored, 1, bytes).await {
        return scene.fail(format!("a backup cannot be restored: {cause}"));
    }
    if grows {
        scene.require(restored.join(2).await.map_err(|down| down.to_string()));
    }
    let id = if grows { 2 } else { 1 };
    with_each_key(scene, |key| async move {
        let register = scene.within(60 * SECOND, format!("reading {key}"), || read(restored, id, &key)).await;
        let checked = register.and_then(|register| scene.record().check(&key, &register, begun));
        scene.require(checked.map_err(|what| format!("in a restored backup, {what}")));
    })
    .await;
    scene.count(Event::CheckedBackup, 0);
}

async fn read(restored: &Cluster<State>, id: u64, key: &str) -> Result<Register, String> {
    let (query, fresh) = (Some(key.to_owned()), Consistency::Linearizable);
    match hand_made::has(key) {
        true => {
            ask_group(restored, (1, HAND_MADE), async move |replica| replica.read(query, fresh).await).await
        }
        false => ask(restored, id, async move |node| node.read(query, fresh).await).await,
    }
}
