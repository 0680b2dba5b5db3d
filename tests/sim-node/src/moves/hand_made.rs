//! A group that the application places itself, beside the planned ones. Every member has a replica. Resizes must leave it
//! alone, and backups and recoveries must keep it.

use openraft_adapters::Env;
use openraft_node::Node;

use super::{Scene, State};
use crate::ask::{ask, ask_group};
use crate::faults::leader;
use crate::scene::SECOND;

/// No resize reaches this number.
pub(crate) const HAND_MADE: u64 = 100;
const PREFIX: &str = "own-";

pub(super) fn keys(scene: &Scene) -> Vec<String> {
    (0..6).filter(|_| scene.moves().has_hand_made_group).map(|number| format!("{PREFIX}{number}")).collect()
}

pub(super) fn has(key: &str) -> bool {
    key.starts_with(PREFIX)
}

pub(super) async fn create(scene: &Scene) {
    if scene.moves().has_hand_made_group {
        scene.book().last_group = HAND_MADE;
        let id = scene.any_member();
        let lead = async |node: Node<State>| node.groups().lead(HAND_MADE).await.map(drop);
        scene.until("creating the hand-made group", || ask(&scene.cluster, id, lead)).await;
        spread(scene).await;
    }
}

/// Makes the cluster's members the group's voters. Call this whenever they have changed.
pub(super) async fn spread(scene: &Scene) {
    if scene.moves().has_hand_made_group {
        scene.until("placing the hand-made group", || adjust(scene)).await;
    }
}

/// Succeeds if nothing is left to change.
async fn adjust(scene: &Scene) -> Result<(), String> {
    let (leader, members) = (leader(scene, HAND_MADE).ok_or("it has no leader")?, scene.members());
    let metrics = scene.metrics(leader, HAND_MADE).ok_or("its leader has stopped")?;
    let (membership, address) = (&metrics.membership.membership, scene.cluster.address(leader).to_string());
    let is_known = |id: &u64| scene.replica(*id, HAND_MADE).is_some_and(|replica| membership.knows(&replica));
    let (gone, absent) = (
        membership.nodes().keys().copied().find(|id| !members.contains(id)),
        scene.pick(members.iter().copied().filter(|id| !is_known(id))),
    );
    if let Some(id) = gone {
        ask_group(&scene.cluster, (leader, HAND_MADE), async move |replica| replica.remove_member(id).await)
            .await?;
    } else if let Some(id) = absent {
        let join = async move |node: Node<State>| {
            let joined = Env::tokio().timeout(10 * SECOND, node.groups().join(HAND_MADE, [address])).await;
            joined.map_err(|late| late.to_string())?.map(drop).map_err(|error| error.to_string())
        };
        ask(&scene.cluster, id, join).await?;
    } else if membership.voter_ids() == members
        && !membership.is_joint()
        && metrics.membership.log_id <= metrics.committed
    {
        return Ok(());
    }
    Err(format!("it has {membership:?}"))
}
