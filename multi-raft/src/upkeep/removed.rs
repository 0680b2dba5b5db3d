//! Deletes the data of replicas that know that they are not members.

use std::sync::Arc;

use openraft_adapters::{GroupStage, RaftTypeConfig};

use crate::error::GroupError;
use crate::lifecycle::excluded::{forget_if_never_admitted, may_delete};
use crate::lifecycle::replicas::Replicas;
use crate::upkeep::survey::SurveyCache;

/// Deletes the replicas that know that their group has removed or refused them.
pub(super) async fn delete_removed<C: RaftTypeConfig>(replicas: &Arc<Replicas<C>>, surveys: &SurveyCache<C>) {
    let survey = surveys.current(replicas);
    for running in replicas.running_of(&survey.arriving) {
        forget_if_never_admitted(replicas, &running).await;
    }
    for running in replicas.running_of(&survey.removed) {
        // This check comes first, because `may_delete` may grant its permission only once.
        if running.awaits_leader_confirmation() {
            continue;
        }
        // Since the survey, a new replica may have taken the place of the removed one.
        if !running.was_removed() || running.may_be_last_copy() || !may_delete(replicas, &running) {
            continue;
        }
        let owned = replicas.clone();
        let group = running.group;
        let replica = Arc::downgrade(&running);
        let work = async move {
            owned.stop(&running).await;
            let record = running.identity.record();
            if running.was_removed() && !running.may_be_last_copy() {
                tracing::info!(group, "this replica was removed from its group; deleting its data");
                return owned.remove(&running, GroupStage::Removed).await;
            }
            // Before it stopped, a leader may have admitted it again, and it may have acknowledged entries
            // since.
            drop(running);
            owned.run(group, record).await.map(drop)
        };
        match replicas.change_replica(group, replica, Box::pin(work)).await {
            Ok(()) | Err(GroupError::Busy { .. } | GroupError::NoReplica { .. } | GroupError::Stopped) => {}
            Err(error) => {
                tracing::error!(group, %error, "the data of a removed replica could not be deleted")
            }
        }
    }
}
