//! Carries out the faults of the plan.

use std::time::Duration;

use openraft_adapters::simulation::sleep;
use rand::Rng;
use rand::seq::SliceRandom;

use super::cluster::Cluster;
use super::coverage::Reached;
use super::plan::{Fault, Kind};
use super::settings::Drift;
use super::subject::Subject;
use super::trace::Event;

/// How long the cluster has no faults before its leader is cut off. This is enough for an election, and for
/// followers to catch up.
const CALM: Duration = Duration::from_millis(1_000);

impl<S: Subject> Cluster<S> {
    /// Carries out one fault. Returns whether it affected a node.
    pub(super) async fn make(&mut self, fault: &Fault) -> bool {
        let ids = self.ids();
        let one = |of: &[u64]| (!of.is_empty()).then(|| of[fault.pick as usize % of.len()]);
        let up = self.up();
        let (any, running) = (one(&ids).expect("there are nodes"), one(&up));
        // The leader is chosen more often than the others.
        let running = if fault.pick >> 32 & 3 == 0 { self.leader().or(running) } else { running };
        let other =
            one(&ids.iter().copied().filter(|id| *id != any).collect::<Vec<_>>()).expect("there are more");
        let runs = running.map_or_else(|| "nobody".to_owned(), |id| format!("n{id}"));
        let what = format!("{:?} (any: n{any} and n{other}; of those that run: {runs})", fault.kind);
        self.observer.step(Event::Fault { number: fault.number, what });
        match (fault.kind, running) {
            (Kind::Start, _) => {
                let Some(id) = one(&self.down()) else { return false };
                self.start(id).await;
            }
            (Kind::Isolate, _) => {
                self.observer.count(Reached::Partition);
                self.cut_apart(&[any], true);
            }
            (Kind::CutOneWay, _) => {
                self.observer.count(Reached::LinkCutOneWay);
                self.network.cut(any, other);
            }
            (Kind::CutLink, _) => {
                self.observer.count(Reached::LinkCut);
                self.network.cut_both(any, other);
            }
            (Kind::Partition { both }, _) => {
                // Both sides have at least one node.
                let rest = ids.iter().copied().filter(|id| ![any, other].contains(id));
                let side: Vec<u64> =
                    self.chance.draw(|rng| rest.filter(|_| rng.random_bool(0.4)).chain([any]).collect());
                self.observer.count(if both { Reached::Partition } else { Reached::PartitionOneWay });
                self.cut_apart(&side, both);
            }
            (Kind::Forsaken { millis, restart }, _) => {
                return self.forsake(Duration::from_millis(millis), restart).await;
            }
            (Kind::SlowLink, _) => {
                self.observer.count(Reached::SlowLink);
                let times = self.chance.draw(|rng| rng.random_range(10..100));
                self.network.slow(any, other, times);
            }
            (Kind::Links { lose_one_in }, _) => self.network.heal(lose_one_in),
            (Kind::WipeIdle, _) => return self.wipe_idle(any).await,
            (Kind::RotEverywhere, _) => return self.rot_everywhere().await,
            (Kind::Change, _) => self.change(),
            (Kind::Transfer, _) => self.transfer(fault.pick),
            (Kind::Operator, _) => drop(self.repair().await),
            (Kind::RollingRestart, _) => self.rolling_restart().await,
            (_, None) => return false,
            (kind, Some(id)) => return self.hit(kind, id).await,
        }
        true
    }

    /// Carries out a fault that affects one running node.
    async fn hit(&mut self, kind: Kind, id: u64) -> bool {
        match kind {
            Kind::Crash => {
                self.observer.count(Reached::Crash);
                self.crash(id).await;
            }
            Kind::CrashWithin(polls) => {
                self.process(id).into_iter().for_each(|process| process.light_fuse(polls))
            }
            Kind::CrashAndBack => {
                self.observer.count(Reached::Crash);
                self.crash(id).await;
                self.start(id).await;
            }
            Kind::Pause { millis } => {
                self.observer.count(Reached::Pause);
                self.pause(id, Duration::from_millis(millis), false);
            }
            Kind::Suspend { millis } => {
                // A suspended clock exceeds any drift bound, so only runs that allow this suspend nodes.
                if !matches!(self.settings.drift, Drift::Beyond(_)) {
                    return false;
                }
                self.observer.count(Reached::Suspend);
                self.pause(id, Duration::from_millis(millis), true);
            }
            Kind::Stall { millis } => self.disk(id).stall(Duration::from_millis(millis)),
            Kind::WriteError => self.disk(id).fail_writes(),
            Kind::FullDisk { millis } => self.disk(id).fill(Duration::from_millis(millis)),
            Kind::ReadErrors => self.disk(id).fail_reads(2),
            Kind::Rot => {
                if !self.may_destroy(id) {
                    return false;
                }
                let Some(index) = self.disk(id).rot() else { return false };
                self.observer.note(format!("n{id}: the record of entry {index} rots"));
            }
            Kind::RotSnapshot { restart } => {
                if self.is_destroyed(id) || !self.may_destroy(id) || !self.rot_snapshot(id) {
                    return false;
                }
                if restart {
                    self.crash(id).await;
                    self.start(id).await;
                }
            }
            Kind::RotVote => {
                if self.is_destroyed(id) || !self.may_destroy(id) {
                    return false;
                }
                self.crash(id).await;
                self.disk(id).rot_vote();
                self.mark_destroyed(id);
                self.start(id).await;
            }
            Kind::SetBack { restart } => {
                if self.is_destroyed(id) || !self.may_destroy(id) {
                    return false;
                }
                self.mark_destroyed(id);
                if restart {
                    self.crash(id).await;
                    self.disk(id).shorten_log();
                }
                self.disk(id).set_back();
                if restart {
                    self.start(id).await;
                }
            }
            Kind::Wipe => {
                if self.is_destroyed(id) || !self.may_destroy(id) {
                    return false;
                }
                self.observer.count(Reached::Wipe);
                self.wipe(id).await;
            }
            Kind::Snapshot => self.trigger(id, false),
            Kind::Elect => self.trigger(id, true),
            _ => return false,
        }
        true
    }

    /// Damages the record of a different entry on each member, and restarts all of them. So each damaged
    /// entry is intact on all other members.
    async fn rot_everywhere(&mut self) -> bool {
        let Some(newest) = self.newest_membership() else { return false };
        let members = newest.membership.nodes();
        let ids: Vec<u64> = self.ids().into_iter().filter(|id| members.contains_key(id)).collect();
        let whole = ids.len() == members.len()
            && ids.iter().all(|id| newest.membership.knows(&self.replica(*id)) && self.may_destroy(*id));
        if !whole || !self.impaired().is_empty() {
            return false;
        }
        for id in &ids {
            self.crash(*id).await;
        }
        let replayed =
            |id: &u64| self.observer.invariants(|invariants| invariants.replayed(self.replica(*id)));
        let common = ids.iter().map(replayed).reduce(|a, b| a.start.max(b.start)..a.end.min(b.end));
        let common = common.unwrap_or(0..0);
        let enough = common.end.saturating_sub(common.start) >= ids.len() as u64;
        if enough {
            self.observer.count(Reached::RotEverywhere);
            for (id, index) in ids.iter().zip(common) {
                self.observer.note(format!("n{id}: the record of entry {index} rots"));
                self.disk(*id).rot_entry(index);
            }
        }
        for id in ids {
            self.start(id).await;
        }
        enough
    }

    /// Cuts all links from the nodes in `side` to the others, and those back too if `both`.
    pub(super) fn cut_apart(&self, side: &[u64], both: bool) {
        for other in self.ids().into_iter().filter(|id| !side.contains(id)) {
            for one in side {
                self.network.cut(*one, other);
                if both {
                    self.network.cut(other, *one);
                }
            }
        }
    }

    /// Restores all links and waits. Then it cuts off the leader: first from the voters that it does not need
    /// for a quorum, and later from all others.
    async fn forsake(&mut self, later: Duration, restart: bool) -> bool {
        self.network.heal(0);
        sleep(CALM).await;
        let Some((leader, raft)) = self.leader().and_then(|id| Some((id, self.raft(id)?))) else {
            return false;
        };
        let mut voters = raft.metrics().borrow().membership.membership.voter_ids();
        let quorum = voters.len() / 2 + 1;
        voters.remove(&leader);
        let mut voters: Vec<u64> = voters.into_iter().collect();
        self.chance.draw(|rng| voters.shuffle(rng));
        let (last, first) = voters.split_at((quorum - 1).min(voters.len()));
        self.observer.count(Reached::Forsaken);
        first.iter().for_each(|id| self.network.cut_both(leader, *id));
        sleep(later).await;
        self.cut_apart(&[leader], true);
        for id in last {
            if restart && self.is_up(*id) {
                self.hit(Kind::CrashAndBack, *id).await;
            }
        }
        true
    }

    /// A node loses its disk, if no membership that is in force on any node names its store.
    async fn wipe_idle(&mut self, id: u64) -> bool {
        let replica = self.replica(id);
        let memberships = self.memberships();
        let named =
            memberships.is_empty() || memberships.iter().any(|stated| stated.membership.knows(&replica));
        let idle = !named && self.is_up(id);
        if idle {
            self.observer.count(Reached::WipeIdle);
            self.wipe(id).await;
        }
        idle
    }

    /// Restarts the nodes one after another.
    async fn rolling_restart(&mut self) {
        self.observer.count(Reached::RollingRestart);
        for id in self.up() {
            self.crash(id).await;
            sleep(self.chance.micros(10_000, 200_000)).await;
            self.start(id).await;
            sleep(self.chance.micros(100_000, 800_000)).await;
        }
    }
}
