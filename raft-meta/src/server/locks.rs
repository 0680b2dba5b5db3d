//! Locks and elections. Both are a queue of keys: the oldest key under a name holds the lock, or leads.
//!
//! They are built on transactions and watches with the client's own permissions, and use the same keys as etcd's
//! clients. So these calls and `etcdctl lock` exclude each other.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use openraft_node::{RequestOutcome, RequestRecord};
use tokio::sync::oneshot;
use tonic::Code;

use super::Server;
use super::records::finish_with_error;
use crate::api::{
    CampaignRequest, CampaignResponse, Compare, CompareTarget, DeleteRangeRequest, Error, Filter, HeaderOnly,
    KeyValue, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest, LockRequest, LockResponse,
    ProclaimRequest, PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
    UnlockRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};

/// The time to live, in seconds, of the lease that the server grants if the client passes none.
const DEFAULT_TTL: i64 = 60;

/// A request for the first key of the queue `name`, when sorted by creation revision in `order`.
fn queue(name: &[u8], order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// A transaction that runs `then` if `key` was created at `revision`. Revision 0 requires the key to be absent.
fn if_created(key: &Bytes, revision: i64, then: Vec<RequestOp>) -> TxnRequest {
    let target = CompareTarget::Create.into();
    let compare =
        vec![Compare { key: key.clone(), target, create_revision: Some(revision), ..Compare::default() }];
    TxnRequest { compare, success: then, failure: Vec::new() }
}

fn deletion(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() }
}

/// The key that the last operation of a transaction read.
fn last_read(mut answer: TxnResponse) -> Option<KeyValue> {
    answer.responses.pop()?.response_range?.kvs.pop()
}

fn proof_of(request: &ProclaimRequest) -> Result<&LeaderKey, Error> {
    request.leader.as_ref().ok_or_else(|| Error::new(Code::Unknown, "\"leader\" field must be provided"))
}

/// Removes a key from its queue if the call ends before its turn. Otherwise the key would block the queue until
/// its lease expires.
struct Waiting {
    server: Server,
    /// `None` if the key stays.
    withdrawal: Option<TxnRequest>,
    /// Whether this call is a retry: an earlier call also wrote the key.
    is_repeated: bool,
    /// The key that was last seen ahead of it in the queue.
    before: Option<KeyValue>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let Some(mut withdrawal) = self.withdrawal.take() else { return };
        // The earlier call may have acquired the lock, unless another key is still ahead of this one.
        if self.is_repeated {
            let Some(before) = &self.before else { return };
            withdrawal.compare.extend(if_created(&before.key, before.create_revision, Vec::new()).compare);
        }
        let server = self.server.clone();
        self.server.shared.env.spawn("withdrawal", server.withdraw(withdrawal));
    }
}

impl Server {
    /// Waits until the client holds a lock.
    pub async fn lock(&self, LockRequest { name, lease }: LockRequest) -> Result<LockResponse, Error> {
        let CampaignResponse { header, leader } =
            self.campaign(CampaignRequest { name, lease, value: Bytes::new() }).await?;
        Ok(LockResponse { header, key: leader.unwrap_or_default().key })
    }

    /// Releases a lock.
    pub async fn unlock(&self, UnlockRequest { key }: UnlockRequest) -> Result<HeaderOnly, Error> {
        Ok(HeaderOnly { header: self.delete_range(deletion(&key)).await?.header })
    }

    /// Waits until the client leads.
    pub async fn campaign(
        &self,
        CampaignRequest { name, lease, value }: CampaignRequest,
    ) -> Result<CampaignResponse, Error> {
        let lease = match lease {
            0 => self.lease_grant(LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id,
            given => given,
        };
        let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&name[..], suffix.as_bytes()].concat());
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        // The write continues even if this call is cancelled. Its `Waiting` is then dropped, which withdraws
        // the key.
        let (tx, rx) = oneshot::channel();
        let server = self.clone();
        let entering = RequestRecord::carry(server.enter_queue(put));
        self.shared.env.spawn("queue", async move { drop(tx.send(entering.await)) });
        let (mut waiting, rev) = rx.await.map_err(|_| Error::STOPPED)??;
        self.expect_to_wait();
        let leader = LeaderKey { name, key, rev, lease };
        let revision = tokio::select! {
            biased;
            error = self.interruption(false) => return Err(error),
            revision = self.await_turn(&leader, &mut waiting.before) => revision?,
        };
        waiting.withdrawal = None;
        Ok(CampaignResponse { header: self.header(revision), leader: Some(leader) })
    }

    /// This has its own record, because the call that queued the key has ended.
    async fn withdraw(mut self, withdrawal: TxnRequest) {
        let request = self.open_record_of_cleanup("Withdraw");
        match request.record().scope(self.txn(withdrawal)).await {
            Ok(_) => request.finish(RequestOutcome::Ok),
            Err(error) => finish_with_error(request, &error),
        }
    }

    /// Writes the key. Also returns its creation revision, which is its position in the queue.
    async fn enter_queue(self, put: PutRequest) -> Result<(Waiting, i64), Error> {
        // A retry rewrites the key and keeps its position. That changes the mod revision, so the withdrawal of
        // the first call has no effect.
        let key = put.key.clone();
        let success = vec![put.into(), RangeRequest { key: key.clone(), ..RangeRequest::default() }.into()];
        let entered =
            last_read(self.txn(TxnRequest { success, ..TxnRequest::default() }).await?).unwrap_or_default();
        let mut withdrawal = if_created(&key, entered.create_revision, vec![deletion(&key).into()]);
        let target = CompareTarget::Mod.into();
        let mod_revision = Some(entered.mod_revision);
        withdrawal.compare.push(Compare { key, target, mod_revision, ..Compare::default() });
        let waiting = Waiting {
            server: self,
            withdrawal: Some(withdrawal),
            is_repeated: entered.version > 1,
            before: None,
        };
        Ok((waiting, entered.create_revision))
    }

    /// Waits for a revision at which `candidate` exists and is first in its queue, and returns it. `last_seen`
    /// is set to the key that it is waiting for.
    async fn await_turn(
        &self,
        candidate: &LeaderKey,
        last_seen: &mut Option<KeyValue>,
    ) -> Result<i64, Error> {
        loop {
            // No key has a revision below 2, so this bound is never 0.
            let earlier = RangeRequest {
                max_create_revision: candidate.rev - 1,
                ..queue(&candidate.name, SortOrder::Descend)
            };
            let answer = self.txn(if_created(&candidate.key, candidate.rev, vec![earlier.into()])).await?;
            if !answer.succeeded {
                return Err(Error::new(Code::Unknown, "mutex: session is expired"));
            }
            let revision = answer.header.as_ref().map_or(0, |header| header.revision);
            let Some(before) = last_read(answer) else { return Ok(revision) };
            *last_seen = Some(before.clone());
            let deletions = [before.key, candidate.key.clone()].map(|key| WatchCreateRequest {
                key,
                start_revision: revision + 1,
                filters: vec![Filter::NoPut.into()],
                ..WatchCreateRequest::default()
            });
            self.watch_changes(deletions.into()).try_next().await?;
        }
    }

    /// Starts `watchers`, and yields only the messages that carry events or cancel a watcher.
    fn watch_changes(
        &self,
        watchers: Vec<WatchCreateRequest>,
    ) -> BoxStream<'static, Result<WatchResponse, Error>> {
        let requests = watchers
            .into_iter()
            .map(|create| Ok(WatchRequest { create_request: Some(create), ..WatchRequest::default() }));
        let changes =
            self.clone().watch(stream::iter(requests).boxed()).try_filter_map(
                async |message| match message {
                    WatchResponse { created: true, canceled: true, cancel_reason, .. } => {
                        Err(Error::new(Code::Unknown, cancel_reason))
                    }
                    message => Ok(Some(message).filter(|message| !message.created)),
                },
            );
        changes.boxed()
    }

    /// Changes the value of a leader.
    pub async fn proclaim(&self, request: ProclaimRequest) -> Result<HeaderOnly, Error> {
        let LeaderKey { key, rev, .. } = proof_of(&request)?;
        let put = PutRequest {
            key: key.clone(),
            value: request.value.clone(),
            ignore_lease: true,
            ..PutRequest::default()
        };
        // A missing key compares as 0.
        match self.txn(if_created(key, (*rev).max(1), vec![put.into()])).await? {
            TxnResponse { succeeded: true, header, .. } => Ok(HeaderOnly { header }),
            _ => Err(Error::new(Code::Unknown, "election: not leader")),
        }
    }

    /// Gives up leadership, if the client still has it.
    pub async fn resign(&self, request: ProclaimRequest) -> Result<HeaderOnly, Error> {
        let LeaderKey { key, rev, .. } = proof_of(&request)?;
        Ok(HeaderOnly { header: self.txn(if_created(key, *rev, vec![deletion(key).into()])).await?.header })
    }

    /// Returns the current leader of an election.
    pub async fn leader(&self, LeaderRequest { name }: LeaderRequest) -> Result<LeaderResponse, Error> {
        let answer = self.leader_at(&name, 0).await?;
        if answer.kv.is_none() {
            return Err(Error::new(Code::Unknown, "election: no leader"));
        }
        Ok(answer)
    }

    async fn leader_at(&self, name: &[u8], revision: i64) -> Result<LeaderResponse, Error> {
        // A given revision comes from a local watcher, so this member has it and a serializable read suffices.
        let mut answer = self
            .range(RangeRequest { revision, serializable: revision > 0, ..queue(name, SortOrder::Ascend) })
            .await?;
        Ok(LeaderResponse {
            header: if revision > 0 { self.header(revision) } else { answer.header },
            kv: answer.kvs.pop(),
        })
    }

    /// Streams each leader and each of its values. If a compaction overtakes the client, the stream ends with
    /// that error.
    pub async fn observe(
        self,
        LeaderRequest { name }: LeaderRequest,
    ) -> Result<BoxStream<'static, Result<LeaderResponse, Error>>, Error> {
        let first = self.leader_at(&name, 0).await?;
        self.expect_to_wait();
        let RangeRequest { key, range_end, .. } = queue(&name, SortOrder::None);
        let start_revision = first.header.as_ref().map_or(0, |header| header.revision) + 1;
        let changes = self.watch_changes(vec![WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..WatchCreateRequest::default()
        }]);
        let events = changes.and_then(async |message| match message {
            WatchResponse { canceled: false, events, .. } => {
                Ok(stream::iter(events.into_iter().filter_map(|event| event.kv).map(Ok)))
            }
            WatchResponse { compact_revision: 0, cancel_reason, .. } => {
                Err(Error::new(Code::PermissionDenied, cancel_reason))
            }
            _ => Err(Error::COMPACTED),
        });
        let observer =
            Observer { server: self, name, leader: first.kv.clone(), events: events.try_flatten().boxed() };
        let later = stream::try_unfold(observer, async |mut observer| {
            Ok(observer.next().await?.map(|next| (next, observer)))
        });
        Ok(stream::iter(first.kv.is_some().then_some(Ok(first))).chain(later).boxed())
    }
}

struct Observer {
    server: Server,
    name: Bytes,
    leader: Option<KeyValue>,
    events: BoxStream<'static, Result<KeyValue, Error>>,
}

impl Observer {
    async fn next(&mut self) -> Result<Option<LeaderResponse>, Error> {
        while let Some(written) = self.events.try_next().await? {
            if self.leader.as_ref().is_none_or(|leader| leader.key == written.key) {
                let server = self.server.clone();
                let name = self.name.clone();
                let revision = written.mod_revision;
                let reading = async move { server.leader_at(&name, revision).await };
                let answer = self.server.detached(reading).await?;
                let previous = std::mem::replace(&mut self.leader, answer.kv.clone());
                if previous != answer.kv && answer.kv.is_some() {
                    return Ok(Some(answer));
                }
            }
        }
        Ok(None)
    }
}
