//! The lease calls. A renewal is only answered once it is in the log, so every later leader knows of it.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use openraft_node::Consistency;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::{Server, WAIT_TIMEOUT};
use crate::api::{
    Empty, Error, HeaderOnly, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::store::{Action, Caller, Outcome, Renewal, Rights, View};

/// Renewals that arrive within this window are batched into one command.
const BATCH_WINDOW: Duration = Duration::from_millis(3);
const MAX_RENEWALS_PER_COMMAND: usize = 4_096;
const MAX_CONCURRENT_COMMANDS: usize = 32;
/// How many renewals of one stream may be in flight. A client renews all its leases on a single stream.
const MAX_RENEWALS_PER_STREAM: usize = 1_024;

/// A lease id, the caller, and the channel for the resulting revision and time to live.
type Waiting = (i64, Option<Arc<Caller>>, oneshot::Sender<Result<(i64, i64), Error>>);

/// The renewals that wait for their command.
pub(super) struct Renewals {
    sender: mpsc::Sender<Waiting>,
    receiver: Mutex<mpsc::Receiver<Waiting>>,
}

impl Renewals {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_RENEWALS_PER_COMMAND);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl Server {
    /// Grants a lease.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseResponse, Error> {
        let id = if request.id == 0 { self.shared.draw_id() } else { request.id };
        let outcome = self.write(Action::Grant(LeaseGrantRequest { id, ..request })).await?;
        Ok(LeaseResponse { header: self.header(outcome.revision), id, ttl: outcome.ttls[0].clone()? })
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(&self, lease: LeaseId) -> Result<HeaderOnly, Error> {
        let is_stranger = self.lacks_credentials();
        if !is_stranger {
            self.record_revocation(lease.id);
        }
        let revoked = self.write(Action::Revoke(lease.id)).await?;
        if is_stranger {
            self.record_revocation(lease.id);
        }
        Ok(HeaderOnly { header: self.header(revoked.revision) })
    }

    /// Reports the remaining time of a lease, as tracked by this member.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        let budget = self.answer_budget();
        let query = move |view: &View, rights: &Rights| {
            let attached = if keys {
                view.check_lease(id, rights).and_then(|()| view.keys_within(id, budget))
            } else {
                Ok(Vec::new())
            };
            Ok((view.head().revision, view.lease(id)?, attached?))
        };
        let (revision, lease, keys) = match keys {
            true => self.scan_as_caller(Consistency::Linearizable, query).await?,
            false => self.read_as_caller(Consistency::Linearizable, query).await?,
        };
        let left = self.shared.state().deadlines.left(id, self.shared.env.now()).unwrap_or_default();
        let (ttl, granted_ttl) =
            lease.map_or((-1, 0), |lease| (lease.ttl.min(left.as_secs().cast_signed()), lease.ttl));
        Ok(LeaseTimeToLiveResponse { header: self.header(revision), id, ttl, granted_ttl, keys })
    }

    /// Lists the leases in order of expiry. The client must be allowed to read all their keys.
    pub async fn lease_leases(&self, _: Empty) -> Result<LeaseLeasesResponse, Error> {
        let reading = self.scan_as_caller(Consistency::Linearizable, |view, rights| {
            let leases = view.leases()?;
            leases.iter().try_for_each(|lease| view.check_lease(lease.id, rights))?;
            Ok((view.head().revision, leases))
        });
        let (revision, leases) = reading.await?;
        let mut ends: Vec<_> = {
            let deadlines = &self.shared.state().deadlines;
            leases.iter().map(|lease| (deadlines.end(lease.id), lease.id)).collect()
        };
        ends.sort_unstable();
        Ok(LeaseLeasesResponse {
            header: self.header(revision),
            leases: ends.into_iter().map(|(_, id)| LeaseId { id }).collect(),
        })
    }

    /// Renews leases, and answers in the order of the requests.
    pub fn lease_keep_alive(
        self,
        requests: BoxStream<'static, Result<LeaseId, Error>>,
    ) -> BoxStream<'static, Result<LeaseResponse, Error>> {
        requests
            .map_ok(move |lease| self.clone().renew(lease.id))
            .try_buffered(MAX_RENEWALS_PER_STREAM)
            .boxed()
    }

    async fn renew(self, id: i64) -> Result<LeaseResponse, Error> {
        self.record_token_use();
        let (tx, rx) = oneshot::channel();
        self.shared.renewals.sender.send((id, self.caller.clone(), tx)).await.map_err(|_| Error::STOPPED)?;
        let (revision, ttl) = rx.await.map_err(|_| Error::STOPPED)??;
        Ok(LeaseResponse { header: self.header(revision), id, ttl })
    }

    pub(super) async fn write_renewals(&self) {
        let gathered = stream::unfold(self.shared.renewals.receiver.lock().await, async |mut receiver| {
            let first = receiver.recv().await?;
            self.shared.env.sleep(BATCH_WINDOW).await;
            let more = std::iter::from_fn(|| receiver.try_recv().ok()).take(MAX_RENEWALS_PER_COMMAND - 1);
            Some(([first].into_iter().chain(more).collect::<Vec<_>>(), receiver))
        });
        gathered.for_each_concurrent(MAX_CONCURRENT_COMMANDS, |waiting| self.answer_renewals(waiting)).await;
    }

    async fn answer_renewals(&self, waiting: Vec<Waiting>) {
        let mut renewal = Renewal { ids: waiting.iter().map(|(id, ..)| *id).collect(), callers: Vec::new() };
        if waiting.iter().any(|(_, caller, _)| caller.is_some()) {
            renewal.callers =
                waiting.iter().map(|(_, caller, _)| caller.as_deref().cloned().unwrap_or_default()).collect();
        }
        let outcome = self.write_renewal(renewal).await;
        for (number, (.., tx)) in waiting.into_iter().enumerate() {
            let answer = outcome
                .as_ref()
                .map_err(Error::clone)
                .and_then(|outcome| Ok((outcome.revision, outcome.ttls[number].clone()?)));
            // The client may have gone.
            drop(tx.send(answer));
        }
    }

    /// Writes `renewal`, and returns its outcome once this member has applied it.
    pub(super) async fn renew_here(&self, renewal: Renewal) -> Result<Outcome, Error> {
        let (command, awaited) = self.shared.command(Action::Renew(renewal).into());
        awaited.answer(self.node.write_and_apply(command).await)
    }

    /// A renewal can be retried without a session, because a duplicate only extends the lease.
    async fn write_renewal(&self, renewal: Renewal) -> Result<Outcome, Error> {
        let end = self.shared.env.now() + WAIT_TIMEOUT;
        loop {
            let leaders = self.shared.state().leaders;
            let outcome = tokio::select! {
                biased;
                outcome = self.renew_here(renewal.clone()) => outcome,
                outcome = self.renew_through_leader(&renewal) => Ok(outcome),
                // A call to the old leader may hang for longer than the new leader waits before expiring leases.
                () = self.shared.until(|state| state.leaders != leaders) => Err(Error::TIMED_OUT.because("the leader has changed")),
            };
            match outcome {
                Err(_) if self.shared.env.now() < end => self.shared.env.sleep(WAIT_TIMEOUT / 100).await,
                outcome => return outcome,
            }
        }
    }
}
