//! The calls about leases. A renewal is answered when it is in the log, so every later leader knows of it.

use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use openraft_node::Consistency;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::{PATIENCE, Server};
use crate::api::{
    Empty, Error, HeaderOnly, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::store::{Action, Outcome, Renewal};

/// The renewals that arrive within this time become one command, up to this many.
const GATHERED_FOR: Duration = Duration::from_millis(3);
const IN_A_COMMAND: usize = 4_096;
const COMMANDS_AT_ONCE: usize = 32;
/// How many renewals of one stream are under way. A client renews all its leases on one.
const OF_A_STREAM: usize = 1_024;

/// A lease, and who waits for its revision and its time to live.
type Waiting = (i64, oneshot::Sender<Result<(i64, i64), Error>>);

/// The renewals that wait for their command.
pub(super) struct Renewals {
    sender: mpsc::Sender<Waiting>,
    receiver: Mutex<mpsc::Receiver<Waiting>>,
}

impl Renewals {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(IN_A_COMMAND);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl Server {
    /// Makes a lease.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseResponse, Error> {
        let id = if request.id == 0 { self.shared.draw_lease_id() } else { request.id };
        let outcome = self.write(Action::Grant(LeaseGrantRequest { id, ..request })).await?;
        Ok(LeaseResponse { header: self.header(outcome.revision), id, ttl: outcome.ttls[0] })
    }

    /// Ends a lease, and deletes its keys.
    pub async fn lease_revoke(&self, lease: LeaseId) -> Result<HeaderOnly, Error> {
        Ok(HeaderOnly { header: self.header(self.write(Action::Revoke(lease.id)).await?.revision) })
    }

    /// Says how a lease stands, by this member's count.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let LeaseTimeToLiveRequest { id, keys } = request;
        let reading = self.read(Consistency::Linearizable, move |view| {
            Ok((view.head().revision, view.lease(id)?, if keys { view.keys_of(id)? } else { Vec::new() }))
        });
        let (revision, lease, keys) = reading.await?;
        let left = self.shared.state().deadlines.left(id, self.shared.env.now()).unwrap_or_default();
        let (ttl, granted_ttl) =
            lease.map_or((-1, 0), |lease| (lease.ttl.min(left.as_secs().cast_signed()), lease.ttl));
        Ok(LeaseTimeToLiveResponse { header: self.header(revision), id, ttl, granted_ttl, keys })
    }

    /// Lists the leases.
    pub async fn lease_leases(&self, _: Empty) -> Result<LeaseLeasesResponse, Error> {
        let (revision, leases) =
            self.read(Consistency::Linearizable, |view| Ok((view.head().revision, view.leases()?))).await?;
        Ok(LeaseLeasesResponse {
            header: self.header(revision),
            leases: leases.iter().map(|lease| LeaseId { id: lease.id }).collect(),
        })
    }

    /// Renews leases, and answers in the order of the requests.
    pub fn lease_keep_alive(
        self,
        requests: BoxStream<'static, Result<LeaseId, Error>>,
    ) -> BoxStream<'static, Result<LeaseResponse, Error>> {
        requests.map_ok(move |lease| self.clone().renew(lease.id)).try_buffered(OF_A_STREAM).boxed()
    }

    async fn renew(self, id: i64) -> Result<LeaseResponse, Error> {
        let (tell, told) = oneshot::channel();
        self.shared.renewals.sender.send((id, tell)).await.map_err(|_| Error::STOPPED)?;
        let (revision, ttl) = told.await.map_err(|_| Error::STOPPED)??;
        Ok(LeaseResponse { header: self.header(revision), id, ttl })
    }

    pub(super) async fn write_renewals(&self) {
        let gathered = stream::unfold(self.shared.renewals.receiver.lock().await, async |mut receiver| {
            let first = receiver.recv().await?;
            self.shared.env.sleep(GATHERED_FOR).await;
            let more = std::iter::from_fn(|| receiver.try_recv().ok()).take(IN_A_COMMAND - 1);
            Some(([first].into_iter().chain(more).collect::<Vec<_>>(), receiver))
        });
        gathered.for_each_concurrent(COMMANDS_AT_ONCE, |waiting| self.answer_renewals(waiting)).await;
    }

    async fn answer_renewals(&self, waiting: Vec<Waiting>) {
        let outcome = self.write_renewal(waiting.iter().map(|(id, _)| *id).collect()).await;
        for (number, (_, tell)) in waiting.into_iter().enumerate() {
            // The client may have gone.
            drop(
                tell.send(
                    outcome
                        .as_ref()
                        .map(|outcome| (outcome.revision, outcome.ttls[number]))
                        .map_err(Error::clone),
                ),
            );
        }
    }

    /// Unlike other writes, a renewal is repeated if its outcome is unknown: a second one only makes the lease last longer.
    async fn write_renewal(&self, ids: Vec<i64>) -> Result<Outcome, Error> {
        let end = self.shared.env.now() + PATIENCE;
        loop {
            let leaders = self.shared.state().leaders;
            let outcome = tokio::select! {
                biased;
                outcome = self.write_at_once(Action::Renew(Renewal { ids: ids.clone() })) => outcome,
                // The old leader may hang for longer than the new one waits before it ends leases.
                () = self.shared.until(|state| state.leaders != leaders) => Err(Error::TIMED_OUT.because("the leader has changed")),
            };
            match outcome {
                Err(_) if self.shared.env.now() < end => self.shared.env.sleep(PATIENCE / 100).await,
                outcome => return outcome,
            }
        }
    }
}
