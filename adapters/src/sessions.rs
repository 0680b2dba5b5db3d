//! `ClientSessions`: how a state machine recognizes a retried write, so that it does not execute it twice
//! (thesis 6.3).
//!
//! A client opens a session and numbers its writes in it. It only sends the next write once it has stopped
//! waiting for the previous one. So a state machine only needs to keep the last number and the last reply of
//! each session.

mod cuts;
mod rows;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use openraft_engine::ClusterVersion;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::system::simulated;
use crate::{ClientSession, Entry, EntryPayload, LogIdOf, PlanKey, PlanTable, RaftTypeConfig, codec};

/// A session expires after this time without a write.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(3_600);

/// The maximum number of sessions. Beyond it, the least recently used ones expire.
pub const MAX_SESSIONS: usize = 65_536;

/// The maximum total size of all kept replies, in bytes. Beyond it, the oldest replies are dropped.
pub const MAX_KEPT_REPLY_BYTES: usize = 16 << 20;

/// The largest encoded table that is accepted. It is enough for the maximum of sessions, replies and plan rows.
const MAX_TABLE_BYTES: u64 = 64 << 20;

/// No entry has this term. A session stores it instead of the real term if its last write was refused.
const REFUSED: u64 = u64::MAX;
/// The same for a write that an operator has skipped. It needs cluster version 13.
const SKIPPED: u64 = u64::MAX - 1;

/// Why a write in a session was not executed, or why a group that checks keys refused a write of any kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The session has expired or never existed. If the write was sent before, it may have been executed then.
    #[error(
        "unknown session: sessions expire an hour after their last write, or sooner if there are too many"
    )]
    Expired,
    /// A later write of the session came first. If this one was sent before, it may have been executed then.
    #[error(
        "a later write in this session has already been executed: send one write at a time per session, with \
         increasing sequence numbers"
    )]
    Superseded,
    /// The write was executed before, and its reply is no longer kept.
    #[error("the write has already been executed, and its reply is no longer available")]
    ReplyDropped,
    /// The group does not currently serve the key's slot. Retries in the same session are not executed either.
    #[error("the group does not serve the key's slot: the slot is moving or belongs to another group")]
    Moved,
    /// The command accessed rows of a slot that it may not use, and has no effect. The same holds for its
    /// retries.
    #[error("the command accessed rows outside its key's slot, or in a slot that its group does not serve")]
    OtherSlot,
    /// The application failed on the command, and an operator has skipped it. It has no effect, and neither have its
    /// retries.
    #[error("the application failed on this command, and an operator has skipped it")]
    Skipped,
}

/// The outcome of a proposal: the log id of the entry that executed it, and the reply. For a retry, this is
/// the log id of an earlier entry.
pub type SessionResult<C> = Result<(LogIdOf<C>, <C as RaftTypeConfig>::R), SessionError>;

/// The client sessions of a state machine: for each, its last write and the reply to it.
///
/// A state machine that [keeps sessions](crate::RaftStateMachine::keeps_sessions) passes each entry to
/// [`apply`](Self::apply), and stores the sessions in its snapshots. They carry the [plan](Self::plan) along.
pub struct ClientSessions<C: RaftTypeConfig> {
    /// The sessions, by the index of the entry that last used them. The least recently used one comes first.
    by_use: BTreeMap<u64, Session<C>>,
    /// The key of each session in `by_use`.
    by_client: BTreeMap<u128, u64>,
    /// How much time leaders have counted, in milliseconds.
    time_ms: u64,
    reply_bytes: usize,
    /// No session before this key has a reply.
    replies_from: u64,
    limits: Limits,
    replies: ReplyCodec<C::R>,
    /// The sessions whose rows are out of date. `None` unless the sessions are stored in rows.
    changed: Option<BTreeSet<u128>>,
    plan: PlanTable,
    /// The same for the rows of the plan.
    changed_in_plan: Option<BTreeSet<PlanKey>>,
}

#[derive(Clone, Copy)]
struct Limits {
    sessions: usize,
    reply_bytes: usize,
}

/// Encodes and decodes replies.
struct ReplyCodec<R> {
    encode: fn(&R) -> Option<Bytes>,
    decode: fn(&[u8]) -> Option<R>,
}

impl<R> Clone for ReplyCodec<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for ReplyCodec<R> {}

#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
struct Session<C: RaftTypeConfig> {
    client_id: u128,
    /// The value of `time_ms` when the session was last used.
    used_ms: u64,
    /// The number of its last write; 0 if there was none.
    sequence: u64,
    /// The entry with which that write was executed. If there was none, the entry that opened the session.
    log_id: LogIdOf<C>,
    reply: Option<Bytes>,
}

/// The form in which snapshots store the sessions.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Stored<C: RaftTypeConfig> {
    time_ms: u64,
    sessions: Vec<Session<C>>,
}

impl<C: RaftTypeConfig> Clone for ClientSessions<C> {
    fn clone(&self) -> Self {
        Self {
            by_use: self.by_use.clone(),
            by_client: self.by_client.clone(),
            changed: self.changed.clone(),
            plan: self.plan.clone(),
            changed_in_plan: self.changed_in_plan.clone(),
            ..*self
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for ClientSessions<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSessions")
            .field("sessions", &self.by_use.len())
            .field("reply_bytes", &self.reply_bytes)
            .finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig<R: Serialize + DeserializeOwned>> Default for ClientSessions<C> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: RaftTypeConfig> ClientSessions<C> {
    /// An empty table of sessions.
    pub fn new() -> Self
    where
        C::R: Serialize + DeserializeOwned,
    {
        Self::with(ReplyCodec {
            encode: |reply| postcard::to_vec(reply).ok().map(Bytes::from),
            decode: |bytes| codec::decode_value(bytes).ok(),
        })
    }

    /// For a reply type that serde cannot encode: no reply is kept.
    pub(crate) fn without_replies() -> Self {
        Self::with(ReplyCodec { encode: |_| None, decode: |_| None })
    }

    fn with(replies: ReplyCodec<C::R>) -> Self {
        let sessions = simulated().and_then(|program| program.client_sessions()).unwrap_or(MAX_SESSIONS);
        Self {
            by_use: BTreeMap::new(),
            by_client: BTreeMap::new(),
            time_ms: 0,
            reply_bytes: 0,
            replies_from: 0,
            limits: Limits { sessions, reply_bytes: MAX_KEPT_REPLY_BYTES },
            replies,
            changed: None,
            plan: PlanTable::default(),
            changed_in_plan: None,
        }
    }

    /// The plan of groups. It is empty unless entries have [changed it](Entry::changing_plan).
    pub fn plan(&self) -> &PlanTable {
        &self.plan
    }

    /// How many sessions there are.
    pub fn len(&self) -> usize {
        self.by_use.len()
    }

    /// Whether there is no session.
    pub fn is_empty(&self) -> bool {
        self.by_use.is_empty()
    }

    /// Applies one entry, which must be the next one. If the entry is a proposal that must be executed, this
    /// calls `execute` with it. Returns the result of a proposal, and `None` for every other entry.
    pub fn apply(
        &mut self,
        entry: &Entry<C>,
        execute: impl FnOnce(&C::D) -> C::R,
    ) -> Option<SessionResult<C>> {
        let Ok(result) = self.try_apply(entry, |proposal| Ok::<_, Infallible>(execute(proposal)));
        result
    }

    /// Like [`apply`](Self::apply), for an `execute` that can fail.
    ///
    /// # Errors
    /// The error of `execute`. The sessions are then unchanged.
    pub fn try_apply<E>(
        &mut self,
        entry: &Entry<C>,
        execute: impl FnOnce(&C::D) -> Result<C::R, E>,
    ) -> Result<Option<SessionResult<C>>, E> {
        self.apply_or_refuse(entry, |proposal| execute(proposal).map(Ok))
    }

    /// Like [`try_apply`](Self::try_apply), for an `execute` that may refuse a proposal with
    /// [`SessionError::Moved`], [`SessionError::OtherSlot`] or [`SessionError::Skipped`]. The session is consulted first, and stores a
    /// refusal like a reply, because the slot may move back before a late duplicate of the write arrives.
    ///
    /// # Errors
    /// The error of `execute`. The sessions are then unchanged.
    #[doc(hidden)]
    pub fn apply_or_refuse<E>(
        &mut self,
        entry: &Entry<C>,
        execute: impl FnOnce(&C::D) -> Result<Result<C::R, SessionError>, E>,
    ) -> Result<Option<SessionResult<C>>, E> {
        Ok(match (&entry.payload, entry.session.as_deref()) {
            (EntryPayload::Normal(proposal), None) => {
                Some(execute(proposal)?.map(|reply| (entry.log_id, reply)))
            }
            (EntryPayload::Normal(proposal), Some(write)) => Some(match self.earlier_result(write) {
                Some(result) => result,
                None => match execute(proposal)? {
                    Ok(reply) => Ok((entry.log_id, self.record_write(entry.log_id, write, reply))),
                    Err(refusal) => Err(self.record_refusal(entry.log_id, write, refusal)),
                },
            }),
            (EntryPayload::Blank, Some(&ClientSession { client_id: ClientSession::TIME, sequence })) => {
                self.advance_time(sequence);
                if let Some(change) = entry.plan_change() {
                    self.apply_plan_change(entry.log_id.index, change);
                }
                None
            }
            (EntryPayload::Blank, Some(session)) => {
                self.open(entry.log_id, session.client_id);
                None
            }
            _ => None,
        })
    }

    /// Edits the plan as part of the entry at `index`. Every replica must do so at the same entry.
    #[doc(hidden)]
    pub fn apply_plan_change(&mut self, index: u64, change: &[u8]) {
        let keys = self.plan.apply(index, change);
        if let Some(changed) = &mut self.changed_in_plan {
            changed.extend(keys);
        }
    }

    /// Whether `write` would be executed if it came next. A duplicate would not, nor would a write whose
    /// session has expired.
    pub fn would_execute(&self, write: &ClientSession) -> bool {
        self.earlier_result(write).is_none()
    }

    /// The result of `write`, unless it must be executed.
    fn earlier_result(&self, write: &ClientSession) -> Option<SessionResult<C>> {
        let Some(key) = self.by_client.get(&write.client_id) else { return Some(Err(SessionError::Expired)) };
        let last = &self.by_use[key];
        if write.sequence < last.sequence.max(1) {
            return Some(Err(SessionError::Superseded));
        }
        if write.sequence == last.sequence {
            if last.log_id.leader_id.term == SKIPPED {
                return Some(Err(SessionError::Skipped));
            }
            if last.log_id.leader_id.term == REFUSED {
                return Some(Err(if last.reply.is_some() {
                    SessionError::OtherSlot
                } else {
                    SessionError::Moved
                }));
            }
            let reply = last.reply.as_deref().and_then(self.replies.decode);
            return Some(reply.map(|reply| (last.log_id, reply)).ok_or(SessionError::ReplyDropped));
        }
        None
    }

    /// Keeps the reply to a write that was executed, and returns it.
    fn record_write(&mut self, log_id: LogIdOf<C>, write: &ClientSession, reply: C::R) -> C::R {
        let key = self.by_client[&write.client_id];
        self.forget(key);
        let kept = (self.replies.encode)(&reply).filter(|kept| kept.len() <= self.limits.reply_bytes);
        self.reply_bytes += kept.as_ref().map_or(0, Bytes::len);
        self.insert(Session {
            client_id: write.client_id,
            used_ms: self.time_ms,
            sequence: write.sequence,
            log_id,
            reply: kept,
        });
        self.drop_old_replies();
        reply
    }

    fn record_refusal(
        &mut self,
        mut log_id: LogIdOf<C>,
        write: &ClientSession,
        refusal: SessionError,
    ) -> SessionError {
        let ClientSession { client_id, sequence } = *write;
        self.forget(self.by_client[&client_id]);
        log_id.leader_id.term = if refusal == SessionError::Skipped { SKIPPED } else { REFUSED };
        let reply = (refusal == SessionError::OtherSlot).then(Bytes::new);
        self.insert(Session { client_id, used_ms: self.time_ms, sequence, log_id, reply });
        refusal
    }

    fn open(&mut self, log_id: LogIdOf<C>, client_id: u128) {
        // A second request to open the same session changes nothing.
        if self.by_client.contains_key(&client_id) {
            return;
        }
        while self.by_use.len() >= self.limits.sessions
            && let Some((&oldest, _)) = self.by_use.first_key_value()
        {
            self.forget(oldest);
        }
        self.insert(Session { client_id, used_ms: self.time_ms, sequence: 0, log_id, reply: None });
    }

    /// Advances the time that leaders have counted by `ms`, and expires the sessions that have been idle too
    /// long.
    fn advance_time(&mut self, ms: u64) {
        self.time_ms = self.time_ms.saturating_add(ms);
        let lifetime = SESSION_LIFETIME.as_millis() as u64;
        while let Some((&oldest, session)) = self.by_use.first_key_value()
            && self.time_ms.saturating_sub(session.used_ms) > lifetime
        {
            self.forget(oldest);
        }
    }

    fn insert(&mut self, session: Session<C>) {
        if let Some(changed) = &mut self.changed {
            changed.insert(session.client_id);
        }
        self.by_client.insert(session.client_id, session.log_id.index);
        self.by_use.insert(session.log_id.index, session);
    }

    fn forget(&mut self, key: u64) {
        if let Some(session) = self.by_use.remove(&key) {
            if let Some(changed) = &mut self.changed {
                changed.insert(session.client_id);
            }
            self.by_client.remove(&session.client_id);
            self.reply_bytes -= session.reply.map_or(0, |reply| reply.len());
        }
    }

    fn drop_old_replies(&mut self) {
        let excess = self.reply_bytes.saturating_sub(self.limits.reply_bytes);
        let mut dropped = 0;
        for (key, session) in self.by_use.range_mut(self.replies_from..) {
            if dropped >= excess {
                break;
            }
            if let Some(changed) = &mut self.changed
                && session.reply.is_some()
            {
                changed.insert(session.client_id);
            }
            dropped += session.reply.take().map_or(0, |reply| reply.len());
            self.replies_from = key + 1;
        }
        self.reply_bytes -= dropped;
    }

    /// Encodes the sessions as the first part of a snapshot, before the state. The result is empty if the
    /// cluster `version` predates sessions. [`read`](Self::read) reads this part.
    pub fn encode(&self, version: ClusterVersion) -> Vec<u8> {
        if version < ClusterVersion::SESSIONS {
            return Vec::new();
        }
        let sessions = self.by_use.values().cloned().collect();
        let mut table = codec::encode_value(&Stored { time_ms: self.time_ms, sessions });
        // Without a plan, earlier releases can read this.
        if let rows @ [_, ..] = self.plan.rows() {
            table.extend(codec::encode_value(&rows));
        }
        let mut encoded = (table.len() as u64).to_le_bytes().to_vec();
        encoded.extend(table);
        encoded
    }

    /// Replaces the sessions with those at the start of a snapshot. `version` is the cluster version in the
    /// snapshot's membership.
    ///
    /// # Errors
    /// If the bytes are not valid sessions. The current ones are then kept.
    pub fn read(&mut self, version: ClusterVersion, input: &mut dyn Read) -> io::Result<()> {
        let (stored, plan) = if version >= ClusterVersion::SESSIONS {
            Self::decode(version, &read_table(input)?).map_err(|cause| {
                io::Error::other(format!("the client sessions cannot be decoded: {cause}"))
            })?
        } else {
            (Stored { time_ms: 0, sessions: Vec::new() }, PlanTable::default())
        };
        self.replace(stored)?;
        self.plan = plan;
        Ok(())
    }

    fn decode(version: ClusterVersion, table: &[u8]) -> Result<(Stored<C>, PlanTable), String> {
        match postcard::take_from_bytes(table).map_err(codec::decode_error_text)? {
            (stored, []) => Ok((stored, PlanTable::default())),
            (stored, rows) if version >= ClusterVersion::PLAN => {
                Ok((stored, PlanTable::of(codec::decode_value(rows)?)?))
            }
            (_, left) => Err(format!("{} bytes are left over", left.len())),
        }
    }

    fn replace(&mut self, stored: Stored<C>) -> io::Result<()> {
        let mut read = Self { limits: self.limits, time_ms: stored.time_ms, ..Self::with(self.replies) };
        let count = stored.sessions.len();
        for session in stored.sessions {
            read.reply_bytes += session.reply.as_ref().map_or(0, Bytes::len);
            read.insert(session);
        }
        if read.by_use.len() != count || read.by_client.len() != count {
            return Err(io::Error::other("the client session table contains a duplicate session"));
        }
        *self = read;
        Ok(())
    }
}

/// Reads an encoded table, which is prefixed with its length.
fn read_table(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    input.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length > MAX_TABLE_BYTES {
        return Err(io::Error::other(format!(
            "the client session table has an invalid length of {length} bytes"
        )));
    }
    let mut table = Vec::new();
    if input.take(length).read_to_end(&mut table)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(table)
}
