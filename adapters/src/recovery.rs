//! The changes that a recovery makes to the log of a stopped replica. This library's stores and groups share
//! them.

use openraft_engine::{
    ClusterVersion, LeaderId, LogId, LogIdOptionExt, LogIds, Member, Membership, NodeId, Replica, Vote,
};

use crate::system::unix_micros;
use crate::{
    Entry, EntryPayload, EntryRange, LogIdOf, LogState, MembershipOf, RaftLogStorage, RaftTypeConfig,
    ReplicaOf, SnapshotMetaOf, StorageError, StoredMembershipOf, cut, flushed,
};

/// Returns `covered`, the last entry of the snapshot, if the log does not lead up to it. That happens after a
/// crash between installing a snapshot and the purge that follows. The terms do not reveal it: the log may
/// end with entries of a later leader (paper, figure 8).
fn replacing<C: RaftTypeConfig>(
    state: &LogState<C>,
    covered: Option<LogId<C::NodeId>>,
) -> Option<LogId<C::NodeId>> {
    let log = LogIds::new(state.purged, state.leader_starts.clone(), state.last_log_id);
    covered.filter(|covered| covered.index >= state.purged.next_index() && !log.holds(covered))
}

/// The last entry of a replica whose snapshot ends with `covered`.
pub fn last_entry<C: RaftTypeConfig>(state: &LogState<C>, covered: Option<LogIdOf<C>>) -> Option<LogIdOf<C>> {
    replacing(state, covered).or(state.last_log_id)
}

/// The last membership, whether it is committed or not. It is in the log, or in the snapshot if it was purged.
pub fn last_membership<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    state: &LogState<C>,
    snapshot: Option<SnapshotMetaOf<C>>,
) -> StoredMembershipOf<C> {
    let is_replaced = snapshot.as_ref().and_then(|meta| replacing(state, meta.last_log_id)).is_some();
    // An application that keeps its own snapshots has none here, but the log remembers the last membership
    // that it has purged.
    let mut logged = state.memberships.last().cloned().or_else(|| log.last_membership());
    if is_replaced {
        logged = None;
    }
    logged
        .into_iter()
        .chain(snapshot.map(|meta| meta.membership))
        .max_by_key(|stored| stored.log_id)
        .unwrap_or_default()
}

/// Ends `log` with a membership that contains only `me`, which has a new store id. The next start commits all
/// entries before it. Its term comes from the wall clock, see [`HistoryCut`](crate::HistoryCut). The call is
/// idempotent. With `requires_token`, the membership requires the token even if the last one in `log` does
/// not.
///
/// # Errors
/// If the log cannot be read or written.
pub async fn leave_others<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    snapshot: Option<SnapshotMetaOf<C>>,
    me: ReplicaOf<C>,
    node: C::Node,
    requires_token: bool,
) -> Result<(), StorageError> {
    let state = log.log_state().await?;
    let covered = snapshot.as_ref().and_then(|meta| meta.last_log_id);
    let mut old = last_membership(log, &state, snapshot).membership;
    if old.knows(&me) {
        return Ok(());
    }
    if requires_token {
        let version = old.version().max(ClusterVersion::TOKEN);
        old = old.with_version(version).with_token_required(true);
    }
    let replaced = replacing(&state, covered);
    let last = last_entry(&state, covered);
    if let Some(covered) = replaced {
        // The entries of this log that the snapshot does not cover were never committed.
        if state.purged.next_index() < state.last_log_id.next_index() {
            flushed(|io| log.truncate(state.purged.next_index(), io)).await?;
        }
        flushed(|io| log.purge(covered, io)).await?;
    }
    let known = state.vote.vote.term.max(last.map_or(0, |last| last.leader_id.term));
    let log_id = next_term_at(last.next_index(), known, me);
    // Otherwise the old hint stays, and tells the first start which entries the old cluster may not have
    // committed.
    if replaced.is_some() || is_all_committed(&state) {
        log.save_committed(log_id);
    }
    append_alone(log, log_id, me, node, &old).await
}

/// Whether the log itself proves that its last entry is committed.
fn is_all_committed<C: RaftTypeConfig>(state: &LogState<C>) -> bool {
    let Some(last) = state.last_log_id else { return true };
    // The hint is beyond the end if the recovery has truncated a corrupt log.
    let is_covered_by_hint =
        state.committed.is_some_and(|hint| hint.leader_id == last.leader_id && hint.index >= last.index);
    is_covered_by_hint || state.purged == Some(last)
}

/// Starts the empty `log` of a group that may have had an earlier history, with a membership that contains
/// only `me`. Its term also comes from the wall clock.
///
/// # Errors
/// If the log cannot be written.
pub async fn begin_after_cut<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    me: ReplicaOf<C>,
    node: C::Node,
    version: ClusterVersion,
) -> Result<(), StorageError> {
    let settings = Membership::new_initial([(me.node_id, me.store_id, node.clone())]).with_version(version);
    let log_id = next_term_at(0, 0, me);
    // The hint only takes effect once the log holds its entry, and becomes durable together with it.
    log.save_committed(log_id);
    append_alone(log, log_id, me, node, &settings).await
}

/// The id of an entry at `index` that `me` writes in a term above `known`.
fn next_term_at<NID: NodeId>(index: u64, known: u64, me: Replica<NID>) -> LogId<NID> {
    let now = unix_micros();
    if now <= known.max(cut::LEAST_TERM_AFTER_CUT) {
        tracing::warn!(
            unix_micros = now,
            term = known,
            "this machine's clock is behind: fencing tokens issued after the recovered data was written may \
             be issued again"
        );
    }
    let term = cut::term_after(known, now);
    LogId { leader_id: LeaderId { term, node_id: me.node_id }, index }
}

/// Appends a membership that contains only `me`.
async fn append_alone<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    log_id: LogIdOf<C>,
    me: ReplicaOf<C>,
    node: C::Node,
    settings: &MembershipOf<C>,
) -> Result<(), StorageError> {
    let member = Member { store_id: me.store_id, admitted: log_id, node, promote: false };
    let alone = [me.node_id];
    let membership = Membership::try_new(vec![alone.into()], [(me.node_id, member)].into(), alone.into())
        .expect("one node that votes is a membership")
        .with_settings_of(settings);
    let entry = Entry::new(log_id, EntryPayload::Membership(Box::new(membership)));
    let vote = Vote::new_committed(log_id.leader_id.term, me.node_id);
    let voted = flushed(|io| log.save_vote(vote.into(), io));
    let appended = flushed(|io| log.append(EntryRange::from_entries(vec![entry]), io));
    voted.await?;
    appended.await
}
