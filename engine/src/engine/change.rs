//! Membership changes (thesis 4.1 to 4.3). A change is started by a caller or by an automatic promotion. If the
//! voters change, it goes through a joint membership, which whoever is the leader by then completes.
//!
//! A membership takes effect as soon as it is appended. At most one is uncommitted: a change starts only if the
//! current membership is committed and uniform, and the leader appends the final uniform one only after the
//! joint one is committed. Before the voters change, the leader checks that they are alive (`sign_of_life.rs`).

use std::collections::{BTreeMap, BTreeSet};

use super::Engine;
use super::state::{Follower, Leader, Leaving, Readers, Role};
use super::timing::CatchUpRound;
use super::watchdog::StepDown;
use crate::{
    ChangePrecondition, ChangeRefused, ClusterVersion, Command, InvalidChange, LogId, LogIdOptionExt, Member,
    Membership, MembershipChange, Node, NodeId, OwnPayload, Replica, ReplicationTarget, Reply,
    TimeoutNowRequest, Timestamp,
};

/// The first membership of a change, `None` if there is nothing to change, or the reason for a refusal.
pub(super) type Planned<NID, N> = Result<Option<Membership<NID, N>>, ChangeRefused<NID>>;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Changes the membership (a conf change), if all preconditions are met. Answers [`Reply::Membership`]
    /// when the final uniform membership is committed, or immediately if the change is refused.
    ///
    /// If the membership is already as requested, nothing is written. The answer then waits until a quorum has
    /// confirmed this leader, because a newer leader may have changed the membership without its knowledge.
    /// The refusal [`InvalidChange::UnknownNode`] waits for the same reason.
    ///
    /// A change of voters must not make the cluster unavailable, so the leader first checks that the voters are
    /// alive. The change starts once a majority of every voter set involved has responded. If that takes longer
    /// than the shortest election timeout, the answer is [`ChangeRefused::VotersSilent`].
    ///
    /// The answer does not wait until the membership is applied. If this node loses its leadership after the
    /// change has started, the answer is [`ChangeRefused::LeadershipLost`]. The next leader finishes any change
    /// that it finds in its log.
    #[doc(alias("conf change", "joint consensus"))]
    pub fn change_membership(
        &mut self,
        now: Timestamp,
        token: u64,
        change: &MembershipChange<NID, N>,
        preconditions: &[ChangePrecondition<NID>],
    ) {
        self.enter("change_membership");
        match self.plan_change(now, change, preconditions) {
            Ok(Some(membership)) if membership.is_joint() => {
                let voters = membership.voters().to_vec();
                self.ask_voters(now, voters, Some(token), change.clone(), preconditions.to_vec());
            }
            planned => self.begin_or_refuse(now, token, planned),
        }
    }

    /// Like [`change_membership`](Self::change_membership), but does not check that the voters are alive. The
    /// change needs the same majorities as any other. If the voters do not respond, it stays unfinished, and
    /// the cluster is unavailable until they do.
    pub fn force_membership_change(
        &mut self,
        now: Timestamp,
        token: u64,
        change: &MembershipChange<NID, N>,
        preconditions: &[ChangePrecondition<NID>],
    ) {
        self.enter("force_membership_change");
        let planned = self.plan_change(now, change, preconditions);
        self.begin_or_refuse(now, token, planned);
    }

    /// Raises the cluster version to `to`, with a membership entry that changes nothing else. If `to` is `None`,
    /// raises it to the newest version that this binary and all members support. `known` has the newest version
    /// that each other member has reported. A member that is missing from it has not reported one yet.
    ///
    /// Answers [`Reply::Membership`] when the entry is committed, or immediately if the change is refused: for
    /// the same reasons as [`change_membership`](Self::change_membership), or because a member is not responding
    /// or does not support the version. If the cluster already has this version or a newer one, nothing is
    /// written.
    pub fn raise_version(
        &mut self,
        now: Timestamp,
        token: u64,
        to: Option<ClusterVersion>,
        known: &BTreeMap<NID, ClusterVersion>,
    ) {
        self.enter("raise_version");
        let planned = self.plan_version(to, known, None);
        self.begin_or_refuse(now, token, planned);
    }

    /// Like [`raise_version`](Self::raise_version), for a new cluster whose nodes all reported support for `to`
    /// during bootstrap. Those nodes need not be responding, but one that has since reported an older version
    /// still blocks the change. With `requires_token`, the same entry also makes the token required.
    pub fn raise_agreed_version(
        &mut self,
        now: Timestamp,
        token: u64,
        to: ClusterVersion,
        requires_token: bool,
        known: &BTreeMap<NID, ClusterVersion>,
    ) {
        self.enter("raise_agreed_version");
        let raised = self.plan_version(Some(to), known, Some(to));
        let planned = raised.map(|raised| raised.map(|raised| raised.with_token_required(requires_token)));
        self.begin_or_refuse(now, token, planned);
    }

    /// Sets whether nodes require the cluster's token from each other, with a membership entry that changes
    /// nothing else. The caller must have checked that all members have the token. Answers like
    /// [`change_membership`](Self::change_membership).
    pub fn set_token_required(
        &mut self,
        now: Timestamp,
        token: u64,
        required: bool,
        preconditions: &[ChangePrecondition<NID>],
    ) {
        self.enter("set_token_required");
        let planned = self.plan_token_required(required, preconditions);
        self.begin_or_refuse(now, token, planned);
    }

    /// Raises the application's version to `to`, unless it is already that high, with a membership entry that
    /// changes nothing else. The caller must have checked that all members support it. Answers like
    /// [`change_membership`](Self::change_membership).
    pub fn raise_app_version(
        &mut self,
        now: Timestamp,
        token: u64,
        to: u16,
        preconditions: &[ChangePrecondition<NID>],
    ) {
        self.enter("raise_app_version");
        let planned = self.plan_app_version(to, preconditions);
        self.begin_or_refuse(now, token, planned);
    }

    fn plan_app_version(&self, to: u16, preconditions: &[ChangePrecondition<NID>]) -> Planned<NID, N> {
        self.may_change()?;
        self.check_preconditions(preconditions)?;
        let membership = &self.membership().membership;
        let version = membership.version();
        let needed = ClusterVersion::APP_VERSION;
        if to > 0 && version < needed {
            return Err(ChangeRefused::VersionTooLow { version, needed });
        }
        Ok((membership.app_version() < to).then(|| membership.clone().with_app_version(to)))
    }

    /// Whether the last membership that is known to be committed requires the cluster's token. Memberships from
    /// before this node's admission do not count: a new node that replays them must not reject its leader over
    /// a requirement that has since been lifted.
    pub fn requires_token(&self) -> bool {
        let committed = &self.state.memberships[0].membership;
        committed.requires_token() && (committed.knows(&self.config.replica) || self.is_removed())
    }

    fn plan_token_required(
        &self,
        required: bool,
        preconditions: &[ChangePrecondition<NID>],
    ) -> Planned<NID, N> {
        self.may_change()?;
        self.check_preconditions(preconditions)?;
        let membership = &self.membership().membership;
        let version = membership.version();
        let needed = ClusterVersion::TOKEN;
        if required && version < needed {
            return Err(ChangeRefused::VersionTooLow { version, needed });
        }
        Ok((membership.requires_token() != required)
            .then(|| membership.clone().with_token_required(required)))
    }

    /// The membership with the raised version, or `None` if there is nothing to raise. `agreed` is the version
    /// that the founding members reported during bootstrap.
    fn plan_version(
        &self,
        to: Option<ClusterVersion>,
        known: &BTreeMap<NID, ClusterVersion>,
        agreed: Option<ClusterVersion>,
    ) -> Planned<NID, N> {
        let leader = self.may_change()?;
        let membership = &self.membership().membership;
        let reported = self.reported_versions(leader, known, agreed);
        let common = reported.values().flatten().copied().fold(ClusterVersion::NEWEST, ClusterVersion::min);
        let current = membership.version();
        let is_up_to_date = match to {
            Some(to) => current >= to,
            None => {
                current == ClusterVersion::NEWEST
                    || (current >= common && reported.values().all(Option::is_some))
            }
        };
        if is_up_to_date {
            return Ok(None);
        }
        let to = to.unwrap_or(common.max(current));
        if to > ClusterVersion::NEWEST {
            return Err(ChangeRefused::UnknownVersion { to });
        }
        let mut behind = reported;
        behind.retain(|_, version| *version < Some(to));
        if !behind.is_empty() {
            return Err(ChangeRefused::MembersBehind { to, behind });
        }
        Ok(Some(membership.clone().with_version(to)))
    }

    /// The newest version that each other member supports. `None` if it has reported none or is not responding,
    /// unless it is a founding member that `agreed` covers.
    fn reported_versions(
        &self,
        leader: &Leader<NID, N>,
        known: &BTreeMap<NID, ClusterVersion>,
        agreed: Option<ClusterVersion>,
    ) -> BTreeMap<NID, Option<ClusterVersion>> {
        let mut versions = BTreeMap::new();
        for (id, member) in self.membership().membership.nodes() {
            if *id == self.id() {
                continue;
            }
            let is_founder = member.admitted.index == 0;
            let is_reachable = leader.followers.get(id).is_some_and(|follower| follower.reachable);
            let reported = known.get(id).copied();
            let version = match agreed {
                Some(agreed) if is_founder => Some(reported.unwrap_or(agreed)),
                _ if is_reachable => reported,
                _ => None,
            };
            versions.insert(*id, version);
        }
        versions
    }

    /// Appends the first membership of the change that `token` requested, or answers why there is no change. If
    /// there is nothing to change, or the change names an unknown node, the answer waits until a quorum has
    /// confirmed this leader.
    pub(super) fn begin_or_refuse(&mut self, now: Timestamp, token: u64, planned: Planned<NID, N>) {
        let membership = match planned {
            Ok(Some(membership)) => membership,
            Ok(None) => {
                let stated = self.membership().log_id.expect("a leader's membership is stated by an entry");
                return self.wait_for_quorum(now, Readers::Unchanged(token, stated));
            }
            Err(ChangeRefused::Invalid(InvalidChange::UnknownNode { id })) => {
                return self.wait_for_quorum(now, Readers::UnknownNode(token, id));
            }
            Err(refused) => return self.respond(token, Reply::Membership(Err(refused))),
        };
        if let Role::Leader(leader) = &mut self.state.role {
            leader.change = Some(token);
        }
        self.append_membership(now, membership);
    }

    /// The membership with which `change` begins; `None` if there is nothing to change.
    pub(super) fn plan_change(
        &self,
        now: Timestamp,
        change: &MembershipChange<NID, N>,
        preconditions: &[ChangePrecondition<NID>],
    ) -> Planned<NID, N> {
        self.active_leader()?;
        self.check_preconditions(preconditions)?;
        self.may_change()?;
        let stored = self.membership();
        let Some(changed) =
            stored.membership.changed(change, self.next_log_id()).map_err(ChangeRefused::Invalid)?
        else {
            return Ok(None);
        };
        match changed.joining_voters().into_iter().find(|id| !self.is_caught_up(now, id)) {
            Some(id) => Err(self.not_caught_up(id)),
            None => Ok(Some(changed)),
        }
    }

    /// The leader's state. Fails if this node is not the leader, or is transferring its leadership.
    fn active_leader(&self) -> Result<&Leader<NID, N>, ChangeRefused<NID>> {
        let Role::Leader(leader) = &self.state.role else {
            return Err(ChangeRefused::NotLeader { leader: self.leader() });
        };
        match &leader.transfer {
            Some(transfer) => Err(ChangeRefused::Transferring { to: transfer.to }),
            None => Ok(leader),
        }
    }

    /// The leader's state, if a membership change may start. That requires four things: the leader's first entry
    /// is committed, the current membership is committed, it is uniform, and no caller's change is waiting for
    /// its voters to respond.
    fn may_change(&self) -> Result<&Leader<NID, N>, ChangeRefused<NID>> {
        let leader = self.active_leader()?;
        if self.state.committed < Some(leader.first_own) {
            return Err(ChangeRefused::NotReady);
        }
        let stored = self.membership();
        if stored.membership.is_joint() || stored.log_id > self.state.committed {
            let log_id = stored.log_id.expect("a membership that is not committed is stated by an entry");
            let voters = stored.membership.voters().last().cloned().unwrap_or_default();
            return Err(ChangeRefused::InProgress { log_id, voters });
        }
        if let Some(asked) = leader.asked.as_ref().filter(|asked| asked.token.is_some()) {
            let log_id = stored.log_id.expect("a leader's membership is stated by an entry");
            let voters = asked.voters.last().cloned().unwrap_or_default();
            return Err(ChangeRefused::InProgress { log_id, voters });
        }
        Ok(leader)
    }

    fn check_preconditions(
        &self,
        preconditions: &[ChangePrecondition<NID>],
    ) -> Result<(), ChangeRefused<NID>> {
        let membership = self.membership().log_id;
        let last_log = self.state.log.last();
        let leader = self.state.vote.leader_id();
        let broken = preconditions.iter().find(|expected| match expected {
            ChangePrecondition::Membership(log_id) => membership != Some(*log_id),
            ChangePrecondition::LastLog(log_id) => last_log != Some(*log_id),
            ChangePrecondition::Leader(id) => leader != *id,
        });
        match broken {
            Some(expected) => {
                Err(ChangeRefused::Precondition { expected: *expected, membership, last_log, leader })
            }
            None => Ok(()),
        }
    }

    fn not_caught_up(&self, id: NID) -> ChangeRefused<NID> {
        let follower = match &self.state.role {
            Role::Leader(leader) => leader.followers.get(&id),
            _ => None,
        };
        ChangeRefused::NotCaughtUp {
            id,
            matched: follower.and_then(|follower| follower.matched.index()),
            last: self.state.log.last().index(),
            reachable: follower.is_some_and(|follower| follower.reachable),
        }
    }

    /// The log id of the leader's next entry.
    fn next_log_id(&self) -> LogId<NID> {
        LogId { leader_id: self.state.vote.leader_id(), index: self.state.log.last().next_index() }
    }

    /// Appends a membership. It takes effect immediately: the leader replicates to its nodes, and its voters
    /// form the quorum.
    pub(super) fn append_membership(&mut self, now: Timestamp, membership: Membership<NID, N>) {
        // A pending liveness check for a promotion was based on the previous membership.
        self.take_asked_change();
        let before = self.membership().membership.clone();
        let log_id = self.next_log_id();
        self.append_own(log_id, OwnPayload::Membership(membership));
        self.update_replications(now, &before);
        self.push(Command::ReplicateInputEntries { last: log_id });
        // With fewer voters, entries may be committed that were not committed before.
        self.advance_leader_commit(now);
    }

    /// Starts and stops replication tasks after the membership has changed from `before`. A node whose address
    /// or store has changed gets a new task. All other tasks continue.
    pub(super) fn update_replications(&mut self, now: Timestamp, before: &Membership<NID, N>) {
        let me = self.id();
        let stored = self.membership().clone();
        let last = self.state.log.last();
        let log_end = last.next_index();
        let mut session = self.state.session;
        self.timing.leader.spare_followers.include_now(now);
        let mut start = Vec::new();
        let mut stop = Vec::new();
        let Role::Leader(leader) = &mut self.state.role else { return };
        for (id, member) in stored.membership.nodes().iter().filter(|(id, _)| **id != me) {
            let moved = before.nodes().get(id).is_some_and(|known| known.node != member.node);
            match leader.followers.get_mut(id).filter(|known| known.store_id == member.store_id) {
                Some(known) if known.leaving.is_none() && !moved => continue,
                Some(known) => {
                    stop.push(known.session);
                    session += 1;
                    known.session = session;
                    known.leaving = None;
                    if moved {
                        // The leader must probe the log at the new address. What is committed stays committed.
                        known.matched = None;
                        known.needed = 0;
                        known.caught_up = false;
                    }
                }
                None => {
                    session += 1;
                    let new = Follower::new(member.store_id, session);
                    stop.extend(leader.followers.insert(*id, new).map(|old| old.session));
                    self.timing.leader.confirmed_at.remove(id);
                    self.timing.leader.promised_until.remove(id);
                    self.timing.leader.transferred_at.remove(id);
                    self.timing.leader.catch_up_rounds.insert(*id, CatchUpRound { began: now, end: log_end });
                }
            }
            self.timing.leader.leaving.remove(id);
            start.push(target(*id, member, session, last));
        }
        for (id, follower) in &mut leader.followers {
            if follower.leaving.is_none() && !stored.membership.nodes().contains_key(id) {
                let stated = stored.log_id.expect("a membership that removes a node is stated by an entry");
                follower.leaving = Some(Leaving { stated, position: None });
                self.timing.leader.leaving.insert(*id, now + self.config.removed_node_timeout);
            }
        }
        self.state.session = session;
        // Tasks stop here only if another one replaces them. A removed node still gets entries until it knows
        // of its removal.
        if !start.is_empty() {
            self.push(Command::RebuildReplications { start, stop });
        }
    }

    /// Called when entries were committed. Takes the next step of a change under way, answers its caller when
    /// it is finished, and then deals with removed nodes. If this node itself was removed, it steps down.
    pub(super) fn settle_change(&mut self, now: Timestamp) {
        let committed = self.state.committed;
        let stored = self.membership();
        let Role::Leader(leader) = &self.state.role else { return };
        if stored.log_id > committed || committed < Some(leader.first_own) {
            return;
        }
        if let Some(finished) = stored.membership.finished() {
            return self.append_membership(now, finished);
        }
        let stated = stored.log_id.expect("a leader's membership is stated by an entry");
        let me = self.id();
        // A leader that is no longer a voter must hand over.
        let leads_on = stored.membership.is_voter(&me);
        if let Role::Leader(leader) = &mut self.state.role
            && let Some(token) = leader.change.take()
        {
            self.respond(token, Reply::Membership(Ok(stated)));
        }
        if !leads_on {
            return self.leave_to_the_best(now);
        }
        self.stop_replicating_to_removed(now);
        self.consider_promotion(now);
    }

    /// A removed leader stays in charge until its removal is committed. Then it tells the most up-to-date voter
    /// to campaign immediately, and steps down.
    fn leave_to_the_best(&mut self, now: Timestamp) {
        let membership = &self.membership().membership;
        let Role::Leader(leader) = &self.state.role else { return };
        let voters = leader.followers.iter().filter(|(id, _)| membership.is_voter(id));
        let best = voters.max_by_key(|(_, follower)| (follower.reachable, follower.matched.next_index()));
        let best = best.and_then(|(id, _)| Some((*id, membership.nodes().get(id)?.node.clone())));
        if let Some((to, node)) = best {
            let request = TimeoutNowRequest {
                from: self.config.replica,
                admitted: self.admitted(),
                vote: self.state.vote,
                last_log_id: self.state.committed,
            };
            self.push(Command::SendTimeoutNow { to, node, request });
        }
        self.step_down(now, StepDown::Removed);
    }

    /// Stops replicating to removed nodes that know of their removal. For that, the removal must be committed,
    /// and the node must have its entry and have confirmed a position that was drawn afterwards.
    pub(super) fn stop_replicating_to_removed(&mut self, now: Timestamp) {
        let committed = self.state.committed;
        let Role::Leader(leader) = &mut self.state.role else { return };
        if leader.followers.values().all(|follower| follower.leaving.is_none()) {
            return;
        }
        let mut stop = Vec::new();
        let mut to_notify = Vec::new();
        leader.followers.retain(|id, follower| {
            let Some(leaving) = &follower.leaving else { return true };
            let has_removal =
                follower.matched.next_index() > leaving.stated.index && committed >= Some(leaving.stated);
            let has_confirmed = leaving.position.is_some_and(|position| follower.confirmed >= position);
            if has_removal && has_confirmed {
                stop.push(follower.session);
                self.timing.leader.leaving.remove(id);
                return false;
            }
            if has_removal && leaving.position.is_none() {
                to_notify.push(*id);
            }
            true
        });
        if !stop.is_empty() {
            self.push(Command::RebuildReplications { start: Vec::new(), stop });
        }
        if to_notify.is_empty() {
            return;
        }
        let position = self.draw_position(now);
        if let Role::Leader(leader) = &mut self.state.role {
            for (id, follower) in &mut leader.followers {
                if to_notify.contains(id)
                    && let Some(leaving) = &mut follower.leaving
                {
                    leaving.position = Some(position);
                }
            }
        }
        self.push(Command::SendHeartbeat { position });
    }

    /// Ends the replication to removed nodes that have not acknowledged their removal in time.
    pub(super) fn expire_leaving(&mut self, now: Timestamp) {
        let leaving = &mut self.timing.leader.leaving;
        let late: Vec<NID> =
            leaving.iter().filter(|(_, deadline)| **deadline <= now).map(|(id, _)| *id).collect();
        if late.is_empty() {
            return;
        }
        leaving.retain(|id, _| !late.contains(id));
        let Role::Leader(leader) = &mut self.state.role else { return };
        let stop = late.iter().filter_map(|id| leader.followers.remove(id)).map(|follower| follower.session);
        let stop = stop.collect();
        self.push(Command::RebuildReplications { start: Vec::new(), stop });
    }

    /// Checks whether the catch-up round of a follower is over, and begins the next one. Called when the
    /// follower's task has reported.
    pub(super) fn update_catch_up_round(&mut self, now: Timestamp, id: NID) {
        let end = self.state.log.last().next_index();
        let limit = self.config.election_timeout_min;
        let Role::Leader(leader) = &mut self.state.role else { return };
        let Some(follower) = leader.followers.get_mut(&id) else { return };
        let round = self.timing.leader.catch_up_rounds.entry(id).or_insert(CatchUpRound { began: now, end });
        if follower.matched.next_index() >= round.end {
            follower.caught_up = now.since(round.began) <= limit;
            *round = CatchUpRound { began: now, end };
        }
    }

    /// Whether a learner may become a voter. It must be responding, and either have the whole log or keep up
    /// with new entries (thesis 4.2.1).
    fn is_caught_up(&self, now: Timestamp, id: &NID) -> bool {
        let Role::Leader(leader) = &self.state.role else { return false };
        let Some(follower) = leader.followers.get(id).filter(|follower| follower.reachable) else {
            return false;
        };
        let in_time = self
            .timing
            .leader
            .catch_up_rounds
            .get(id)
            .is_some_and(|round| now.since(round.began) <= self.config.election_timeout_min);
        follower.matched == self.state.log.last() || (follower.caught_up && in_time)
    }

    /// Promotes the learners that are marked for automatic promotion, if they have caught up, no other change is
    /// in progress and the voters respond. The mark is in the log, so every leader knows about it.
    pub(super) fn consider_promotion(&mut self, now: Timestamp) {
        let membership = &self.membership().membership;
        if self.timing.leader.asked.is_some() || !membership.has_learner_to_promote() {
            return;
        }
        let marked = membership.nodes().iter().filter(|(_, member)| member.promote);
        let ready: BTreeSet<NID> =
            marked.filter(|(id, _)| self.is_caught_up(now, id)).map(|(id, _)| *id).collect();
        if ready.is_empty() {
            return;
        }
        // While another change is under way, this is refused. The next report tries again.
        let change = MembershipChange::AddVoters(ready);
        if let Ok(Some(changed)) = self.plan_change(now, &change, &[]) {
            self.ask_voters(now, changed.voters().to_vec(), None, change, Vec::new());
        }
    }
}

impl<NID: NodeId> Follower<NID> {
    /// A follower of which nothing is known. Until it reports, it may need the whole log.
    pub(super) fn new(store_id: crate::StoreId, session: u64) -> Self {
        Self {
            store_id,
            session,
            matched: None,
            confirmed: 0,
            needed: 0,
            after_snapshot: false,
            reachable: true,
            caught_up: false,
            leaving: None,
        }
    }
}

/// The replication task for a member.
pub(super) fn target<NID: NodeId, N: Node>(
    id: NID,
    member: &Member<NID, N>,
    session: u64,
    last: Option<LogId<NID>>,
) -> ReplicationTarget<NID, N> {
    let replica = Replica { node_id: id, store_id: member.store_id };
    ReplicationTarget { replica, node: member.node.clone(), session, last }
}
