//! Answers a [`Call`] on this node's replica of a planned group. [`super::calls`] is the sending side.
//!
//! A replica answers only if it has the group id that the caller named, and is not closed to clients. Otherwise the call is
//! not taken, and the caller may safely try another replica.

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{PlanEdit, SessionError, codec};
use openraft_client::{Consistency, ReadError, SlotSet, WriteError};
use openraft_engine::{ClusterId, ClusterVersion, LogId};

use super::Planning;
use super::guards::{open_replica, serving_replica};
use super::keyed::Keyed;
use crate::base::deadline;
use crate::base::message::{LeaderRequest, Outcome};
use crate::erased::metrics::Metrics;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::stored::copies::LEFTOVERS;
use crate::plan::stored::deletions::Selection;
use crate::plan::stored::messages::{Call, Survey};
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots, last_cut};
use crate::plan::stored::rows;
use crate::request::execute::Calls;
use crate::request::submit;
use crate::safeguards::pacing::Pacing;

#[async_trait]
impl Calls for Planning {
    fn slot_of(&self, command: &dyn Any) -> Option<u16> {
        Some(self.keyed.as_ref()?.key_of(command)?.slot())
    }

    fn routes_by_key(&self) -> bool {
        Planning::routes_by_key(self)
    }

    async fn answer(
        &self,
        host: &Arc<Host>,
        group: u64,
        group_id: ClusterId,
        call: &[u8],
        timeout: Duration,
    ) -> Outcome {
        let call: Call = match codec::decode_value(call) {
            Ok(call) => call,
            Err(cause) => {
                return Outcome::NotTaken(format!(
                    "the node does not support this call ({cause}): upgrade it"
                ));
            }
        };
        let Some(replica) = replica_for(&call, host, group, group_id) else {
            return Outcome::NotTaken(format!("no replica of group {group} is serving at {}", host.address));
        };
        let handler = Handler { planning: self, replica: &replica, group };
        let result =
            deadline::with_timeout(&host.env, timeout, Box::pin(handler.handle(call, timeout))).await;
        outcome_of(result)
    }
}

/// The local replica of `group`, if it may answer `call`.
fn replica_for(call: &Call, host: &Arc<Host>, group: u64, group_id: ClusterId) -> Option<Replica> {
    let replica = match call {
        // New and recovered groups get these calls before they know their slots.
        Call::Survey(_) | Call::Leftovers | Call::SetAsideStale(_) | Call::HasVersion(_) => {
            open_replica(host, group)?
        }
        _ => serving_replica(host, group)?,
    };
    if replica.cluster_id() != Some(group_id) || replica.raft.refuses_clients() {
        return None;
    }
    Some(replica)
}

fn outcome_of(result: Result<Vec<u8>, WriteError>) -> Outcome {
    match result {
        Ok(response) => Outcome::Done(response),
        Err(WriteError::Moved { .. }) => Outcome::NotInSession(SessionError::Moved),
        Err(WriteError::SessionOver { .. }) => Outcome::NotInSession(SessionError::Expired),
        Err(WriteError::ReplyDropped) => Outcome::NotInSession(SessionError::ReplyDropped),
        Err(error) => Outcome::failed(error.code().effect(), error.into_reason()),
    }
}

/// Handles one call on one replica.
struct Handler<'a> {
    planning: &'a Planning,
    replica: &'a Replica,
    group: u64,
}

impl Handler<'_> {
    /// Returns the encoded response. Each variant of [`Call`] documents its type.
    async fn handle(&self, call: Call, timeout: Duration) -> Result<Vec<u8>, WriteError> {
        let Self { planning, replica, group } = *self;
        let Some(keyed) = planning.keyed.as_deref() else { return self.handle_without_keys(call).await };
        match call {
            Call::Transfer(to) => self.transfer_leadership(to).await,
            Call::Write(command) => keyed.write(replica, None, &command).await,
            Call::WriteInSession(session, command) => keyed.write(replica, Some(session), &command).await,
            Call::OpenSession => {
                let session = submit::open_session(replica).await?;
                Ok(codec::encode_value(&session))
            }
            Call::Follow(request) => {
                // Stop waiting for events early enough for an empty page to reach the caller.
                let page = keyed.follow(replica, &request, timeout / 2).await.map_err(to_write_error)?;
                Ok(codec::encode_value(&page))
            }
            Call::ReadFeed(request, seen) => {
                let page = keyed.read_feed(replica, &request, seen).await.map_err(to_write_error)?;
                Ok(codec::encode_value(&page))
            }
            Call::WatchFeeds(watch) => {
                let news = keyed.watch_feeds(replica, watch, timeout / 2).await.map_err(to_write_error)?;
                Ok(codec::encode_value(&news))
            }
            Call::Read(consistency, query) => {
                keyed.read(replica, &query, consistency).await.map_err(to_write_error)
            }
            Call::Look(query) => {
                self.confirm_read().await?;
                keyed.query_tables(group, query).await.map_err(to_write_error)
            }
            Call::Survey(edits) => {
                let survey = self.edit_and_survey(edits).await?;
                Ok(codec::encode_value(&survey))
            }
            Call::Leftovers => {
                self.confirm_read().await?;
                Ok(codec::encode_value(&planning.tables.table(group).get(LEFTOVERS)))
            }
            Call::HasVersion(version) => {
                self.confirm_read().await?;
                let has_version = has_committed(&replica.raft.metrics(), ClusterVersion(version));
                Ok(codec::encode_value(&has_version))
            }
            Call::AppVersion { at_least } => {
                let version = self.raise_app_version(at_least).await?;
                Ok(codec::encode_value(&version))
            }
            Call::Pace(pace) => {
                Pacing::on(&replica.host).set(replica.host.env.now(), group, pace);
                Ok(Vec::new())
            }
            Call::SetAside(slots) => {
                self.confirm_read().await?;
                let rows = Selection::Slots(slots);
                keyed.set_aside(group, rows, self.data_dir()?).await.map_err(to_write_error)?;
                Ok(Vec::new())
            }
            Call::SetAsideStale(slots) => {
                let obstacle = match set_aside_with_retained(keyed, group, slots, self.data_dir()?).await {
                    Ok(()) => None,
                    Err(ReadError::Refused { reason }) => Some(reason),
                    // An unreadable state must not block the recovery, which moves its files aside.
                    Err(_) => None,
                };
                Ok(codec::encode_value(&obstacle))
            }
        }
    }

    /// An application without keys supports only leadership transfers.
    async fn handle_without_keys(&self, call: Call) -> Result<Vec<u8>, WriteError> {
        if let Call::Transfer(to) = call {
            return self.transfer_leadership(to).await;
        }
        let reason = format!("the application at {} does not define keys", self.replica.host.address);
        Err(WriteError::NotWritten { reason })
    }

    async fn transfer_leadership(&self, to: u64) -> Result<Vec<u8>, WriteError> {
        submit::request::<u64>(self.replica, LeaderRequest::Transfer(Some(to))).await?;
        Ok(Vec::new())
    }

    /// Waits until the replica has applied everything that was committed before this call. Returns the read index.
    async fn confirm_read(&self) -> Result<LogId<u64>, WriteError> {
        self.replica.confirm(Consistency::Linearizable).await.map_err(to_write_error)
    }

    /// Returns a version that the group has committed, and that is at least as high as any that it had before this call.
    async fn raise_app_version(&self, at_least: u16) -> Result<u16, WriteError> {
        let replica = self.replica;
        if replica.raft.app_version() < at_least {
            submit::request::<u16>(replica, LeaderRequest::RaiseAppVersion(Some(at_least))).await?;
        }
        let read_index = self.confirm_read().await?;
        // The metrics lag behind the read, and their membership may be newer than the committed one.
        let settled = replica.raft.wait_for(|metrics| {
            metrics.applied >= Some(read_index) && metrics.membership.log_id <= metrics.committed
        });
        match settled.await {
            Some(metrics) => Ok(metrics.membership.membership.effective_app_version()),
            None => Err(WriteError::NotWritten { reason: "the replica has stopped".to_owned() }),
        }
    }

    fn data_dir(&self) -> Result<PathBuf, WriteError> {
        match self.replica.host.rejoining.dir.path() {
            Some(dir) => Ok(dir.to_owned()),
            None => Err(WriteError::Refused { reason: "the node has no data directory".to_owned() }),
        }
    }

    async fn edit_and_survey(&self, edits: Vec<PlanEdit>) -> Result<Survey, WriteError> {
        let Self { planning, replica, group } = *self;
        if !edits.is_empty() {
            submit::request::<LogId<u64>>(replica, LeaderRequest::ChangePlan(edits)).await?;
        }
        let read_index = self.confirm_read().await?.index;

        let table = planning.tables.table(group);
        let cuts = planning.tables.cuts(group);
        let metrics = replica.raft.metrics();

        let row = table.get(OWNED_SLOTS).cloned();
        let written_at = row.as_ref().map_or(0, |row| row.generation);
        // The replica keeps applying, so the row may be newer than the read index.
        let applied = written_at.max(read_index);
        let owned_slots: OwnedSlots = rows::read(&table, OWNED_SLOTS).unwrap_or_default();
        let (version, gaps) = owned_slots.clock.version_over(written_at, &cuts, applied);
        Ok(Survey {
            row,
            cut: last_cut(&cuts),
            applied,
            version,
            gaps,
            may_check_keys: has_committed(&metrics, ClusterVersion::SLOTS),
            size: planning.tables.size(group),
            has_tables: planning.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(group)),
            leftovers: None,
        })
    }
}

async fn set_aside_with_retained(
    keyed: &dyn Keyed,
    group: u64,
    slots: SlotSet,
    dir: PathBuf,
) -> Result<(), ReadError> {
    // Rows move from the slots into retained slices, so this order misses none.
    keyed.set_aside(group, Selection::Slots(slots), dir.clone()).await?;
    for retained in keyed.retained(group).await? {
        keyed.set_aside(group, Selection::Retained(retained), dir.clone()).await?;
    }
    Ok(())
}

/// Every call fails with a [`WriteError`], even one that only reads. Most failed reads may be retried elsewhere.
fn to_write_error(error: ReadError) -> WriteError {
    match error {
        ReadError::Moved { reason } => WriteError::Moved { reason },
        ReadError::Refused { reason } => WriteError::Refused { reason },
        error => WriteError::NotWritten { reason: error.to_string() },
    }
}

/// Whether the replica's latest membership is committed, and has at least this cluster `version`.
fn has_committed(metrics: &Metrics, version: ClusterVersion) -> bool {
    metrics.membership.log_id <= metrics.committed && metrics.membership.membership.version() >= version
}
