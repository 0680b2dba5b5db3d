//! Decides whether a leader transfers its leadership because the others cannot dial it, and to whom. There is no I/O here.
//!
//! A leader transfers if other voters have failed to dial it for five seconds, have recently connected to the target, and
//! form a quorum without it. So a fault on one follower moves no leadership, and neither does a fault that affects all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_engine::{Backoff, Timestamp};

use super::knowledge::ReportedDials;
use crate::base::sets::is_quorum;
use crate::peers::report::Dial;

/// How long a voter must have been failing to dial the leader before that counts as a complaint.
const MIN_FAILING_TIME: Duration = Duration::from_secs(5);
/// A node transfers the leadership of a group at most once in this time.
const MIN_TRANSFER_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after the first failed transfer. It doubles up to [`MIN_TRANSFER_INTERVAL`], because writes wait during each
/// attempt.
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Why a leader keeps its leadership, although voters cannot dial it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WhyStillLeads {
    TooFewComplaints,
    NoTarget,
    TransferredRecently,
    TransferFailed,
}

impl WhyStillLeads {
    /// Completes "it is still the leader, because".
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::TooFewComplaints => "the affected voters are not a quorum",
            Self::NoTarget => "no quorum of them can connect to another voter either",
            Self::TransferredRecently => "it last transferred leadership less than a minute ago",
            Self::TransferFailed => "the leadership transfer failed and will be retried",
        }
    }
}

/// The peers that have been failing to dial this node for a while.
pub(super) struct Complaints {
    /// For each such peer, the nodes that it can reach: itself, and those that it has recently connected to.
    reachable_from: BTreeMap<u64, BTreeSet<u64>>,
}

impl Complaints {
    /// Collects the complaints about node `me`. A dial counts only if it is no older than `max_age` plus the duration of a
    /// round on the node that made it.
    pub(super) fn about(
        me: u64,
        reports: &BTreeMap<u64, ReportedDials>,
        now: Timestamp,
        max_age: Duration,
    ) -> Self {
        let mut reachable_from = BTreeMap::new();
        for (peer, report) in reports {
            let Some(dial_of_me) = report.dials.get(&me) else { continue };
            if !is_recent(dial_of_me, report, now, max_age) || dial_of_me.failing_for < MIN_FAILING_TIME {
                continue;
            }
            let mut reachable = BTreeSet::from([*peer]);
            for (dialled, dial) in &report.dials {
                if dial.connected && is_recent(dial, report, now, max_age) {
                    reachable.insert(*dialled);
                }
            }
            reachable_from.insert(*peer, reachable);
        }
        Self { reachable_from }
    }

    /// The voters in `voter_sets` that complain.
    pub(super) fn among(&self, voter_sets: &[BTreeSet<u64>]) -> BTreeSet<u64> {
        voter_sets.iter().flatten().copied().filter(|id| self.complains(*id)).collect()
    }

    /// The nodes that may take over a group with these voters. The result is never empty.
    pub(super) fn targets(&self, voter_sets: &[BTreeSet<u64>]) -> Result<Vec<u64>, WhyStillLeads> {
        if !is_quorum(voter_sets, |id| self.complains(id)) {
            return Err(WhyStillLeads::TooFewComplaints);
        }
        let targets: Vec<u64> = staying_voters(voter_sets)
            .filter(|target| is_quorum(voter_sets, |id| self.complains_and_reaches(id, *target)))
            .collect();
        if targets.is_empty() {
            return Err(WhyStillLeads::NoTarget);
        }
        Ok(targets)
    }

    fn complains(&self, id: u64) -> bool {
        self.reachable_from.contains_key(&id)
    }

    fn complains_and_reaches(&self, id: u64, target: u64) -> bool {
        self.reachable_from.get(&id).is_some_and(|reachable| reachable.contains(&target))
    }
}

fn is_recent(dial: &Dial, report: &ReportedDials, now: Timestamp, max_age: Duration) -> bool {
    let age = dial.age.saturating_add(now.since(report.received_at));
    age <= max_age.saturating_add(report.round_duration)
}

/// The voters that are not about to leave. During joint consensus, those are the voters of the last set.
pub(super) fn staying_voters(voter_sets: &[BTreeSet<u64>]) -> impl Iterator<Item = u64> {
    voter_sets.last().into_iter().flatten().copied()
}

/// Limits how often this node tries to transfer each leadership.
#[derive(Default)]
pub(super) struct Transfers {
    /// The latest attempt in each group that has had one recently.
    latest: BTreeMap<u64, Transfer>,
}

struct Transfer {
    /// When it ended or, while it is running, when it began.
    updated_at: Timestamp,
    /// The term in which this node led. If it still leads in that term, the transfer has failed.
    term: u64,
    /// How many attempts in that term failed before this one.
    earlier_failures: u32,
    /// How long the next attempt must wait if this one fails.
    retry_pause: Duration,
    /// The pauses after that one.
    backoff: Backoff,
}

impl Transfers {
    /// Chooses one of `targets` for a group that this node leads in `term`, and records that the transfer begins.
    pub(super) fn begin(
        &mut self,
        now: Timestamp,
        group: u64,
        term: u64,
        targets: &[u64],
    ) -> Result<u64, WhyStillLeads> {
        let mut earlier_failures = 0;
        let mut backoff = Backoff::new(FIRST_RETRY_PAUSE, MIN_TRANSFER_INTERVAL);
        if let Some(previous) = self.latest.get(&group) {
            let elapsed = now.since(previous.updated_at);
            let has_failed = previous.term == term;
            if has_failed {
                if elapsed < previous.retry_pause {
                    return Err(WhyStillLeads::TransferFailed);
                }
                earlier_failures = previous.earlier_failures.saturating_add(1);
                backoff = previous.backoff.clone();
            } else if elapsed < MIN_TRANSFER_INTERVAL {
                return Err(WhyStillLeads::TransferredRecently);
            }
        }

        let target = choose_target(group, earlier_failures, targets).ok_or(WhyStillLeads::NoTarget)?;
        let retry_pause = backoff.next_pause();
        self.latest.insert(group, Transfer { updated_at: now, term, earlier_failures, retry_pause, backoff });
        Ok(target)
    }

    /// Records that the transfer of `group` has ended, successfully or not.
    pub(super) fn end(&mut self, now: Timestamp, group: u64) {
        if let Some(transfer) = self.latest.get_mut(&group) {
            transfer.updated_at = now;
        }
    }

    /// Forgets old transfers. They must be kept beyond the longest pause, or the backoff would restart with the shortest.
    pub(super) fn forget_old(&mut self, now: Timestamp) {
        self.latest.retain(|_, transfer| now.since(transfer.updated_at) < 2 * MIN_TRANSFER_INTERVAL);
    }
}

/// Spreads the groups over the `targets`, and moves on to the next target after each failure.
fn choose_target(group: u64, earlier_failures: u32, targets: &[u64]) -> Option<u64> {
    if targets.is_empty() {
        return None;
    }
    let position = group.wrapping_add(earlier_failures.into()) % targets.len() as u64;
    Some(targets[position as usize])
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_DIAL_AGE: Duration = Duration::from_secs(5);

    fn time(seconds: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(seconds)
    }

    fn dial(connected: bool, age: u64, failing_for: u64) -> Dial {
        Dial { connected, age: Duration::from_secs(age), failing_for: Duration::from_secs(failing_for) }
    }

    /// A node, for how many seconds it has failed to dial node 1, and the nodes to which it has connected. It
    /// has failed to dial all others.
    type Peer = (u64, u64, &'static [u64]);

    fn reports_of(peers: &[Peer]) -> BTreeMap<u64, ReportedDials> {
        let mut reports = BTreeMap::new();
        for &(id, failing_for, connected) in peers {
            let others = (2..=6).filter(|to| *to != id).map(|to| (to, dial(connected.contains(&to), 0, 0)));
            let dials = others.chain([(1, dial(failing_for == 0, 0, failing_for))]).collect();
            reports
                .insert(id, ReportedDials { received_at: time(100), dials, round_duration: Duration::ZERO });
        }
        reports
    }

    fn targets(
        voters: &[&[u64]],
        reports: &BTreeMap<u64, ReportedDials>,
        now: u64,
    ) -> Result<Vec<u64>, WhyStillLeads> {
        let voter_sets: Vec<BTreeSet<u64>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        Complaints::about(1, reports, time(now), MAX_DIAL_AGE).targets(&voter_sets)
    }

    #[test]
    fn the_leader_transfers_if_a_quorum_cannot_dial_it_and_can_dial_the_target() {
        use WhyStillLeads::{NoTarget, TooFewComplaints};
        type Row =
            (&'static str, &'static [&'static [u64]], &'static [Peer], Result<&'static [u64], WhyStillLeads>);
        const THREE: &[&[u64]] = &[&[1, 2, 3]];
        const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];
        const JOINT: &[&[u64]] = &[&[1, 2, 3], &[1, 3, 4]];
        let table: [Row; 15] = [
            ("all is well", THREE, &[(2, 0, &[]), (3, 0, &[])], Err(TooFewComplaints)),
            ("both followers fail", THREE, &[(2, 5, &[3]), (3, 5, &[2])], Ok(&[2, 3])),
            ("one not for long", THREE, &[(2, 5, &[3]), (3, 4, &[2])], Err(TooFewComplaints)),
            ("one follower fails", THREE, &[(2, 60, &[3]), (3, 0, &[2])], Err(TooFewComplaints)),
            ("the other reports nothing", THREE, &[(2, 60, &[3])], Err(TooFewComplaints)),
            ("the other is a learner", THREE, &[(2, 5, &[3, 6]), (6, 5, &[2, 3])], Err(TooFewComplaints)),
            ("nobody can be dialled", THREE, &[(2, 5, &[]), (3, 5, &[])], Err(NoTarget)),
            ("only a learner can", THREE, &[(2, 5, &[6]), (3, 5, &[6])], Err(NoTarget)),
            ("one follower can", THREE, &[(2, 5, &[3]), (3, 5, &[])], Ok(&[3])),
            ("two voters", &[&[1, 2]], &[(2, 60, &[])], Err(TooFewComplaints)),
            ("three of five", FIVE, &[(2, 5, &[3, 5]), (3, 5, &[2, 5]), (4, 5, &[2, 5])], Ok(&[2, 5])),
            ("two of five", FIVE, &[(2, 5, &[3]), (3, 5, &[2]), (4, 0, &[2, 3])], Err(TooFewComplaints)),
            (
                "not the same three",
                FIVE,
                &[(2, 5, &[]), (3, 5, &[2]), (4, 5, &[]), (5, 0, &[2])],
                Err(NoTarget),
            ),
            ("one of two voter sets", JOINT, &[(2, 5, &[3]), (3, 5, &[2])], Err(TooFewComplaints)),
            ("both sets", JOINT, &[(2, 5, &[3, 4]), (3, 5, &[2, 4]), (4, 5, &[2, 3])], Ok(&[3, 4])),
        ];
        for (name, voters, peers, expected) in table {
            assert_eq!(targets(voters, &reports_of(peers), 100), expected.map(<[u64]>::to_vec), "{name}");
        }
    }

    #[test]
    fn a_dial_counts_only_while_it_and_its_report_are_recent() {
        let voters: &[&[u64]] = &[&[1, 2, 3]];
        let mut reports = reports_of(&[(2, 5, &[3]), (3, 5, &[2])]);
        assert_eq!(targets(voters, &reports, 105), Ok(vec![2, 3]));
        assert_eq!(targets(voters, &reports, 106), Err(WhyStillLeads::TooFewComplaints));
        reports.get_mut(&2).unwrap().dials.insert(3, dial(true, 3, 0));
        assert_eq!(targets(voters, &reports, 103), Ok(vec![2]));
    }

    #[test]
    fn the_dials_of_a_node_with_slow_rounds_count_until_it_can_have_repeated_them() {
        let voters: &[&[u64]] = &[&[1, 2, 3]];
        let mut reports = reports_of(&[(2, 20, &[3]), (3, 20, &[2])]);
        let slow = reports.get_mut(&2).unwrap();
        slow.round_duration = Duration::from_secs(20);
        slow.dials.insert(1, dial(false, 22, 20));
        assert_eq!(targets(voters, &reports, 103), Ok(vec![2, 3]));
        assert_eq!(targets(voters, &reports, 104), Err(WhyStillLeads::TooFewComplaints));
    }

    #[test]
    fn a_leadership_is_transferred_at_most_once_a_minute_and_a_failed_transfer_is_retried_with_another_target()
     {
        let mut transfers = Transfers::default();
        // The second, the group, the term in which the node leads it, and the decision.
        for (now, group, term, expected) in [
            (0, 0, 1, Ok(2)),
            (0, 7, 1, Ok(3)),
            (4, 0, 1, Err(WhyStillLeads::TransferFailed)),
            (5, 0, 1, Ok(3)),
            (6, 7, 3, Err(WhyStillLeads::TransferredRecently)),
            (59, 7, 3, Err(WhyStillLeads::TransferredRecently)),
            (60, 7, 3, Ok(3)),
            (64, 0, 3, Err(WhyStillLeads::TransferredRecently)),
            (65, 0, 3, Ok(2)),
        ] {
            assert_eq!(transfers.begin(time(now), group, term, &[2, 3]), expected, "group {group} at {now}");
            transfers.forget_old(time(now));
        }
        transfers.forget_old(time(185));
        assert!(transfers.latest.is_empty());
    }

    #[test]
    fn the_pause_after_a_failed_transfer_begins_at_its_end_and_doubles_up_to_a_minute() {
        let mut transfers = Transfers::default();
        let mut now = 0;
        let mut pauses = Vec::new();
        transfers.begin(time(now), 0, 1, &[2]).unwrap();
        for _ in 0..40 {
            let ended = now + 7;
            transfers.end(time(ended), 0);
            let retried = (ended..ended + 100).find(|second| {
                transfers.forget_old(time(*second));
                transfers.begin(time(*second), 0, 1, &[2]).is_ok()
            });
            now = retried.unwrap();
            pauses.push(now - ended);
        }
        assert_eq!(pauses[..4], [5, 10, 20, 40]);
        assert_eq!(pauses[4..], [60; 36]);
    }
}
