//! What both kinds of state machine do about commands that fail.
//!
//! [`apply_entry`] runs inside a batch, and ends it with an [`Interruption`] if necessary. The machine passes that to its
//! [`CommandGuard`], which records it and stops the replica. The guard also says how to [treat](Treatment) an entry that an
//! operator wants skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use openraft_adapters::{
    ClientSessions, Entry, EntryPayload, EntryRange, Fenced, SessionError, SessionResult, StateFence,
    StorageError, codec, panic_text,
};
use openraft_client::Protocol;
use openraft_core::{Fatal, Participant};
use openraft_engine::{BasicNode, LeaderId, LogId, Membership, StoreId};
use serde::Serialize;

use crate::base::types::NodeTypes;
use crate::safeguards::failed_commands::decision::{Decision, Extent, Skip, unheeded_skip};
use crate::safeguards::failed_commands::record::{Failure, SavedCommand, Stage, Subject};
use crate::safeguards::failed_commands::{FailedCommands, Stop, StopKind, skip_command_line};

/// How many characters of a command the message of a stopped replica shows.
const MESSAGE_COMMAND_CHARS: usize = 200;
/// How many characters of a command, and of its error, an operator sees before skipping it.
const RECORDED_CHARS: usize = 2_000;

/// Comes after every entry, because all that a replica applies while it starts is a replay.
const STARTING: Option<LogId<u64>> =
    Some(LogId { leader_id: LeaderId { term: u64::MAX, node_id: u64::MAX }, index: u64::MAX });

/// What a batch must do differently from usual.
#[derive(Clone, Debug, Default)]
pub(crate) struct Treatment {
    skips: Vec<Skip>,
    /// Whether the batch is one command that is expected to fail. If it does, the state must be left as it was.
    pub(crate) is_trial: bool,
}

/// Why a batch has ended early, through no fault of its storage.
#[derive(Debug)]
pub(crate) enum Interruption {
    Failed(Box<CommandFailure>),
    /// The batch has reached the decision for this skip, but the state has run the command.
    Diverged(Skip),
}

#[derive(Debug)]
pub(crate) struct CommandFailure {
    log_id: LogId<u64>,
    /// The application's error, or the message of its panic.
    cause: String,
    pub(crate) is_panic: bool,
    pub(crate) extent: Extent,
    /// The whole `Debug` output of the command.
    command: String,
    encoded: Vec<u8>,
}

/// Calls the application's `apply` for `command`, and catches its panic.
pub(crate) fn catch_panic<T>(
    log_id: LogId<u64>,
    command: &(impl Debug + Serialize),
    apply: impl FnOnce() -> T,
) -> Result<T, Box<CommandFailure>> {
    catch_unwind(AssertUnwindSafe(apply)).map_err(|panic| {
        Box::new(CommandFailure {
            is_panic: true,
            ..CommandFailure::new(log_id, command, panic_text(&*panic))
        })
    })
}

/// The reply to a command, or why it was not executed.
pub(crate) type Reply<A> = Result<<A as Protocol>::Reply, SessionError>;

/// Applies `entry` to `sessions`, and calls `execute` if it has a command to run. `execute` also gets the writes that it
/// must leave out of a bundle.
pub(crate) fn apply_entry<A: Protocol, E: From<Interruption>>(
    sessions: &mut ClientSessions<NodeTypes<A>>,
    entry: &Entry<NodeTypes<A>>,
    treatment: &Treatment,
    execute: impl FnOnce(&A::Command, BTreeSet<u32>) -> Result<Reply<A>, E>,
) -> Result<Option<SessionResult<NodeTypes<A>>>, E> {
    let log_id = entry.log_id;
    let skip = treatment.skips.iter().find(|skip| skip.log_id == log_id);
    let result = sessions.apply_or_refuse(entry, |command| match skip.map(|skip| &skip.extent) {
        None => execute(command, BTreeSet::new()),
        Some(Extent::Writes(writes)) => execute(command, writes.clone()),
        Some(Extent::Command) => Ok(Err(SessionError::Skipped)),
    })?;
    if let Some(skip) = skip {
        debug_assert!(
            matches!(entry.payload, EntryPayload::Normal(_)),
            "{entry:?} is the library's own entry"
        );
        sessions.apply_plan_change(log_id.index, &skip.evidence());
    }
    if entry.plan_change().is_some()
        && let Some(skip) = unheeded_skip(sessions.plan(), log_id.index)
    {
        return Err(Interruption::Diverged(skip).into());
    }
    Ok(result)
}

impl Interruption {
    /// The entry of the command that has failed, if one has.
    pub(crate) fn failed_entry(&self) -> Option<LogId<u64>> {
        match self {
            Self::Failed(failure) => Some(failure.log_id),
            Self::Diverged(_) => None,
        }
    }

    /// What has happened, without advice. `name` is the trait whose `apply` was running.
    pub(crate) fn describe(&self, name: &str) -> String {
        match self {
            Self::Failed(failure) => {
                let CommandFailure { log_id, cause, is_panic, command, .. } = &**failure;
                let verb = if *is_panic { "panicked" } else { "failed" };
                // In backticks, a client's text could pass for a command that the node advises.
                let command = shortened(command, MESSAGE_COMMAND_CHARS).replace('`', "\\u{60}");
                let cause = cause.replace('`', "'");
                format!("{name}::apply {verb} at entry {log_id}, on the command {command}: {cause}")
            }
            Self::Diverged(skip) => {
                format!("this replica ran the command at entry {}, which its group has skipped", skip.log_id)
            }
        }
    }
}

fn shortened(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// One state machine's access to the node's [`FailedCommands`].
pub(crate) struct CommandGuard {
    commands: Arc<FailedCommands>,
    /// The name of the application's trait, for messages.
    name: &'static str,
    group: u64,
    store_id: StoreId,
    /// Set during the first start after a recovery, when this replica is the only member. It has the decisions in the log
    /// that is about to be applied, by the index of their command.
    recovery: Option<BTreeMap<u64, Decision>>,
    /// The last entry of the log with which the replica has started. [`STARTING`] until that is known.
    replay_end: Option<LogId<u64>>,
    /// The index of a command that the replica had never got past when it started. A record alone does not show that,
    /// because a snapshot may have overtaken it. So this is set only when the replica reaches that command again.
    never_passed: Option<u64>,
    /// Why the replica stops.
    fatal: Option<Fatal>,
}

impl CommandGuard {
    pub(crate) fn new(commands: Arc<FailedCommands>, name: &'static str, group: u64) -> Self {
        Self {
            commands,
            name,
            group,
            store_id: StoreId::default(),
            recovery: None,
            replay_end: STARTING,
            never_passed: None,
            fatal: None,
        }
    }

    /// Call this when the replica starts. If its state has run a skipped command, this raises `fence`, or returns a raised
    /// one in its place. `cluster::skip` then names the donors.
    pub(crate) fn start(
        &mut self,
        store_id: StoreId,
        fence: Option<Arc<StateFence<u64>>>,
    ) -> Option<Arc<StateFence<u64>>> {
        self.store_id = store_id;
        self.commands.clear_stop(self.group);
        let records = self.commands.records_of(self.group, store_id);
        let Some(diverged) = records.iter().find(|record| matches!(record.stage, Stage::Diverged(_))) else {
            return fence;
        };
        let cause = format!(
            "it has run the command at entry {}, which its group has skipped; the node is waiting for a voter's state",
            diverged.subject.log_id
        );
        let fence = fence.unwrap_or_default();
        fence.raise(Fenced::new(StorageError::message("using the state", cause), Vec::new()));
        Some(fence)
    }

    pub(crate) fn expect_replay(&mut self, last_log_id: Option<LogId<u64>>) {
        self.replay_end = last_log_id;
    }

    /// Whether this replica may have applied the entry `log_id` before it last started. An earlier failure settles that,
    /// even one from before a recovery.
    fn may_have_run(&self, log_id: LogId<u64>) -> bool {
        if self.replay_end.is_none_or(|end| log_id > end || log_id.index > end.index) {
            return false;
        }
        if self.never_passed.is_some_and(|index| log_id.index >= index) {
            return false;
        }
        let has_never_run = self.commands.records().iter().any(|record| {
            let is_same_entry = record.subject.group == self.group && record.subject.log_id == log_id;
            is_same_entry && record.has_never_run()
        });
        !has_never_run
    }

    async fn record_failure(&self, failure: &CommandFailure, membership: &Membership<u64, BasicNode>) {
        let mut voters = BTreeSet::new();
        for (id, member) in membership.nodes() {
            if membership.is_voter(id) {
                voters.insert((*id, member.store_id));
            }
        }
        let mut summary = Failure {
            command: shortened(&failure.command, RECORDED_CHARS),
            cause: shortened(&failure.cause, RECORDED_CHARS),
            cluster_version: membership.version(),
            voters,
            may_have_run: self.may_have_run(failure.log_id),
        };
        summary.add_participant(Participant::Leader(failure.log_id.leader_id.node_id));
        self.commands.record_failure(self.subject(failure.log_id), summary).await;
    }

    pub(crate) fn begin_recovery(&mut self) {
        self.recovery = Some(BTreeMap::new());
    }

    pub(crate) fn end_recovery(&mut self) {
        self.recovery = None;
    }

    /// Notes the decisions in `entries`. The records of the replica from before the recovery belong to its former store.
    pub(crate) fn look_ahead<A: Protocol>(&mut self, entries: &EntryRange<NodeTypes<A>>) {
        let Some(decisions) = &mut self.recovery else { return };
        for entry in entries.iter() {
            if let Some(decision) = entry.plan_change().and_then(|change| Decision::in_change(change)) {
                decisions.entry(decision.log_id().index).or_insert(decision);
            }
        }
    }

    pub(crate) fn take_failure(&mut self) -> Option<Fatal> {
        self.fatal.take()
    }

    fn subject(&self, log_id: LogId<u64>) -> Subject {
        Subject { group: self.group, store_id: self.store_id, log_id }
    }

    /// The treatment for entries that are applied again, or applied to another member's snapshot.
    pub(crate) fn replay(&self) -> Treatment {
        let mut treatment = self.replay_source().treatment();
        for decision in self.recovery.iter().flat_map(BTreeMap::values) {
            if let Decision::Skip(skip) = decision {
                treatment.skips.push(skip.clone());
            }
        }
        treatment
    }

    /// For a task that replays entries without the state machine.
    pub(crate) fn replay_source(&self) -> ReplaySource {
        ReplaySource { commands: self.commands.clone(), group: self.group, store_id: self.store_id }
    }

    /// The first of the entries at `indexes` that needs a [treatment](Self::treatment_of) of its own.
    pub(crate) fn first_special(&self, indexes: std::ops::Range<u64>) -> Option<u64> {
        let mut special = BTreeSet::new();
        for record in self.commands.records_of(self.group, self.store_id) {
            if record.is_pending() || record.skip().is_some() || record.has_never_run() {
                special.insert(record.subject.log_id.index);
            }
        }
        special.extend(self.recovery.iter().flat_map(BTreeMap::keys));
        special.range(indexes).next().copied()
    }

    /// How to apply the entry `log_id`, which is the next one. `None` if it must be held.
    pub(crate) fn treatment_of(&mut self, log_id: LogId<u64>) -> Option<Treatment> {
        let subject = self.subject(log_id);
        let record = self.commands.record_of(subject);
        if record.as_ref().is_some_and(|record| record.has_never_run() && record.skip().is_none()) {
            self.never_passed.get_or_insert(log_id.index);
        }
        let stage = record.map(|record| record.stage);
        if let Some(Stage::Agreed(_)) = stage {
            self.commands.set_stop(Stop { subject, kind: StopKind::Held });
            return None;
        }
        self.commands.clear_stop(self.group);
        Some(Treatment { is_trial: stage == Some(Stage::Requested), ..self.replay() })
    }

    /// Call this once the entry `log_id` is applied, and before anything is acknowledged. If the replica had failed on it
    /// before, its record must no longer vouch that it has never run the command.
    ///
    /// # Errors
    /// If the record cannot be deleted.
    pub(crate) async fn note_applied(&mut self, log_id: LogId<u64>) -> Result<(), StorageError> {
        let subject = self.subject(log_id);
        let Some(record) = self.commands.record_of(subject) else { return Ok(()) };
        // Without a directory, nothing can be skipped.
        if record.skip().is_some() || self.commands.dir().is_none() {
            return Ok(());
        }
        let deleted = self.commands.delete(subject).await;
        deleted.map_err(|error| StorageError::new("deleting the record of a failed command", &error))
    }

    /// Saves a command that has failed its trial, and durably agrees to skip it. After a recovery, there is no one else to
    /// ask.
    ///
    /// # Errors
    /// If that cannot be recorded, or needs the operator to accept a loss. The replica then stops, as if no skip had been
    /// requested.
    pub(crate) async fn agree(
        &mut self,
        failure: Box<CommandFailure>,
        membership: &Membership<u64, BasicNode>,
    ) -> Result<(), StorageError> {
        let subject = self.subject(failure.log_id);
        let extent = failure.extent.clone();
        let stage = if self.recovery.is_some() { Stage::Skipped(extent) } else { Stage::Agreed(extent) };
        self.record_failure(&failure, membership).await;
        if self.commands.record_of(subject).is_some_and(|record| record.lacks_consent()) {
            return Err(self.decline(failure, membership).await);
        }
        let agreeing = async {
            let path = self.commands.save_command(subject, failure.saved(self.group)).await?;
            self.commands.advance(subject, stage).await?;
            Ok::<_, std::io::Error>(path)
        };
        let agreed = agreeing.await;
        self.commands.note_agreement(subject, agreed.as_ref().err());
        match agreed {
            Ok(path) => {
                tracing::warn!(
                    group = self.group, log_id = %subject.log_id, saved_in = %path.display(),
                    "the command has failed again; agreed to skip it"
                );
                Ok(())
            }
            Err(error) => {
                tracing::error!(group = self.group, %error, "cannot agree to skip the command");
                Err(self.decline(failure, membership).await)
            }
        }
    }

    /// Drops the request to skip a command, and stops at it.
    async fn decline(
        &mut self,
        failure: Box<CommandFailure>,
        membership: &Membership<u64, BasicNode>,
    ) -> StorageError {
        self.commands.force_stage(self.subject(failure.log_id), Stage::Failed).await;
        self.stop(Interruption::Failed(failure), membership).await
    }

    /// Records why the replica stops. Returns the error for the core, which then asks for the [failure](Self::take_failure).
    pub(crate) async fn stop(
        &mut self,
        interruption: Interruption,
        membership: &Membership<u64, BasicNode>,
    ) -> StorageError {
        let what = interruption.describe(self.name);
        let fatal = match interruption {
            Interruption::Failed(failure) => self.stop_at_failure(&what, failure, membership).await,
            Interruption::Diverged(skip) => self.stop_diverged(&what, skip).await,
        };
        self.fatal = Some(fatal);
        StorageError::message("applying a command", what)
    }

    async fn stop_at_failure(
        &self,
        what: &str,
        failure: Box<CommandFailure>,
        membership: &Membership<u64, BasicNode>,
    ) -> Fatal {
        let subject = self.subject(failure.log_id);
        self.record_failure(&failure, membership).await;
        let kind = if self.recovery.is_some() { StopKind::FailedInRecovery } else { StopKind::Failed };
        self.commands.set_stop(Stop { subject, kind });
        let message = format!(
            "{what}. The log of group {} is intact, and the replica tries this command again at every start: \
             deploy a build whose apply handles this command, or skip it with {}",
            self.group,
            skip_command_line(self.group)
        );
        if failure.is_panic { Fatal::Panicked(message) } else { Fatal::Application(message) }
    }

    async fn stop_diverged(&self, what: &str, skip: Skip) -> Fatal {
        let group = self.group;
        if self.recovery.is_some() {
            return Fatal::Application(format!(
                "{what}, so group {group} cannot continue from it. Recover the group from a replica that was a \
                 voter at that entry, or restore a backup"
            ));
        }
        let subject = self.subject(skip.log_id);
        self.commands.force_stage(subject, Stage::Diverged(skip.extent)).await;
        self.commands.set_stop(Stop { subject, kind: StopKind::Diverged });
        Fatal::Application(format!(
            "{what}. When it next starts, it sets its state of group {group} aside, and fetches that of a voter"
        ))
    }
}

/// Knows which commands one replica has skipped.
#[derive(Clone)]
pub(crate) struct ReplaySource {
    commands: Arc<FailedCommands>,
    group: u64,
    store_id: StoreId,
}

impl ReplaySource {
    pub(crate) fn treatment(&self) -> Treatment {
        let records = self.commands.records_of(self.group, self.store_id);
        Treatment { skips: records.iter().filter_map(|record| record.skip()).collect(), is_trial: false }
    }
}

impl CommandFailure {
    /// `apply` has returned the error `cause` for `command`.
    #[cold]
    pub(crate) fn new(log_id: LogId<u64>, command: &(impl Debug + Serialize), cause: String) -> Self {
        Self {
            log_id,
            cause,
            is_panic: false,
            extent: Extent::Command,
            command: format!("{command:?}"),
            encoded: codec::encode_value(command),
        }
    }

    fn saved(&self, group: u64) -> SavedCommand {
        let mut postcard = String::new();
        for byte in &self.encoded {
            let _ = write!(postcard, "{byte:02x}");
        }
        SavedCommand {
            group,
            entry: self.log_id.to_string(),
            cause: self.cause.clone(),
            failing: self.extent.clone(),
            command: self.command.clone(),
            postcard,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_earlier_failure_vouches_for_later_entries_only_if_the_replica_has_not_got_past_it() {
        let failed = LogId::new(1, 1, 5);
        let later = LogId::new(1, 1, 9);
        let commands = Arc::new(FailedCommands::default());
        let mut first_run = CommandGuard::new(commands.clone(), "App", 1);
        first_run.expect_replay(None);
        first_run
            .record_failure(&CommandFailure::new(failed, &(), String::new()), &Membership::default())
            .await;

        let mut second_run = CommandGuard::new(commands, "App", 1);
        second_run.start(StoreId::default(), None);
        second_run.expect_replay(Some(later));
        assert!(second_run.may_have_run(later), "it may have started from a snapshot beyond the failure");
        second_run.treatment_of(failed);
        assert!(!second_run.may_have_run(later));
    }
}
