//! Tries the replicas of one group in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_client::api::Effect;
use openraft_client::shared::attempts::{self, Next, Sent};
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use super::{Route, Target};
use crate::base::deadline::RETRY_PAUSE;
use crate::host::replica::Replica;

/// How long a replica is avoided after a failure.
const FAILURE_TTL: Duration = Duration::from_secs(10);

/// The times of recent failures, by node and group. An entry without a group covers any replica on another node.
#[derive(Default)]
pub(crate) struct Failures(Mutex<BTreeMap<(u64, Option<u64>), Timestamp>>);

impl Failures {
    /// Records how a request to the replica of `group` on `node` has failed. `me` is this node.
    pub(crate) fn record(&self, me: u64, (node, group): (u64, u64), effect: Effect, now: Timestamp) {
        // A refusal concerns the request, and every replica would forward to the same overloaded leader.
        if matches!(effect, Effect::NotTaken | Effect::Unknown) {
            let mut failures = self.0.lock();
            failures.insert((node, Some(group)), now);
            if node != me {
                failures.insert((node, None), now);
            }
        }
    }

    /// When the replica last failed, if that was recently.
    pub(crate) fn of(&self, node: u64, group: Option<u64>, now: Timestamp) -> Option<Timestamp> {
        self.0.lock().get(&(node, group)).copied().filter(|failed_at| now < *failed_at + FAILURE_TTL)
    }

    /// Puts the local replica first and those that have failed last, even the local one. The latest failure
    /// comes last.
    pub(crate) fn sort(&self, route: &mut Route, me: u64, now: Timestamp) {
        let group = Some(route.group);
        route.targets.sort_by_cached_key(|Target { node, .. }| {
            (self.of(*node, group, now), self.of(*node, None, now), *node != me)
        });
    }
}

/// One attempt on one replica.
pub(crate) struct Attempt<'a> {
    pub(crate) target: &'a Target,
    /// How many replicas were tried before.
    pub(crate) number: usize,
    /// The time that is left for this and all later attempts.
    pub(crate) left: Duration,
}

/// No replica has answered for the group.
pub(crate) struct Unanswered<E> {
    /// What effect the attempts may have had.
    #[cfg_attr(not(any(feature = "routes", test)), expect(dead_code))]
    pub(crate) sent: Sent,
    /// In order. Empty if there was no replica, or no time.
    pub(crate) errors: Vec<E>,
}

/// Tries each target of `route` at most once and in order, until one answers or a retry is not safe.
pub(crate) async fn try_each<'a, T, E>(
    node: &Replica,
    failures: &Failures,
    route: &'a Route,
    mut sent: Sent,
    limit: Duration,
    ask: impl Fn(Attempt<'a>) -> BoxFuture<'a, Result<T, (Effect, E)>>,
) -> Result<T, Unanswered<E>> {
    let env = &node.host.env;
    let me = node.raft.replica().node_id;
    let end = env.now() + limit;
    let mut errors = Vec::new();
    for (number, target) in route.targets.iter().enumerate() {
        let left = end.since(env.now());
        if !attempts::has_time(sent, limit, left) {
            break;
        }
        let (effect, error) = match ask(Attempt { target, number, left }).await {
            Ok(answer) => return Ok(answer),
            Err(failed) => failed,
        };
        failures.record(me, (target.node, route.group), effect, env.now());
        errors.push(error);
        match attempts::next(sent, effect) {
            Next::Again => env.sleep(RETRY_PAUSE).await,
            Next::AgainInDoubt => sent = Sent::InDoubt,
            Next::Later | Next::LaterOrStop | Next::Stop | Next::StopInDoubt => break,
        }
    }
    Err(Unanswered { sent, errors })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_has_just_failed_is_tried_last_even_the_local_one() {
        let (failures, at) =
            (Failures::default(), |seconds| Timestamp::default() + Duration::from_secs(seconds));
        let order = |group, now| {
            let targets = [1, 2, 3].map(|node| Target { node, address: String::new() }).into();
            let mut route = Route { group, targets, ..Route::default() };
            failures.sort(&mut route, 2, now);
            route.targets.iter().map(|target| target.node).collect::<Vec<_>>()
        };
        failures.record(2, (2, 7), Effect::Refused, at(0));
        assert_eq!(order(7, at(0)), [2, 1, 3]);
        failures.record(2, (2, 7), Effect::NotTaken, at(1));
        assert_eq!([order(7, at(1)), order(8, at(1))], [[1, 3, 2], [2, 1, 3]]);
        failures.record(2, (1, 7), Effect::Unknown, at(2));
        assert_eq!([order(7, at(2)), order(8, at(2))], [[3, 2, 1], [2, 3, 1]]);
        assert_eq!(order(7, at(12)), [2, 1, 3]);
    }
}
