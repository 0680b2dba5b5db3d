//! A store and its model. Each step of a check does the same to both.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{LogId, Membership, StoreId, Vote};
use tokio::sync::mpsc;

use super::LogStoreHarness;
use super::model::{ExpectedRead, Model, ModelEntry, encode};
use crate::{
    ClientSession, Entry, EntryPayload, EntryRange, Env, IoFlushed, LogIdOf, RaftLogReader, RaftLogStorage,
    RaftTypeConfig, ReadError, SavedVoteOf, StorageError,
};

/// How long a completion may take. After this time, it counts as lost.
const COMPLETION_DEADLINE: Duration = Duration::from_secs(60);

/// The limit for a read that must return all entries.
pub(super) const NO_LIMIT: u64 = u64::MAX;

type Completion = (u64, Result<(), StorageError>);

pub(super) struct Fixture<'h, C: RaftTypeConfig, H> {
    harness: &'h mut H,
    /// The name of the check and, in a random history, the seed and the step. Failures contain it.
    pub(super) context: String,
    /// `None` only while the store is being opened again.
    store: Option<Arc<dyn RaftLogStorage<C>>>,
    pub(super) model: Model<C>,
    env: Env,
    completions_tx: mpsc::UnboundedSender<Completion>,
    completions_rx: mpsc::UnboundedReceiver<Completion>,
    submitted: u64,
    completed: u64,
    /// The number of proposals so far. It makes every proposal different.
    proposals: u64,
}

impl<'h, C: RaftTypeConfig, H: LogStoreHarness<C>> Fixture<'h, C, H> {
    /// Opens an empty store and checks that it is empty.
    pub(super) async fn begin(harness: &'h mut H, check: &str) -> Self {
        tracing::debug!(check, "checking a log store");
        let (completions_tx, completions_rx) = mpsc::unbounded_channel();
        let mut fixture = Self {
            harness,
            context: check.to_owned(),
            store: None,
            model: Model::default(),
            env: Env::tokio(),
            completions_tx,
            completions_rx,
            submitted: 0,
            completed: 0,
            proposals: 0,
        };
        if let Err(error) = fixture.harness.wipe().await {
            fixture.broken("`wipe` must empty the store", format_args!("{error}"));
        }
        fixture.open().await;
        fixture
    }

    pub(super) fn broken(&self, rule: &str, seen: std::fmt::Arguments<'_>) -> ! {
        panic!("the log store breaks a rule in {}: {rule}; seen: {seen}", self.context)
    }

    pub(super) fn store(&self) -> &Arc<dyn RaftLogStorage<C>> {
        self.store.as_ref().expect("the store is open between the steps of a check")
    }

    pub(super) fn reader(&self) -> Arc<dyn RaftLogReader<C>> {
        self.store().reader()
    }

    // ---- making values

    pub(super) fn log_id(&self, term: u64, node: u64, index: u64) -> LogIdOf<C> {
        // The entry at index 0 is the initial membership. It has the default leader id.
        let node_id = if term == 0 { C::NodeId::default() } else { self.harness.node_id(node) };
        LogId::new(term, node_id, index)
    }

    pub(super) fn vote(&self, term: u64, node: u64, committed: bool) -> SavedVoteOf<C> {
        SavedVoteOf::<C> {
            vote: Vote { term, node_id: self.harness.node_id(node), committed },
            promise_cap: Duration::new(term, committed.into()),
        }
    }

    pub(super) fn proposal(&mut self, bytes: usize) -> EntryPayload<C> {
        self.proposals += 1;
        EntryPayload::Normal(self.harness.data(self.proposals, bytes))
    }

    pub(super) fn membership(&self, voters: Range<u64>) -> EntryPayload<C> {
        let node = |n| (self.harness.node_id(n), StoreId(u128::from(n) << 64 | 9), C::Node::default());
        EntryPayload::Membership(Box::new(Membership::new_initial(voters.map(node))))
    }

    /// Entries that follow the last one, from the leader of `term`. Some have a session.
    pub(super) fn entries(&self, term: u64, payloads: Vec<EntryPayload<C>>) -> EntryRange<C> {
        let first = self.model.next_index();
        let entries = payloads.into_iter().zip(first..).map(|(payload, index)| {
            let mut entry = Entry::new(self.log_id(term, term % 3, index), payload);
            entry.session = (index % 3 == 1).then(|| {
                Box::new(ClientSession { client_id: u128::MAX - u128::from(index), sequence: index })
            });
            entry
        });
        EntryRange::from_entries(entries.collect())
    }

    /// `count` proposals of `bytes` bytes each, in one batch.
    pub(super) fn proposals(&mut self, term: u64, count: u64, bytes: usize) -> EntryRange<C> {
        let payloads = (0..count).map(|_| self.proposal(bytes)).collect();
        self.entries(term, payloads)
    }

    // ---- writes: none of these functions waits

    fn completion(&mut self) -> IoFlushed {
        let n = self.submitted;
        let completions_tx = self.completions_tx.clone();
        self.submitted += 1;
        IoFlushed::new(move |result| {
            let _ = completions_tx.send((n, result));
        })
    }

    pub(super) fn save_vote(&mut self, vote: SavedVoteOf<C>) {
        let io = self.completion();
        self.store().save_vote(vote, io);
        self.model.save_vote(vote);
    }

    pub(super) fn append(&mut self, entries: EntryRange<C>) {
        let io = self.completion();
        self.model.append(&entries);
        self.store().append(entries, io);
    }

    pub(super) fn append_proposals(&mut self, term: u64, count: u64, bytes: usize) {
        let entries = self.proposals(term, count, bytes);
        self.append(entries);
    }

    /// Appends the entry at index 0.
    pub(super) fn append_initial_membership(&mut self) {
        let first = self.entries(0, vec![self.membership(1..4)]);
        self.append(first);
    }

    pub(super) fn truncate(&mut self, since: u64) {
        let io = self.completion();
        self.store().truncate(since, io);
        self.model.truncate(since);
    }

    pub(super) fn purge(&mut self, upto: LogIdOf<C>) {
        let io = self.completion();
        self.store().purge(upto, io);
        self.model.purge(upto);
    }

    /// Purges up to the entry at `index`, which must be in the log.
    pub(super) fn purge_to_index(&mut self, index: u64) {
        let position = (index - self.model.first_index()) as usize;
        self.purge(self.model.entries[position].log_id);
    }

    pub(super) fn save_committed(&mut self, committed: LogIdOf<C>) {
        self.store().save_committed(committed);
        self.model.save_committed(committed);
    }

    // ---- comparing

    /// Waits for all completions.
    pub(super) async fn settle(&mut self) {
        while self.completed < self.submitted {
            let next = self.env.timeout(COMPLETION_DEADLINE, self.completions_rx.recv()).await;
            let Ok(Some((n, result))) = next else {
                self.broken(
                    "every write must be completed",
                    format_args!(
                        "write {} of {} is not completed after {COMPLETION_DEADLINE:?}",
                        self.completed + 1,
                        self.submitted
                    ),
                );
            };
            if n != self.completed {
                self.broken(
                    "writes must be completed in the order in which they were submitted",
                    format_args!("write {} is completed before write {}", n + 1, self.completed + 1),
                );
            }
            if let Err(error) = result {
                self.broken("a valid write must succeed", format_args!("write {}: {error}", n + 1));
            }
            self.completed += 1;
        }
    }

    /// Waits for all completions, closes the store, opens it again and compares everything.
    pub(super) async fn reopen(&mut self) {
        self.settle().await;
        self.store = None;
        self.open().await;
        self.check_reads().await;
    }

    async fn open(&mut self) {
        let store = match self.harness.open().await {
            Ok(store) => store,
            Err(error) => self.broken("the store must open", format_args!("{error}")),
        };
        let found = match store.log_state().await {
            Ok(state) => state,
            Err(error) => self.broken("`log_state` must succeed", format_args!("{error}")),
        };
        self.store = Some(store);
        if !self.model.reopened_with_hint(found.committed) {
            self.broken(
                "LogState::committed must be the log id that was saved before the last write, or a later one",
                format_args!("{:?}, not {:?}", found.committed, self.model.state().committed),
            );
        }
        let expected = self.model.state();
        macro_rules! same {
            ($field:ident, $rule:literal) => {
                if found.$field != expected.$field {
                    self.broken($rule, format_args!("{:?}, not {:?}", found.$field, expected.$field));
                }
            };
        }
        same!(vote, "LogState::vote must be the last saved vote");
        same!(purged, "LogState::purged must be the last purged log id");
        same!(last_log_id, "LogState::last_log_id must be the last entry's, or `purged` if there is none");
        same!(leader_starts, "LogState::leader_starts must have each leader's first entry after `purged`");
        same!(memberships, "LogState::memberships must have the last two in the log, the older one first");
    }

    /// Compares the whole log, and reads just before and after it. Does not wait for completions.
    pub(super) async fn check_reads(&mut self) {
        let first = self.model.first_index();
        let next = self.model.next_index();
        if first < next {
            self.check_read(first..next, NO_LIMIT).await;
            self.check_read(next - 1..next, 0).await;
        }
        self.check_read(next..next + 1, NO_LIMIT).await;
        if first > 0 {
            self.check_read(first - 1..next.max(first), NO_LIMIT).await;
        }
    }

    /// Compares the result of one read.
    pub(super) async fn check_read(&self, indexes: Range<u64>, max_bytes: u64) {
        let found = self.reader().read(indexes.clone(), max_bytes).await;
        let asked = format!("read({indexes:?}, {max_bytes})");
        match (self.model.read(indexes.clone(), max_bytes), found) {
            (ExpectedRead::Compacted { first }, Err(ReadError::Compacted { wanted, first: reported }))
                if (wanted, reported) == (indexes.start, first) => {}
            (ExpectedRead::Compacted { first }, found) => self.broken(
                "a read that begins at a purged index must return Compacted, with that index and the first one of the log",
                format_args!("{asked} where the log begins at {first}: {found:?}"),
            ),
            (ExpectedRead::Missing, Err(ReadError::Storage(_))) => {}
            (ExpectedRead::Missing, found) => self.broken(
                "a read beyond the last entry must return ReadError::Storage",
                format_args!("{asked} where the log ends before {}: {found:?}", self.model.next_index()),
            ),
            (ExpectedRead::Entries(_), Err(error)) => {
                self.broken(
                    "every entry that was appended, and not truncated or purged, must be readable",
                    format_args!("{asked}: {error}"),
                );
            }
            (ExpectedRead::Entries(expected), Ok(found)) => self.check_entries(&asked, expected, &found),
        }
    }

    /// Compares the entries that the read `asked` has returned with the model's.
    fn check_entries(&self, asked: &str, expected: &[ModelEntry<C>], found: &EntryRange<C>) {
        for (kept, entry) in expected.iter().zip(found.iter()) {
            if kept.log_id != entry.log_id {
                self.broken(
                    "a read must return the requested entries, as the writes before it left them",
                    format_args!("{asked}: entry {} instead of {}", entry.log_id, kept.log_id),
                );
            }
        }
        if found.len() != expected.len() {
            self.broken(
                "a read must return as many entries as weigh at most max_bytes together, but at least one",
                format_args!("{asked}: {} entries instead of {}", found.len(), expected.len()),
            );
        }
        for (kept, entry) in expected.iter().zip(found.iter()) {
            if kept.encoded != encode(entry) {
                self.broken(
                    "an entry must be read back with the same session and payload",
                    format_args!("{asked}: entry {} differs", kept.log_id),
                );
            }
        }
    }
}
