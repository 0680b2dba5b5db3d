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

/// Whether `meta` is a valid description of a snapshot that ends with `last`.
fn is_valid_meta<NID: NodeId, N: Node>(meta: &SnapshotMeta<NID, N>, last: &LogId<NID>) -> bool {
    meta.members().validate().is_ok()
        && meta.membership.log_id.is_some_and(|stated| precedes(&stated, last))
        && last.index <= NUMBER_MAX
        && last.leader_id.term <= NUMBER_MAX
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Requests a snapshot of the applied state, unless one is being built or nothing was applied since the last
    /// one. Returns whether it was requested.
    pub fn trigger_snapshot(&mut self) -> bool {
        self.enter("trigger_snapshot");
        self.schedule_snapshot()
    }

    /// Requests a snapshot even if nothing was applied since the last one, because that one is corrupt. Returns
    /// whether it was requested.
    pub fn replace_snapshot(&mut self) -> bool {
        self.enter("replace_snapshot");
        self.state.applied.is_some() && self.build_snapshot()
    }

    /// Purges all entries that the snapshot covers, including those that would normally be kept. A leader still
    /// retains what its followers need. Returns whether a purge was emitted.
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

    /// Sets whether a leader that sends a snapshot retains all later entries, regardless of their size, until
    /// the follower has caught up. Otherwise, under heavy writes, a follower whose transfer is slow immediately
    /// needs another snapshot. Turn this off when the disk fills up. Default: off.
    pub fn keep_for_transfers(&mut self, keeps: bool) {
        self.enter("keep_for_transfers");
        self.state.keeps_for_transfers = keeps;
    }

    fn schedule_snapshot(&mut self) -> bool {
        self.state.applied > self.state.snapshot && self.build_snapshot()
    }

    /// Requests a snapshot, unless one is being built or installed.
    fn build_snapshot(&mut self) -> bool {
        if self.state.building_snapshot || self.state.installing.is_some() {
            return false;
        }
        self.state.building_snapshot = true;
        self.timing.snapshot = None;
        self.push(Command::BuildSnapshot);
        true
    }

    /// Reports that the requested snapshot is durable, and covers everything up to `last_log_id`. `None` means
    /// that the build failed, and the previous snapshot remains.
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

    /// Requests a snapshot if enough entries were applied since the last one, or since the last failed attempt.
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

    /// Requests a snapshot if `snapshot_interval` has elapsed.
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

    /// Purges entries that are applied and covered by the durable snapshot, except for the newest ones and those
    /// that followers still need.
    pub(super) fn consider_purge(&mut self, now: Timestamp) {
        let Range { start: begin, end: covered } = self.covered();
        let wanted = covered
            .saturating_sub(self.config.snapshot_keep_entries)
            .max(self.sizes.last_bytes(begin..covered, self.config.snapshot_keep_bytes));
        if !self.is_worth_purging(begin..wanted) {
            return;
        }
        let end = self.pinned(now, wanted);
        if self.is_worth_purging(begin..end) {
            self.purge_before(end);
        }
    }

    /// Whether `entries` amount to an eighth of what is kept, by number or by size. Purging in such batches
    /// avoids a purge for every applied entry.
    fn is_worth_purging(&self, entries: Range<u64>) -> bool {
        let min_count = (self.config.snapshot_keep_entries / 8).max(1);
        let min_bytes = self.config.snapshot_keep_bytes / 8;
        entries.end >= entries.start.saturating_add(min_count)
            || (!entries.is_empty() && self.sizes.weight(entries) > min_bytes)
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

    /// Lowers `end`, the end of a purge, to the first entry that a follower still needs. Nothing is retained for
    /// a follower that needs more than `purge_pin_bytes` or has been silent for `purge_pin_absence`: it gets the
    /// snapshot instead. See also [`keep_for_transfers`](Self::keep_for_transfers).
    fn pinned(&self, now: Timestamp, end: u64) -> u64 {
        let Role::Leader(leader) = &self.state.role else { return end };
        let tenure = now.since(self.timing.leader.began);
        let pins = leader.followers.iter().filter(|(id, follower)| {
            // A new leader does not know yet what its followers need, so it purges nothing at first. Most
            // likely, none of them needs much.
            if follower.needed == 0 && tenure < self.config.election_timeout_max {
                return true;
            }
            let confirmed_at = self.timing.leader.confirmed_at.get(id);
            let silence = confirmed_at.map_or(tenure, |at| now.since(*at).min(tenure));
            let is_unlimited = follower.after_snapshot && self.state.keeps_for_transfers;
            silence < self.config.purge_pin_absence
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
    /// [`Reply::Snapshot`](crate::Reply::Snapshot) when it is installed. It is refused immediately if the
    /// leader's vote is stale, if its metadata is invalid or contradicts committed entries, or if another
    /// snapshot is being installed (`Busy`).
    ///
    /// A snapshot that covers nothing new is not installed, and the answer is a match. A former leader's
    /// snapshot is installed if this node lacks its last entry, but the answer is still `HigherVote`.
    pub fn handle_install_snapshot(&mut self, now: Timestamp, token: u64, header: SnapshotHeader<NID, N>) {
        self.enter("handle_install_snapshot");
        let position = header.position;
        let Some(last) = header.meta.last_log_id else {
            return self.send_snapshot_reply(token, position, AppendResult::Refused);
        };
        let is_valid = is_valid_meta(&header.meta, &last) && last.leader_id <= header.vote.leader_id();
        let sender = Envelope { from: header.from, admitted: header.admitted, to: header.to };
        if !is_valid || !self.accepts_envelope(&sender) {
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
        let repairs_corruption = self.is_repaired_by(&last);
        if last.index < self.state.committed.next_index() && !repairs_corruption {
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
    /// another. A snapshot holds only committed entries, and every later leader has them (paper, 5.4.3). So
    /// whatever this node has acknowledged to such a leader is either covered by the snapshot, or stays in
    /// the log behind it.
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

    /// Handles a snapshot that the driver has fetched from a member, because the others have purged an entry
    /// that is [corrupt](Self::handle_damage) here, or because the [state is lost](Self::handle_state_lost). It
    /// must be complete and durable. This needs no leader, so a majority that has all the data can elect one
    /// afterwards.
    ///
    /// Answers [`Reply::Snapshot`](crate::Reply::Snapshot) when it is installed. It is refused immediately if
    /// this node is the leader, is quarantined or is installing another one, if it repairs neither problem, or
    /// if it contradicts committed entries.
    pub fn handle_fetched_snapshot(&mut self, now: Timestamp, token: u64, meta: SnapshotMeta<NID, N>) {
        self.enter("handle_fetched_snapshot");
        let may_install = !self.is_leader() && !self.state.quarantined && self.state.installing.is_none();
        let repairs =
            meta.last_log_id.is_some_and(|last| is_valid_meta(&meta, &last) && self.is_repaired_by(&last));
        if !may_install || !repairs || self.contradicts_commit(&meta) {
            return self.send_snapshot_reply(token, 0, AppendResult::Refused);
        }
        if self.conflicts_with_lineage(&meta) {
            self.quarantine_as_contradicted(now);
            return self.send_snapshot_reply(token, 0, AppendResult::Refused);
        }
        // A campaign that started before the corruption was found must not succeed while the log is replaced.
        self.become_follower(now);
        let installing = Installing { meta: meta.clone(), token, position: 0, vote: self.state.vote };
        self.state.installing = Some(Box::new(installing));
        self.push(Command::InstallSnapshot { meta });
    }

    /// Whether a snapshot contradicts what is committed here. Every leader's log has all committed entries
    /// (paper, 5.4.3), so such a snapshot is corrupt, from another cluster, or from a faulty peer.
    fn contradicts_commit(&self, meta: &SnapshotMeta<NID, N>) -> bool {
        let Some(last) = meta.last_log_id else { return false };
        let Some(committed) = self.state.committed else { return false };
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

    /// Whether the snapshot's history has a second leader of a term of this log, or lacks entries that are
    /// committed here although its last log id does not show that.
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
        self.settle_election_deadline(self.timing.leader_contact.unwrap_or(Timestamp::ZERO));
        self.release_reads();
        let kind = WaitingKind::Snapshot { position, matched: last };
        if vote.same_candidate(&self.state.vote) {
            self.respond_when_durable(self.state.lane.submitted(), token, kind);
        } else {
            self.send_snapshot_reply(token, position, AppendResult::HigherVote);
        }
        self.schedule_apply();
    }

    /// Drops the whole log, because it does not contain `last`, the last entry of a snapshot.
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

    /// Replaces all memberships up to the snapshot's last entry with the snapshot's own. Later ones stay if the
    /// log still has their entries.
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
