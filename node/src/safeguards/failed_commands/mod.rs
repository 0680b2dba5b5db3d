//! The commands on which this node's application has failed, and their way to being skipped.
//! `docs/internals/skipping.md` has the protocol.
//!
//! `record` is what a replica remembers about such a command, and `decision` what its group agrees on. The state machines
//! use both through `state::guard`, and `cluster::skip` does the talking.
//!
//! A stage that other nodes rely on is durable before anyone can see it.

pub(crate) mod decision;
pub(crate) mod record;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use openraft_adapters::PlanTable;
use openraft_core::Participant;
use openraft_engine::{LogId, StoreId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::record::{Failure, Record, SavedCommand, Stage, Subject};
use crate::directory::NodeDirectory;
use crate::host::Host;

/// Where and how a replica has stopped applying, since it last started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stop {
    pub(crate) subject: Subject,
    pub(crate) kind: StopKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StopKind {
    /// The replica is no longer running.
    Failed,
    /// It could not complete its first start after a recovery, so it is its group's only member.
    FailedInRecovery,
    /// It votes and replicates, and waits for its group's decision.
    Held,
    /// It is no longer running, because it ran a command that its group has skipped.
    Diverged,
}

/// Returns the plan table of a group's local state.
type Tables = Box<dyn Fn(u64) -> PlanTable + Send + Sync>;

#[derive(Default)]
pub(crate) struct FailedCommands {
    /// Unset if the node uses custom stores. It then cannot skip anything.
    dir: OnceLock<Arc<NodeDirectory>>,
    tables: OnceLock<Tables>,
    records: Mutex<Vec<Record>>,
    /// Lets every batch and every write avoid the locks.
    has_records: AtomicBool,
    /// Held from reading the records until their change is durable and visible.
    changing: tokio::sync::Mutex<()>,
    stops: Mutex<BTreeMap<u64, Stop>>,
    /// For each group, why its replica could not record its agreement to a skip.
    obstacles: Mutex<BTreeMap<u64, (Subject, String)>>,
    recorded: Notify,
}

impl FailedCommands {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    /// Call this before the first replica starts. An error is a message for the operator.
    pub(crate) fn open(&self, dir: &Path, tables: Tables) -> Result<(), String> {
        self.publish(record::read_records(dir)?);
        self.dir.get_or_init(|| NodeDirectory::new(Some(dir.to_owned())));
        self.tables.get_or_init(|| tables);
        Ok(())
    }

    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.get()?.path()
    }

    /// The plan table of this node's state of `group`. It is empty if there is no such state.
    pub(crate) fn table(&self, group: u64) -> PlanTable {
        self.tables.get().map(|tables| tables(group)).unwrap_or_default()
    }

    pub(crate) fn records(&self) -> Vec<Record> {
        if self.has_records.load(Ordering::SeqCst) { self.records.lock().clone() } else { Vec::new() }
    }

    /// The records of one replica.
    pub(crate) fn records_of(&self, group: u64, store_id: StoreId) -> Vec<Record> {
        let mut records = self.records();
        records.retain(|record| record.subject.group == group && record.subject.store_id == store_id);
        records
    }

    pub(crate) fn record_of(&self, subject: Subject) -> Option<Record> {
        self.records().into_iter().find(|record| record.subject == subject)
    }

    /// Waits until there is a record.
    pub(crate) async fn until_any(&self) {
        loop {
            let recorded = self.recorded.notified();
            if self.has_records.load(Ordering::SeqCst) {
                return;
            }
            recorded.await;
        }
    }

    pub(crate) fn stop_of(&self, group: u64) -> Option<Stop> {
        self.stops.lock().get(&group).copied()
    }

    pub(crate) fn set_stop(&self, stop: Stop) {
        self.stops.lock().insert(stop.subject.group, stop);
    }

    pub(crate) fn clear_stop(&self, group: u64) {
        self.stops.lock().remove(&group);
    }

    pub(crate) fn obstacle_of(&self, subject: Subject) -> Option<String> {
        let (obstructed, obstacle) = self.obstacles.lock().get(&subject.group).cloned()?;
        if obstructed == subject { Some(obstacle) } else { None }
    }

    /// Notes whether the replica could record its agreement to skip `subject`.
    pub(crate) fn note_agreement(&self, subject: Subject, error: Option<&io::Error>) {
        let mut obstacles = self.obstacles.lock();
        match error {
            Some(error) => obstacles.insert(subject.group, (subject, error.to_string())),
            None => obstacles.remove(&subject.group),
        };
    }

    /// The entry that this node's replica of `group` holds, if any.
    pub(crate) fn held_entry(&self, group: u64) -> Option<LogId<u64>> {
        if !self.has_records.load(Ordering::SeqCst) {
            return None;
        }
        let stop = self.stop_of(group)?;
        if stop.kind == StopKind::Held { Some(stop.subject.log_id) } else { None }
    }

    /// Records how the application has failed, so that an operator can see it even after the node has stopped.
    pub(crate) async fn record_failure(&self, subject: Subject, failure: Failure) {
        let recording = self.change_even_unsaved(subject, |old| {
            Some(Record { failure: Some(failure), ..old.unwrap_or(Record::new(subject)) })
        });
        recording.await;
    }

    /// Records that an operator wants `subject` skipped.
    pub(crate) async fn request_skip(&self, subject: Subject, accepts_loss: bool) -> io::Result<()> {
        let requesting = self.change(subject, |old| {
            let mut record = old.unwrap_or(Record::new(subject));
            record.request(accepts_loss);
            Some(record)
        });
        requesting.await
    }

    /// Durably adds `participants` to those that may have acknowledged the command of `subject`.
    pub(crate) async fn add_participants(
        &self,
        subject: Subject,
        participants: &[Participant<u64>],
    ) -> io::Result<()> {
        let adding = self.change(subject, |old| {
            let mut record = old?;
            if let Some(failure) = &mut record.failure {
                for participant in participants {
                    failure.add_participant(*participant);
                }
            }
            Some(record)
        });
        adding.await
    }

    /// Durably moves the record of `subject` to `stage`, if it exists.
    pub(crate) async fn advance(&self, subject: Subject, stage: Stage) -> io::Result<()> {
        self.change(subject, |old| Some(Record { stage, ..old? })).await
    }

    /// Sets the stage of `subject`, even if the disk is full. Only this process then knows it.
    pub(crate) async fn force_stage(&self, subject: Subject, stage: Stage) {
        let forcing = self.change_even_unsaved(subject, |old| {
            Some(Record { stage, ..old.unwrap_or(Record::new(subject)) })
        });
        forcing.await;
    }

    /// Deletes `record`, unless it has changed since it was read.
    pub(crate) async fn forget(&self, record: &Record) -> io::Result<()> {
        self.change(record.subject, |current| current.filter(|current| current != record)).await
    }

    /// Durably deletes the record of `subject`, whatever its stage.
    pub(crate) async fn delete(&self, subject: Subject) -> io::Result<()> {
        self.change(subject, |_| None).await
    }

    /// Durably saves a command for the operator, and returns the path of its file.
    pub(crate) async fn save_command(&self, subject: Subject, saved: SavedCommand) -> io::Result<PathBuf> {
        let dir = self.dir().ok_or_else(no_directory)?.to_owned();
        openraft_adapters::system::thread::spawn_blocking(move || record::save_command(&dir, subject, &saved))
            .await?
    }

    /// Replaces the record of `subject`. The change is visible only once it is durable.
    async fn change(
        &self,
        subject: Subject,
        change: impl FnOnce(Option<Record>) -> Option<Record>,
    ) -> io::Result<()> {
        let _changing = self.changing.lock().await;
        let Some(records) = self.changed(subject, change) else { return Ok(()) };
        self.save(records.clone()).await?;
        self.publish(records);
        Ok(())
    }

    async fn change_even_unsaved(
        &self,
        subject: Subject,
        change: impl FnOnce(Option<Record>) -> Option<Record>,
    ) {
        let _changing = self.changing.lock().await;
        let Some(records) = self.changed(subject, change) else { return };
        if self.dir().is_some()
            && let Err(error) = self.save(records.clone()).await
        {
            tracing::warn!(group = subject.group, %error, "could not record the failed command on disk");
        }
        self.publish(records);
    }

    /// All records after `change`, or `None` if it changes nothing.
    fn changed(
        &self,
        subject: Subject,
        change: impl FnOnce(Option<Record>) -> Option<Record>,
    ) -> Option<Vec<Record>> {
        let old = self.record_of(subject);
        let new = change(old.clone());
        if new == old {
            return None;
        }
        let mut records = self.records();
        records.retain(|record| record.subject != subject);
        records.extend(new);
        Some(records)
    }

    async fn save(&self, records: Vec<Record>) -> io::Result<()> {
        let dir = self.dir.get().ok_or_else(no_directory)?;
        dir.change_markers(move |dir| record::write_records(dir, &records)).await
    }

    fn publish(&self, records: Vec<Record>) {
        let mut current = self.records.lock();
        self.has_records.store(!records.is_empty(), Ordering::SeqCst);
        *current = records;
        self.recorded.notify_waiters();
    }
}

fn no_directory() -> io::Error {
    io::Error::other("the node uses custom stores, and has no directory in which to record a skip")
}

/// The command line that shows a failed command of `group`, and skips it.
pub(crate) fn skip_command_line(group: u64) -> String {
    match group {
        // The node stops with group 0.
        0 => "`raftctl skip-command --dir DIR`".to_owned(),
        _ => format!("`raftctl skip-command {group}`"),
    }
}
