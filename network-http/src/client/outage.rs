//! Decides when to retry an unreachable peer, and what to log: one line when the peer becomes unreachable, and
//! one when it is back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft_adapters::NetworkError;
use openraft_engine::Backoff;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::options::HttpOptions;
use crate::wire::handshake::Refusal;

/// Whether one peer can be reached. Its connections share this value.
pub(crate) struct Outage {
    target: String,
    min: Duration,
    refused: Duration,
    state: Mutex<OutageState>,
    /// The shortest time that the peer took to answer a hello, in microseconds; `u64::MAX` before the first
    /// answer.
    round_trip: AtomicU64,
}

struct OutageState {
    /// The longest pause after the next failure.
    backoff: Backoff,
    /// When the next attempt is allowed, and the error that callers get until then.
    pause: Option<(Instant, NetworkError)>,
    /// How early [`Outage::retry_soon`] may end the pause; `None` unless it follows a failure to connect.
    earliest_retry: Option<Instant>,
    /// The refusal last logged during the current outage, or empty if only a connection failure was logged.
    /// `None` if there is no outage.
    reported: Option<String>,
    /// Why the last attempt to connect failed; `None` if it succeeded.
    trouble: Option<NetworkError>,
    /// The groups whose messages the peer rejects, although it is connected, with the reasons.
    rejected: BTreeMap<u64, NetworkError>,
    /// Adds jitter to the pauses, so that many nodes do not reconnect to a returning peer at the same moment.
    rng: SmallRng,
}

impl Outage {
    pub(crate) fn new(target: String, seed: u64, options: &HttpOptions) -> Self {
        Self {
            target,
            min: options.backoff_min,
            refused: options.refused_backoff,
            state: Mutex::new(OutageState {
                backoff: Backoff::new(options.backoff_min, options.backoff_max),
                pause: None,
                earliest_retry: None,
                reported: None,
                trouble: None,
                rejected: BTreeMap::new(),
                rng: SmallRng::seed_from_u64(seed),
            }),
            round_trip: AtomicU64::new(u64::MAX),
        }
    }

    /// Whether an attempt may be made now.
    ///
    /// # Errors
    /// The error of the last attempt, if it is too soon for another.
    pub(crate) fn gate(&self, now: Instant) -> Result<(), NetworkError> {
        match &self.state.lock().pause {
            Some((until, error)) if now < *until => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Shortens the pause after a connection failure to the minimum, because a caller is waiting for the peer.
    /// The pause counts from the failure, so any number of calls causes at most one attempt per minimum pause.
    pub(crate) fn retry_soon(&self) {
        let mut state = self.state.lock();
        if let Some(earliest) = state.earliest_retry
            && let Some((until, _)) = &mut state.pause
        {
            *until = earliest.min(*until);
        }
    }

    /// A connection was made, and the peer has accepted this node.
    pub(crate) fn up(&self) {
        let mut state = self.state.lock();
        state.backoff.reset();
        state.pause = None;
        state.trouble = None;
        if state.reported.take().is_some() {
            tracing::info!(target = self.target, "the peer is reachable again");
        } else {
            tracing::debug!(target = self.target, "connected to the peer");
        }
    }

    /// The peer answered a hello after this time.
    pub(crate) fn answered_after(&self, time: Duration) {
        self.round_trip.fetch_min(time.as_micros().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The approximate round-trip time, or `None` if the peer has not answered yet.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let micros = self.round_trip.load(Ordering::Relaxed);
        (micros < u64::MAX).then(|| Duration::from_micros(micros))
    }

    /// An attempt to connect failed.
    pub(crate) fn failed(&self, now: Instant, error: &NetworkError) {
        let mut state = self.state.lock();
        let longest = state.backoff.next_pause();
        let pause = longest.mul_f64(state.rng.random_range(0.5..=1.0));
        state.pause = Some((now + pause, error.clone()));
        state.earliest_retry = Some(now + self.min);
        state.trouble = Some(error.clone());
        if state.reported.is_none() {
            state.reported = Some(String::new());
            tracing::warn!(target = self.target, %error, "a peer cannot be reached; will keep retrying");
        } else {
            tracing::debug!(target = self.target, %error, "the peer still cannot be reached");
        }
    }

    /// The peer has refused this node. Returns the error for the caller that wanted the connection.
    pub(crate) fn refused(&self, now: Instant, refusal: Refusal) -> NetworkError {
        let error = NetworkError::Refused { target: self.target.clone(), reason: refusal.reason.clone() };
        let mut state = self.state.lock();
        let shortest = if refusal.lasting { self.refused } else { self.min };
        let pause = shortest.mul_f64(state.rng.random_range(1.0..=2.0));
        state.pause = Some((now + pause, error.clone()));
        state.earliest_retry = None;
        state.trouble = Some(error.clone());
        if state.reported.as_deref() != Some(&*refusal.reason) {
            tracing::warn!(target = self.target, reason = refusal.reason, "a peer refused this node");
            state.reported = Some(refusal.reason);
        }
        error
    }

    /// Why this node cannot exchange messages with the peer; `None` if it can.
    pub(crate) fn trouble(&self) -> Option<NetworkError> {
        let state = self.state.lock();
        state.trouble.clone().or_else(|| state.rejected.values().next().cloned())
    }

    /// Like [`trouble`](Self::trouble), but ignores rejections in other groups.
    pub(crate) fn trouble_of(&self, group: u64) -> Option<NetworkError> {
        let state = self.state.lock();
        state.trouble.clone().or_else(|| state.rejected.get(&group).cloned())
    }

    /// The peer is connected, but rejects the messages of this group.
    pub(crate) fn rejected(&self, group: u64, error: &NetworkError) {
        let mut state = self.state.lock();
        if state.rejected.get(&group) != Some(error) {
            tracing::warn!(target = self.target, group, %error, "a peer is rejecting this node's messages");
            state.rejected.insert(group, error.clone());
        }
    }

    /// The peer accepts the messages of this group again.
    pub(crate) fn accepted_again(&self, group: u64) {
        if self.state.lock().rejected.remove(&group).is_some() {
            tracing::info!(target = self.target, group, "the peer is accepting this node's messages again");
        }
    }

    /// Records that an open connection broke. The next attempt waits briefly: otherwise a peer that accepts
    /// every connection and then breaks it would be retried in a tight loop.
    pub(crate) fn broke(&self, now: Instant, error: &NetworkError) {
        let mut state = self.state.lock();
        let pause = self.min.mul_f64(state.rng.random_range(0.5..=1.0));
        state.pause = Some((now + pause, error.clone()));
        state.earliest_retry = None;
        tracing::debug!(target = self.target, %error, "a connection to the peer broke");
    }
}

/// Whether the peer's replica of one group accepts what this node's replica sends.
pub(crate) struct Acceptance {
    outage: Arc<Outage>,
    group: u64,
    /// The greatest log index that the replica has acknowledged.
    acknowledged: AtomicU64,
    /// Whether it has rejected messages since then.
    rejecting: AtomicBool,
}

impl Drop for Acceptance {
    /// Clears the rejection, which nothing else would do once this node stops sending to the replica, for
    /// example because that has left the group.
    fn drop(&mut self) {
        if *self.rejecting.get_mut() {
            self.outage.state.lock().rejected.remove(&self.group);
        }
    }
}

impl Acceptance {
    pub(crate) fn new(outage: Arc<Outage>, group: u64) -> Self {
        Self { outage, group, acknowledged: AtomicU64::new(0), rejecting: AtomicBool::new(false) }
    }

    /// The replica has rejected a message.
    pub(crate) fn rejected(&self, error: &NetworkError) {
        self.rejecting.store(true, Ordering::Relaxed);
        self.outage.rejected(self.group, error);
    }

    /// The replica has acknowledged the log up to `index`. Only a greater index than before clears a
    /// [rejection](Self::rejected). An equal one shows nothing: after a rejection, the leader probes the log
    /// again, and the replica acknowledges entries that it already had.
    pub(crate) fn acknowledged(&self, index: u64) {
        if self.acknowledged.fetch_max(index, Ordering::Relaxed) < index
            && self.rejecting.swap(false, Ordering::Relaxed)
        {
            self.outage.accepted_again(self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage() -> (Outage, Instant, NetworkError) {
        let options = HttpOptions::default();
        let error = NetworkError::unreachable_because("node 2", "no route");
        (Outage::new("node 2".to_owned(), 1, &options), Instant::now(), error)
    }

    /// The length of the present pause.
    fn pause(outage: &Outage, now: Instant) -> Duration {
        (0..5000)
            .map(Duration::from_millis)
            .find(|after| outage.gate(now + *after).is_ok())
            .expect("a pause of less than five seconds")
    }

    #[test]
    fn pauses_grow_with_failures_up_to_a_bound_and_end_with_success() {
        let (outage, now, error) = outage();
        assert_eq!(pause(&outage, now), Duration::ZERO);
        let pauses: Vec<Duration> = (0..8)
            .map(|_| {
                outage.failed(now, &error);
                assert_eq!(outage.gate(now), Err(error.clone()));
                pause(&outage, now)
            })
            .collect();
        assert!(pauses[0] <= Duration::from_millis(51), "{pauses:?}");
        assert!(pauses[7] >= Duration::from_millis(250), "{pauses:?}");
        assert!(pauses.iter().all(|p| *p <= Duration::from_millis(501)), "{pauses:?}");
        outage.up();
        assert_eq!(pause(&outage, now), Duration::ZERO);
    }

    #[test]
    fn a_replica_that_rejects_what_is_sent_is_in_trouble_until_it_takes_more_than_before() {
        let (outage, _, error) = outage();
        let outage = Arc::new(outage);
        let (one, other) = (Acceptance::new(outage.clone(), 1), Acceptance::new(outage.clone(), 2));
        one.acknowledged(7);
        one.rejected(&error);
        outage.up();
        one.acknowledged(7);
        other.acknowledged(8);
        assert_eq!(outage.trouble(), Some(error));
        one.acknowledged(8);
        assert_eq!(outage.trouble(), None);
    }

    #[test]
    fn a_rejection_is_the_trouble_of_one_group_and_ends_when_nothing_more_is_sent() {
        let (outage, _, error) = outage();
        let outage = Arc::new(outage);
        let seven = Acceptance::new(outage.clone(), 7);
        seven.rejected(&error);
        assert_eq!((outage.trouble_of(0), outage.trouble_of(7)), (None, Some(error)));
        drop(seven);
        assert_eq!(outage.trouble(), None);
    }

    #[test]
    fn a_waiting_caller_shortens_one_pause_to_the_shortest_but_not_that_after_a_refusal() {
        let (outage, now, error) = outage();
        (0..8).for_each(|_| outage.failed(now, &error));
        for _ in 0..3 {
            outage.retry_soon();
            assert_eq!(pause(&outage, now), HttpOptions::default().backoff_min);
        }
        outage.failed(now, &error);
        assert!(pause(&outage, now) >= Duration::from_millis(250));
        outage.refused(now, Refusal { reason: "another cluster".to_owned(), lasting: true });
        outage.retry_soon();
        assert!(pause(&outage, now) >= Duration::from_secs(1));
    }

    #[test]
    fn a_peer_that_is_back_is_in_no_trouble() {
        let (outage, now, error) = outage();
        outage.failed(now, &error);
        assert_eq!(outage.trouble(), Some(error));
        outage.up();
        assert_eq!(outage.trouble(), None);
    }

    #[test]
    fn a_lasting_refusal_pauses_longer_than_one_that_will_pass() {
        let (outage, now, _) = outage();
        outage.refused(now, Refusal { reason: "starting".to_owned(), lasting: false });
        assert!(pause(&outage, now) <= Duration::from_millis(101));
        let error = outage.refused(now, Refusal { reason: "another cluster".to_owned(), lasting: true });
        assert!(pause(&outage, now) >= Duration::from_secs(1));
        assert_eq!(outage.gate(now), Err(error));
    }
}
