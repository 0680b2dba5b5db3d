//! The peer's log store on disk: the crate `raft-log`, which was written for `openraft`.

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::ops::{Range, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use codeq::{Decode, Encode};
use futures::channel::oneshot;
use futures::{Stream, stream};
use openraft::errors::LeaderChanged;
use openraft::storage::{IOFlushed, LeaderBoundedStreamResult, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, EntryPayloadOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend, Vote};
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Callback, RaftLog};

use super::{Proposal, Types, indexes};

/// By default, the log waits a millisecond for more writes before each sync. From this number of clients on,
/// that makes it faster.
const MANY_CLIENTS: usize = 256;

/// What the log stores of an entry beside its log id.
#[derive(Clone, Debug)]
struct Payload(EntryPayloadOf<Types>);

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

impl Encode for Payload {
    fn encode<W: Write>(&self, mut out: W) -> Result<usize, io::Error> {
        let (kind, bytes) = match &self.0 {
            EntryPayload::Blank => (BLANK, Vec::new()),
            EntryPayload::Normal(Proposal(bytes)) => {
                let bytes = bytes.as_deref().unwrap_or_default();
                // As `Vec<u8>` is encoded, without a copy of the bytes.
                let written = NORMAL.encode(&mut out)? + (bytes.len() as u32).encode(&mut out)?;
                out.write_all(bytes)?;
                return Ok(written + bytes.len());
            }
            EntryPayload::Membership(membership) => (MEMBERSHIP, serde_json::to_vec(membership)?),
        };
        Ok(kind.encode(&mut out)? + bytes.encode(&mut out)?)
    }
}

impl Decode for Payload {
    fn decode<R: Read>(mut input: R) -> Result<Self, io::Error> {
        let (kind, bytes) = (u8::decode(&mut input)?, Vec::<u8>::decode(&mut input)?);
        Ok(Self(match kind {
            BLANK => EntryPayload::Blank,
            NORMAL => EntryPayload::Normal(Proposal((!bytes.is_empty()).then(|| bytes.into()))),
            MEMBERSHIP => EntryPayload::Membership(serde_json::from_slice(&bytes)?),
            _ => return Err(io::Error::new(io::ErrorKind::InvalidData, format!("no kind of entry: {kind}"))),
        }))
    }
}

/// The callback for a flush.
enum Flushed {
    Append(IOFlushed<Types>),
    Other(oneshot::Sender<io::Result<()>>),
}

impl Callback for Flushed {
    fn send(self, result: io::Result<()>) {
        match self {
            Self::Append(flushed) => flushed.io_completed(result),
            // The caller may have gone.
            Self::Other(waiting) => drop(waiting.send(result)),
        }
    }
}

/// Term and index.
type StoredLogId = (u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogTypes;

impl raft_log::Types for LogTypes {
    type LogId = StoredLogId;
    type LogPayload = Payload;
    /// The term, and the node with whether the vote is committed.
    type Vote = (u64, (u64, u8));
    type Callback = Flushed;
    type UserData = ();

    fn log_index((_, index): &StoredLogId) -> u64 {
        *index
    }

    fn payload_size(Payload(payload): &Payload) -> u64 {
        match payload {
            EntryPayload::Normal(Proposal(bytes)) => bytes.as_ref().map_or(0, |bytes| bytes.len() as u64),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
    }
}

fn stored(log_id: &LogIdOf<Types>) -> StoredLogId {
    (log_id.committed_leader_id().term, log_id.index)
}

fn restored(&(term, index): &StoredLogId) -> LogIdOf<Types> {
    LogIdOf::<Types>::new_term_index(term, index)
}

/// A cheap handle; clones are the same log.
#[derive(Clone)]
pub(super) struct DiskLog(Arc<Mutex<RaftLog<LogTypes>>>);

impl DiskLog {
    /// Opens a log in `dir`, with the setting that is faster with so many clients.
    pub(super) fn open(dir: &Path, clients: usize) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut config = raft_log::Config::new(dir.display());
        if clients < MANY_CLIENTS {
            config.wal.flush_batch_wait = Some(Duration::ZERO);
        }
        let log = RaftLog::open(Arc::new(config))?;
        Ok(Self(Arc::new(Mutex::new(log))))
    }

    fn lock(&self) -> MutexGuard<'_, RaftLog<LogTypes>> {
        self.0.lock().expect("no code panics while it holds the log")
    }

    fn vote(&self) -> Option<VoteOf<Types>> {
        let stored = self.lock().log_state().vote().copied();
        stored.map(|(term, (node_id, committed))| match committed {
            0 => Vote::new(term, node_id),
            _ => Vote::new_committed(term, node_id),
        })
    }

    fn read(&self, range: &impl RangeBounds<u64>) -> io::Result<Vec<EntryOf<Types>>> {
        let Range { start, end } = indexes(range);
        let entry = |read: io::Result<(StoredLogId, Payload)>| {
            read.map(|(log_id, Payload(payload))| EntryOf::<Types> { log_id: restored(&log_id), payload })
        };
        self.lock().read(start, end).map(entry).collect()
    }

    /// Waits until everything up to now is durable.
    async fn flush(&self) -> io::Result<()> {
        let (sender, durable) = oneshot::channel();
        self.lock().flush(true, Some(Flushed::Other(sender)))?;
        durable.await.map_err(|_| io::Error::other("the log has stopped"))?
    }
}

impl RaftLogReader<Types> for DiskLog {
    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderIdOf<Types>,
        range: RB,
    ) -> impl Stream<Item = LeaderBoundedStreamResult<Types>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let vote = self.vote();
        let leads = vote.as_ref().is_some_and(|vote| vote.committed && vote.leader_id == leader);
        let results: Vec<LeaderBoundedStreamResult<Types>> = match leads {
            true => match self.read(&range) {
                Ok(entries) => entries.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error.into())],
            },
            false => vec![Err(LeaderChanged::new(leader, vote).into())],
        };
        stream::iter(results)
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<EntryOf<Types>>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(&range)
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(self.vote())
    }
}

impl RaftLogStorage<Types> for DiskLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let log = self.lock();
        let (purged, last) = (log.log_state().purged().map(restored), log.log_state().last().map(restored));
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        let node = (vote.leader_id.voted_for, u8::from(vote.committed));
        self.lock().save_vote((vote.leader_id.term, node))?;
        self.flush().await
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut log = self.lock();
        log.append(entries.into_iter().map(|entry| (stored(&entry.log_id), Payload(entry.payload))))?;
        log.flush(true, Some(Flushed::Append(flushed)))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        self.lock().truncate(last.next_index())?;
        self.flush().await
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> Result<(), io::Error> {
        self.lock().purge(stored(&upto))?;
        self.flush().await
    }
}
