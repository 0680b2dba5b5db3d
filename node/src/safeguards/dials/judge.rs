//! Decides whether a leader hands over because the others cannot dial it, and to whom. Without I/O.
//!
//! A leader hands over if voters that are a quorum without it have failed to dial it for five seconds, and
//! have just connected to the target. So a fault of one follower moves nothing, nor does one that concerns
//! all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_engine::{Backoff, Timestamp};

use super::knowledge::ReportedDials;
use crate::base::sets::is_quorum;
use crate::peers::report::Dial;

/// How long a voter must have failed to dial the leader.
const FAILING_FOR: Duration = Duration::from_secs(5);
/// A node hands a group over at most once in this time.
const ONCE_IN: Duration = Duration::from_secs(60);
/// The pause after the first transfer that has failed. It doubles up to [`ONCE_IN`], because writes wait
/// during each attempt.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Why a leader stays, although voters cannot dial it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WhyStillLeads {
    TooFew,
    NoTarget,
    Lately,
    TransferFailed,
}

impl WhyStillLeads {
    /// Completes "it still leads, because".
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::TooFew => "the affected voters are not a quorum",
            Self::NoTarget => "no quorum of them can connect to another voter either",
            Self::Lately => "it last transferred leadership less than a minute ago",
            Self::TransferFailed => "the leadership transfer failed and will be retried",
        }
    }
}

/// The nodes that have long failed to dial this one, each with the nodes to which it has just connected.
pub(super) struct Complaints(BTreeMap<u64, BTreeSet<u64>>);

impl Complaints {
    /// The complaints about the node `me`. Only dials count that have ended no longer than `just` ago, plus
    /// the time that a round of their node takes.
    pub(super) fn about(
        me: u64,
        heard: &BTreeMap<u64, ReportedDials>,
        now: Timestamp,
        just: Duration,
    ) -> Self {
        let complaints = heard.iter().filter_map(|(id, ReportedDials { at, dials, round })| {
            let is_new = |dial: &Dial| dial.age.saturating_add(now.since(*at)) <= just.saturating_add(*round);
            dials.get(&me).filter(|dial| is_new(dial) && dial.failing_for >= FAILING_FOR)?;
            let connected = dials.iter().filter(|(_, dial)| is_new(dial) && dial.connected);
            Some((*id, connected.map(|(to, _)| *to).chain([*id]).collect()))
        });
        Self(complaints.collect())
    }

    /// Those of these voters that complain.
    pub(super) fn among(&self, voter_sets: &[BTreeSet<u64>]) -> BTreeSet<u64> {
        voter_sets.iter().flatten().filter(|id| self.0.contains_key(id)).copied().collect()
    }

    /// The nodes that may take over a group with these voters. There is at least one.
    pub(super) fn targets(&self, voter_sets: &[BTreeSet<u64>]) -> Result<Vec<u64>, WhyStillLeads> {
        if !is_quorum(voter_sets, |id| self.0.contains_key(&id)) {
            return Err(WhyStillLeads::TooFew);
        }
        let reach = |id: u64, to: &u64| self.0.get(&id).is_some_and(|connected| connected.contains(to));
        // During a change of members, a voter of only the first set is about to leave.
        let staying = voter_sets.last().into_iter().flatten().copied();
        let targets: Vec<u64> = staying.filter(|to| is_quorum(voter_sets, |id| reach(id, to))).collect();
        if targets.is_empty() { Err(WhyStillLeads::NoTarget) } else { Ok(targets) }
    }
}

/// The last transfer of each group that this node has lately tried to hand over.
#[derive(Default)]
pub(super) struct Transfers(BTreeMap<u64, Transfer>);

struct Transfer {
    /// When it has ended; until then, when it has begun.
    at: Timestamp,
    /// The term in which this node led. If it still leads in that term, the transfer has failed.
    term: u64,
    /// How many have failed before.
    failed: u32,
    /// How long the next attempt waits, if this one has failed.
    pause: Duration,
    later_pauses: Backoff,
}

impl Transfers {
    /// Chooses one of `targets` for a group that this node leads in `term`, and notes that the transfer
    /// begins. Groups are spread over the targets, and after a failure the next one is tried.
    pub(super) fn begin(
        &mut self,
        now: Timestamp,
        group: u64,
        term: u64,
        targets: &[u64],
    ) -> Result<u64, WhyStillLeads> {
        let (failed, mut pauses) = match self.0.get(&group) {
            Some(last) if last.term == term && now.since(last.at) < last.pause => {
                return Err(WhyStillLeads::TransferFailed);
            }
            Some(last) if last.term == term => (last.failed.saturating_add(1), last.later_pauses.clone()),
            Some(last) if now.since(last.at) < ONCE_IN => return Err(WhyStillLeads::Lately),
            _ => (0, Backoff::new(RETRY_AFTER, ONCE_IN)),
        };
        let turn = group
            .wrapping_add(failed.into())
            .checked_rem(targets.len() as u64)
            .ok_or(WhyStillLeads::NoTarget)?;
        self.0.insert(
            group,
            Transfer { at: now, term, failed, pause: pauses.next_pause(), later_pauses: pauses },
        );
        Ok(targets[turn as usize])
    }

    /// The transfer of `group` has ended, with or without success.
    pub(super) fn end(&mut self, now: Timestamp, group: u64) {
        if let Some(transfer) = self.0.get_mut(&group) {
            transfer.at = now;
        }
    }

    /// Keeps a transfer beyond the longest pause, or the pauses would begin again with the shortest.
    pub(super) fn forget_old(&mut self, now: Timestamp) {
        self.0.retain(|_, last| now.since(last.at) < 2 * ONCE_IN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUST: Duration = Duration::from_secs(5);

    fn at(seconds: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(seconds)
    }

    fn dial(connected: bool, age: u64, failing_for: u64) -> Dial {
        Dial { connected, age: Duration::from_secs(age), failing_for: Duration::from_secs(failing_for) }
    }

    /// A node, for how many seconds it has failed to dial node 1, and the nodes to which it has connected. It
    /// has failed to dial all others.
    type Said = (u64, u64, &'static [u64]);

    fn heard(said: &[Said]) -> BTreeMap<u64, ReportedDials> {
        let of = |&(id, failing_for, connected): &Said| {
            let others = (2..=6).filter(|to| *to != id).map(|to| (to, dial(connected.contains(&to), 0, 0)));
            let dials = others.chain([(1, dial(failing_for == 0, 0, failing_for))]).collect();
            (id, ReportedDials { at: at(100), dials, round: Duration::ZERO })
        };
        said.iter().map(of).collect()
    }

    fn targets(
        voters: &[&[u64]],
        heard: &BTreeMap<u64, ReportedDials>,
        now: u64,
    ) -> Result<Vec<u64>, WhyStillLeads> {
        let voter_sets: Vec<BTreeSet<u64>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        Complaints::about(1, heard, at(now), JUST).targets(&voter_sets)
    }

    #[test]
    fn the_leader_hands_over_if_a_quorum_cannot_dial_it_and_can_dial_the_target() {
        use WhyStillLeads::{NoTarget, TooFew};
        type Row =
            (&'static str, &'static [&'static [u64]], &'static [Said], Result<&'static [u64], WhyStillLeads>);
        const THREE: &[&[u64]] = &[&[1, 2, 3]];
        const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];
        const JOINT: &[&[u64]] = &[&[1, 2, 3], &[1, 3, 4]];
        let table: [Row; 15] = [
            ("all is well", THREE, &[(2, 0, &[]), (3, 0, &[])], Err(TooFew)),
            ("both followers fail", THREE, &[(2, 5, &[3]), (3, 5, &[2])], Ok(&[2, 3])),
            ("one not for long", THREE, &[(2, 5, &[3]), (3, 4, &[2])], Err(TooFew)),
            ("one follower fails", THREE, &[(2, 60, &[3]), (3, 0, &[2])], Err(TooFew)),
            ("the other reports nothing", THREE, &[(2, 60, &[3])], Err(TooFew)),
            ("the other is a learner", THREE, &[(2, 5, &[3, 6]), (6, 5, &[2, 3])], Err(TooFew)),
            ("nobody can be dialled", THREE, &[(2, 5, &[]), (3, 5, &[])], Err(NoTarget)),
            ("only a learner can", THREE, &[(2, 5, &[6]), (3, 5, &[6])], Err(NoTarget)),
            ("one follower can", THREE, &[(2, 5, &[3]), (3, 5, &[])], Ok(&[3])),
            ("two voters", &[&[1, 2]], &[(2, 60, &[])], Err(TooFew)),
            ("three of five", FIVE, &[(2, 5, &[3, 5]), (3, 5, &[2, 5]), (4, 5, &[2, 5])], Ok(&[2, 5])),
            ("two of five", FIVE, &[(2, 5, &[3]), (3, 5, &[2]), (4, 0, &[2, 3])], Err(TooFew)),
            (
                "not the same three",
                FIVE,
                &[(2, 5, &[]), (3, 5, &[2]), (4, 5, &[]), (5, 0, &[2])],
                Err(NoTarget),
            ),
            ("one of two voter sets", JOINT, &[(2, 5, &[3]), (3, 5, &[2])], Err(TooFew)),
            ("both sets", JOINT, &[(2, 5, &[3, 4]), (3, 5, &[2, 4]), (4, 5, &[2, 3])], Ok(&[3, 4])),
        ];
        for (name, voters, said, expected) in table {
            assert_eq!(targets(voters, &heard(said), 100), expected.map(<[u64]>::to_vec), "{name}");
        }
    }

    #[test]
    fn a_dial_counts_only_while_it_and_its_report_are_new() {
        let (voters, mut heard): (&[&[u64]], _) = (&[&[1, 2, 3]], heard(&[(2, 5, &[3]), (3, 5, &[2])]));
        assert_eq!(targets(voters, &heard, 105), Ok(vec![2, 3]));
        assert_eq!(targets(voters, &heard, 106), Err(WhyStillLeads::TooFew));
        heard.get_mut(&2).unwrap().dials.insert(3, dial(true, 3, 0));
        assert_eq!(targets(voters, &heard, 103), Ok(vec![2]));
    }

    #[test]
    fn the_dials_of_a_node_with_slow_rounds_count_until_it_can_have_repeated_them() {
        let (voters, mut heard): (&[&[u64]], _) = (&[&[1, 2, 3]], heard(&[(2, 20, &[3]), (3, 20, &[2])]));
        let slow = heard.get_mut(&2).unwrap();
        slow.round = Duration::from_secs(20);
        slow.dials.insert(1, dial(false, 22, 20));
        assert_eq!(targets(voters, &heard, 103), Ok(vec![2, 3]));
        assert_eq!(targets(voters, &heard, 104), Err(WhyStillLeads::TooFew));
    }

    #[test]
    fn a_group_is_handed_over_at_most_once_a_minute_and_a_failed_transfer_is_repeated_with_another_target() {
        let mut transfers = Transfers::default();
        // The second, the group, the term in which the node leads it, and the decision.
        for (now, group, term, expected) in [
            (0, 0, 1, Ok(2)),
            (0, 7, 1, Ok(3)),
            (4, 0, 1, Err(WhyStillLeads::TransferFailed)),
            (5, 0, 1, Ok(3)),
            (6, 7, 3, Err(WhyStillLeads::Lately)),
            (59, 7, 3, Err(WhyStillLeads::Lately)),
            (60, 7, 3, Ok(3)),
            (64, 0, 3, Err(WhyStillLeads::Lately)),
            (65, 0, 3, Ok(2)),
        ] {
            assert_eq!(transfers.begin(at(now), group, term, &[2, 3]), expected, "group {group} at {now}");
            transfers.forget_old(at(now));
        }
        transfers.forget_old(at(185));
        assert!(transfers.0.is_empty());
    }

    #[test]
    fn the_pause_after_a_failed_transfer_begins_at_its_end_and_doubles_up_to_a_minute() {
        let (mut transfers, mut now, mut pauses) = (Transfers::default(), 0, Vec::new());
        transfers.begin(at(now), 0, 1, &[2]).unwrap();
        for _ in 0..40 {
            let ended = now + 7;
            transfers.end(at(ended), 0);
            let mut begins = |second: &u64| {
                transfers.forget_old(at(*second));
                transfers.begin(at(*second), 0, 1, &[2]).is_ok()
            };
            now = (ended..ended + 100).find(&mut begins).unwrap();
            pauses.push(now - ended);
        }
        assert_eq!(pauses[..4], [5, 10, 20, 40]);
        assert_eq!(pauses[4..], [60; 36]);
    }
}
