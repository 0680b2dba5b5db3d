//! Snapshots and purges: when to build a snapshot, which entries may then be purged, and the installation of
//! a leader's snapshot.

use std::ops::Range;

use super::append::Envelope;
use super::state::{Installing, Role, WaitingKind};
use super::{Engine, NUMBER_MAX};
use crate::{
    AppendResult, Command, Lineage, LogId, LogIdOptionExt, Node, NodeId, SnapshotHeader, SnapshotMeta,
    StoredMembership, Timestamp,
};

/// Whether one log can contain both entries, `earlier` first: indexes and leader ids increase together.
fn precedes<NID: NodeId>(earlier: &LogId<NID>, later: &LogId<NID>) -> bool {
    earlier == later || (earlier.index < later.index && earlier.leader_id <= later.leader_id)
}

/// Whether this can be the description of a snapshot that ends with `last`.
fn is_valid_meta<NID: NodeId, N: Node>(meta: &SnapshotMeta<NID, N>, last: &LogId<NID>) -> bool {
    meta.members().validate().is_ok()
        && meta.membership.log_id.is_some_and(|stated| precedes(&stated, last))
        && last.index <= NUMBER_MAX
        && last.leader_id.term <= NUMBER_MAX
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Orders a snapshot of what is applied, unless one is being built or nothing was applied since the last
    /// one. Returns whether it was ordered.
    pub fn trigger_snapshot(&mut self) -> bool {
        self.enter("trigger_snapshot");
        self.schedule_snapshot()
    }

    /// Orders a snapshot although nothing was applied since the last one, because that one is damaged.
    /// Returns whether it was ordered.
    pub fn replace_snapshot(&mut self) -> bool {
        self.enter("replace_snapshot");
        self.state.applied.is_some() && self.build_snapshot()
    }

    /// Purges the entries that the snapshot covers, also those that would be kept behind it. A leader still
    /// keeps what its followers need. Returns whether a purge was ordered.
    pub fn trigger_purge(&mut self, now: Timestamp) -> bool {
        self.enter("trigger_purge");
        let Range { start, end: covered } = self.covered();
        let end = self.pinned(now, covered);
        let purges = end > start;
        if purges {
            self.purge_before(end);
        }
        purges
    }

    /// Sets whether a leader keeps all entries that follow a snapshot which it sends, until the follower has
    /// caught up, however many bytes they have. Otherwise a follower whose transfer takes long under heavy
    /// writes needs the next snapshot at once. Turn this off when the disk becomes full. Default: off.
    pub fn keep_for_transfers(&mut self, keeps: bool) {
        self.enter("keep_for_transfers");
        self.state.keeps_for_transfers = keeps;
    }

    fn schedule_snapshot(&mut self) -> bool {
        self.state.applied > self.state.snapshot && self.build_snapshot()
    }

    /// Orders a snapshot, unless one is being built or installed.
    fn build_snapshot(&mut self) -> bool {
        if self.state.building_snapshot || self.state.installing.is_some() {
            return false;
        }
        self.state.building_snapshot = true;
        self.timing.snapshot = None;
        self.push(Command::BuildSnapshot);
        true
    }

    /// The snapshot that was ordered last is durable, and covers everything up to `last_log_id`. `None`: it
    /// failed, and the snapshot before it remains.
    pub fn handle_snapshot_built(&mut self, now: Timestamp, last_log_id: Option<LogId<NID>>) {
        self.enter("handle_snapshot_built");
        self.state.building_snapshot = false;
        if last_log_id.is_none() {
            self.state.snapshot_failed_at = self.state.applied.next_index();
        }
        self.state.snapshot = self.state.snapshot.max(last_log_id);
        self.arm_snapshot(now);
        self.purge_corrupt_entry();
        self.consider_purge(now);
    }

    /// Orders a snapshot if enough entries were applied since the last one, or since the last attempt that
    /// failed.
    pub(super) fn consider_snapshot(&mut self) {
        let begun = self.state.snapshot.next_index().max(self.state.snapshot_failed_at);
        let end = self.state.applied.next_index();
        let entries = end.saturating_sub(begun);
        if self.config.snapshot_every_entries.is_some_and(|every| entries >= every.max(1))
            || self
                .config
                .snapshot_every_bytes
                .is_some_and(|every| self.sizes.reaches(begun..end, every.max(1)))
        {
            self.schedule_snapshot();
        }
    }

    /// Sets the deadline of the next snapshot, if it has none yet and entries were applied since the last
    /// one.
    pub(super) fn arm_snapshot(&mut self, now: Timestamp) {
        let Some(interval) = self.config.snapshot_interval else { return };
        if self.state.applied > self.state.snapshot && !self.state.building_snapshot {
            self.timing.snapshot.get_or_insert(now + interval);
        }
    }

    /// Orders the snapshot whose interval is over.
    pub(super) fn snapshot_if_due(&mut self, now: Timestamp) {
        if self.timing.snapshot.is_none_or(|deadline| now < deadline) {
            return;
        }
        self.timing.snapshot = None;
        if !self.schedule_snapshot() {
            // A snapshot is being built or installed. Entries that it does not cover get a new deadline.
            self.arm_snapshot(now);
        }
    }

    /// Orders the purge of entries that the durable snapshot covers and that are applied. The newest of them
    /// stay, and so do those that followers still need. Entries are purged in groups of at least an eighth of
    /// the number that stays, so that not every applied entry causes a purge.
    pub(super) fn consider_purge(&mut self, now: Timestamp) {
        let Range { start: begin, end: covered } = self.covered();
        let bite = (self.config.snapshot_keep_entries / 8).max(1);
        let wanted = covered
            .saturating_sub(self.config.snapshot_keep_entries)
            .max(self.sizes.last_bytes(begin..covered, self.config.snapshot_keep_bytes));
        // If the entries are large, a few are enough for a purge.
        let is_worth_it = |end: u64| {
            end >= begin.saturating_add(bite)
                || (end > begin && self.sizes.weight(begin..end) > self.config.snapshot_keep_bytes / 8)
        };
        if !is_worth_it(wanted) {
            return;
        }
        let end = self.pinned(now, wanted);
        if !is_worth_it(end) {
            return;
        }
        self.purge_before(end);
    }

    /// The entries of the log that the durable snapshot covers and that are applied.
    pub(super) fn covered(&self) -> Range<u64> {
        let covered = self.state.snapshot.next_index().min(self.state.applied.next_index());
        self.state.log.purged().next_index()..covered
    }

    pub(super) fn purge_before(&mut self, end: u64) {
        let upto = self.state.log.get(end - 1).expect("what is applied and not purged is in the log");
        self.purge(upto);
    }

    /// Up to which index the entries before `end` may be purged, because no follower needs them. The log
    /// keeps nothing for a follower that needs more than `purge_pin_bytes` or has not answered for
    /// `purge_pin_absence`: it gets the snapshot instead. See also
    /// [`keep_for_transfers`](Self::keep_for_transfers).
    fn pinned(&self, now: Timestamp, end: u64) -> u64 {
        let Role::Leader(leader) = &self.state.role else { return end };
        let led = now.since(self.timing.leader.began);
        let pins = leader.followers.iter().filter(|(id, follower)| {
            // A new leader does not know yet what its followers need, so it purges nothing at first. Most
            // likely, none of them needs much.
            if follower.needed == 0 && led < self.config.election_timeout_max {
                return true;
            }
            let absent = self.timing.leader.confirmed_at.get(id).map_or(led, |at| now.since(*at).min(led));
            let is_unlimited = follower.after_snapshot && self.state.keeps_for_transfers;
            absent < self.config.purge_pin_absence
                && (is_unlimited || self.sizes.weight(follower.needed..end) <= self.config.purge_pin_bytes)
        });
        pins.map(|(_, follower)| follower.needed).min().unwrap_or(end).min(end)
    }

    pub(super) fn purge(&mut self, upto: LogId<NID>) {
        self.state.log.purge(upto);
        self.sizes.purge(upto.index + 1);
        self.forget_corruption_outside(upto.index + 1, u64::MAX);
        let io = self.state.lane.submit(self.state.log.last().next_index());
        self.push(Command::PurgeLog { io, upto });
    }

    /// Handles a leader's snapshot that was received completely and is durable. Answers
    /// [`Reply::Snapshot`](crate::Reply::Snapshot) when it is installed, or at once if it is refused: because
    /// the leader's vote is old, because its description is not valid or contradicts committed entries, or
    /// because another snapshot is being installed (`Busy`). A snapshot that covers nothing new is not
    /// installed, and the answer is a match. A former leader's snapshot is installed if this node lacks its last entry, but
    /// the answer is still `HigherVote`.
    pub fn handle_install_snapshot(&mut self, now: Timestamp, token: u64, header: SnapshotHeader<NID, N>) {
        self.enter("handle_install_snapshot");
        let position = header.position;
        let Some(last) = header.meta.last_log_id else {
            return self.send_snapshot_reply(token, position, AppendResult::Refused);
        };
        let sound = is_valid_meta(&header.meta, &last) && last.leader_id <= header.vote.leader_id();
        let sender = Envelope { from: header.from, admitted: header.admitted, to: header.to };
        if !sound || !self.accepts_envelope(&sender) {
            return self.send_snapshot_reply(token, position, AppendResult::Refused);
        }
        if !self.accept_leader(now, &sender, header.vote) {
            if !self.keeps_snapshot_of_former_leader(&header, &last) {
                return self.send_snapshot_reply(token, position, AppendResult::HigherVote);
            }
            if !matches!(self.state.role, Role::Follower) {
                // A campaign must not succeed while the log is replaced.
                self.become_follower(now);
            }
        }
        if self.state.installing.is_some() {
            return self.send_snapshot_reply(token, position, AppendResult::Busy);
        }
        if self.conflicts_with_lineage(&header.meta) {
            self.quarantine_as_contradicted(now);
            return self.send_snapshot_reply(token, position, AppendResult::Refused);
        }
        if self.is_of_another_history(&last) {
            // Otherwise a later snapshot of this leader, which reaches further, would replace the log and the
            // state.
            self.disagree_at(now, last.index.min(self.state.committed.next_index() - 1));
        }
        if self.contradicts_commit(&header.meta) {
            return self.send_snapshot_reply(token, position, AppendResult::Refused);
        }
        // The others may have purged the entry that this node lacks.
        let replaces_damage = self.is_repaired_by(&last);
        if last.index < self.state.committed.next_index() && !replaces_damage {
            if last.index < self.state.lane.durable() {
                let kind = WaitingKind::Snapshot { position, matched: last };
                return self.respond_when_durable(self.state.vote_io, token, kind);
            }
            return self.send_snapshot_reply(token, position, AppendResult::Busy);
        }
        let meta = header.meta;
        self.push(Command::InstallSnapshot { meta: meta.clone() });
        let vote = header.vote;
        self.state.installing = Some(Box::new(Installing { meta, token, position, vote }));
    }

    /// Whether to install a snapshot whose sender has been deposed meanwhile, so that its successor need not send
    /// another. A snapshot holds only committed entries, and every later leader has them (paper, 5.4.3). So whatever this
    /// node has acknowledged to such a leader is either covered by the snapshot, or stays in the log behind it.
    fn keeps_snapshot_of_former_leader(&self, header: &SnapshotHeader<NID, N>, last: &LogId<NID>) -> bool {
        let vote = &header.vote;
        let has_led = vote.committed && vote.node_id == header.from.node_id && vote.node_id != self.id();
        has_led
            && vote.term < self.state.vote.term
            && !self.is_leader()
            && self.state.installing.is_none()
            && last.index >= self.state.committed.next_index()
            && !self.state.log.holds(last)
            && !self.conflicts_with_lineage(&header.meta)
            && !self.is_of_another_history(last)
            && !self.contradicts_commit(&header.meta)
    }

    /// Handles a snapshot that the driver has fetched from a member, because the members have purged an entry
    /// that is [damaged](Self::handle_damage) here, or because the [state is lost](Self::handle_state_lost). It
    /// was received completely and is durable. No leader is needed, so a majority that has all data can elect
    /// one afterwards.
    ///
    /// Answers [`Reply::Snapshot`](crate::Reply::Snapshot) when it is installed. Refuses it at once if this
    /// node leads, is quarantined or installs another one, if it mends neither, or if it
    /// contradicts committed entries.
    pub fn handle_fetched_snapshot(&mut self, now: Timestamp, token: u64, meta: SnapshotMeta<NID, N>) {
        self.enter("handle_fetched_snapshot");
        let replaces_damage = |last: LogId<NID>| is_valid_meta(&meta, &last) && self.is_repaired_by(&last);
        let is_free = !self.is_leader() && !self.state.quarantined && self.state.installing.is_none();
        if !is_free || !meta.last_log_id.is_some_and(replaces_damage) || self.contradicts_commit(&meta) {
            return self.send_snapshot_reply(token, 0, AppendResult::Refused);
        }
        if self.conflicts_with_lineage(&meta) {
            self.quarantine_as_contradicted(now);
            return self.send_snapshot_reply(token, 0, AppendResult::Refused);
        }
        // A campaign that began before the damage was found must not succeed while the log is replaced.
        self.become_follower(now);
        let installing = Installing { meta: meta.clone(), token, position: 0, vote: self.state.vote };
        self.state.installing = Some(Box::new(installing));
        self.push(Command::InstallSnapshot { meta });
    }

    /// Whether a snapshot contradicts what is committed here. Every leader's log has all committed entries
    /// (paper, 5.4.3). So such a snapshot is damaged, from another cluster, or sent by a peer that lies.
    fn contradicts_commit(&self, meta: &SnapshotMeta<NID, N>) -> bool {
        let (Some(last), Some(committed)) = (meta.last_log_id, self.state.committed) else { return false };
        if self.is_of_another_history(&last) {
            return true;
        }
        if last.index <= committed.index {
            return false;
        }
        // The snapshot covers all that is committed here. So its membership must be the last committed one
        // that is known here, or a later one.
        let known = self.state.memberships.iter().rfind(|stored| stored.log_id <= Some(committed));
        let stated = &meta.membership;
        known.is_some_and(|known| {
            known.log_id > stated.log_id || (known.log_id == stated.log_id && known != stated)
        })
    }

    /// Whether the snapshot's history has a second leader of a term of this log, or lacks entries that are committed
    /// here although its last log id does not show that.
    fn conflicts_with_lineage(&self, meta: &SnapshotMeta<NID, N>) -> bool {
        Lineage::of(meta).log_ids().iter().any(|log_id| {
            self.state.log.has_rival_of(log_id)
                || (Some(*log_id) != meta.last_log_id && self.is_of_another_history(log_id))
        })
    }

    /// Whether no log can have both the committed entry `last` and what is committed here.
    fn is_of_another_history(&self, last: &LogId<NID>) -> bool {
        self.state.log.excludes(self.state.committed, last)
    }

    /// The driver reports the end of an installation. `true`: the snapshot is durable, is the current one,
    /// and the state machine has its state. `false`: the installation failed, and nothing has changed.
    pub fn handle_snapshot_installed(&mut self, installed: bool) {
        self.enter("handle_snapshot_installed");
        let Some(installing) = self.state.installing.take() else { return };
        let Installing { meta, token, position, vote } = *installing;
        let last = meta.last_log_id.expect("a snapshot without a last entry was refused");
        if !installed {
            self.send_snapshot_reply(token, position, AppendResult::Refused);
            self.purge_corrupt_entry();
            return self.schedule_apply();
        }
        self.state.snapshot = self.state.snapshot.max(Some(last));
        self.keep_lineage(&meta);
        self.timing.snapshot = None;
        if self.state.log.holds(&last) {
            self.state.lane.cover(last.index + 1);
            self.purge(last);
        } else {
            self.drop_log_for(last);
            self.state.lane.cover(last.index + 1);
        }
        self.state.committed = self.state.committed.max(Some(last));
        self.state.apply_ordered = self.state.apply_ordered.max(Some(last));
        self.state.applied = self.state.applied.max(Some(last));
        self.take_snapshot_membership(&meta.membership);
        // A node that has fetched the snapshot may have heard no leader yet.
        self.settle_election_deadline(self.timing.heard.unwrap_or(Timestamp::ZERO));
        self.release_reads();
        let kind = WaitingKind::Snapshot { position, matched: last };
        if vote.same_candidate(&self.state.vote) {
            self.respond_when_durable(self.state.lane.submitted(), token, kind);
        } else {
            self.send_snapshot_reply(token, position, AppendResult::HigherVote);
        }
        self.schedule_apply();
    }

    /// Orders the whole log to be dropped, because it does not have `last`, the last entry of a snapshot.
    pub(super) fn drop_log_for(&mut self, last: LogId<NID>) {
        let begin = self.state.log.purged().next_index();
        if begin < self.state.log.last().next_index() {
            self.state.log.truncate(begin);
            self.sizes.truncate(begin);
            self.state.lane.truncate(begin);
            self.forget_corruption_outside(0, begin);
            let io = self.state.lane.submit(begin);
            self.push(Command::TruncateLog { io, since: begin });
        }
        self.purge(last);
    }

    /// Puts the snapshot's membership in place of all that were stated up to the snapshot's last entry. Later
    /// ones stay if the log still has their entries.
    pub(super) fn take_snapshot_membership(&mut self, stored: &StoredMembership<NID, N>) {
        let covered = self.state.snapshot;
        let held = self.state.log.last();
        let mut memberships = vec![stored.clone()];
        // The snapshot's membership is never later than its last entry. If the log was dropped, it ends with
        // that entry.
        memberships.extend(
            std::mem::take(&mut self.state.memberships)
                .into_iter()
                .filter(|later| later.log_id > covered && later.log_id <= held),
        );
        self.state.memberships = memberships;
        self.update_was_member();
    }
}
