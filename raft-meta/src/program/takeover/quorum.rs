//! Keeps clients out of a new cluster until a majority of its restored members are voters.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_node::{Env, Node};

use super::files::TakeoverRecord;
use crate::program::etcd_files::EtcdFiles;
use crate::server::Expected;
use crate::store::Store;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const WARNS_EVERY: Duration = Duration::from_secs(30);

pub(super) async fn until_reached(files: EtcdFiles, node: Node<Store>) {
    let Ok(Some(mut record @ TakeoverRecord { lacks_voters: Some(_), .. })) = files.record() else { return };
    let cluster = record.lacks_voters.take();
    let mut members = record.others.len() + 1;
    tracing::info!("clients are served once {} of the restored members have the data", members / 2 + 1);
    let env = Env::tokio();
    let mut warned_at = env.now();
    loop {
        // An import or a recovery has replaced the store.
        let is_elsewhere = node.status().cluster_id.is_some_and(|id| Some(id) != cluster);
        if is_elsewhere || committed_voters(&node) > members / 2 {
            return files.save(&record).unwrap_or_else(|failure| tracing::warn!("{failure}"));
        }
        if env.now().since(warned_at) >= WARNS_EVERY {
            warned_at = env.now();
            tracing::warn!(
                "this member does not serve yet: a majority of the {members} restored members must have the data. Start the others. \
                 If they are lost, restore again with a list that leaves them out"
            );
            // The cluster may have started serving and then shrunk while this member was down.
            if let Ok(current) = Expected::read(&node).await {
                members =
                    members.min(current.members.iter().map(|(id, ..)| id).collect::<BTreeSet<_>>().len());
            }
        }
        env.sleep(POLL_INTERVAL).await;
    }
}

fn committed_voters(node: &Node<Store>) -> usize {
    let metrics = node.raft().metrics();
    let metrics = metrics.borrow();
    if metrics.membership.log_id <= metrics.committed {
        metrics.membership.membership.voter_ids().len()
    } else {
        0
    }
}
