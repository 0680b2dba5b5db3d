//! One member, which serves etcd's API on top of a [`Node`] and its [`Store`].
//!
//! # Layout
//!
//! - this file: [`Server`], and the write and read paths.
//! - `shared`: the in-memory state of a process, and how it tracks the store. `settings`: the configuration.
//! - `kv`, `leases`, `auth`, `locks`, `members`, `maintenance`: the calls. `watch`: one stream of watchers.
//!   `notices`: its messages. `previous`: how their events get `prev_kv`.
//! - `sessions`: how a write survives an election. `bundles`: how writes share an entry. `tokens`: auth tokens.
//!   `saving`: snapshot downloads. `seal`: their checksum trailer.
//! - `hub`: recent events and the watchers that they concern. `deadlines`: when leases expire. `retention`:
//!   which history is old enough to compact. These three do no I/O.
//! - `scans`: finds the events of lagging watchers. `permits`: keeps long reads from delaying short ones.
//!   `ranges`: when a read of ranges takes a permit, and memory. `relay`: renewals on a stuck member.
//! - `jobs`: the leader's background jobs. `upkeep`: those of every member.
//! - `admission`: what waits for a new cluster's first clients. `closed_port`: the probes until they may come.
//! - `version`: the etcd release that a member reports.
//! - `quota`: which writes fit. `space`: deletions on a full disk. `memory`: the shares of the memory limit.
//! - `methods`: the table of all calls. `answers`: their responses. `grpc`, `gateway`: the two protocols.
//!   `probes`: health checks. `metrics`, `calls`: metrics. `records`: the slow-request and audit logs.
//!   `port`, `tls`: connections.
//!   `filler`: how an error in the middle of a gRPC message reaches its client.

mod admission;
mod answers;
mod auth;
mod bundles;
mod calls;
mod closed_port;
mod deadlines;
mod filler;
mod gateway;
mod grpc;
mod hub;
mod jobs;
mod kv;
mod leases;
mod locks;
mod maintenance;
mod members;
mod memory;
mod methods;
mod metrics;
mod notices;
mod permits;
mod port;
mod previous;
mod probes;
mod quota;
mod ranges;
mod records;
mod relay;
mod retention;
mod saving;
mod scans;
mod seal;
mod sessions;
mod settings;
mod shared;
mod space;
mod tls;
mod tokens;
mod upkeep;
mod version;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use openraft_node::api::Effect;
use openraft_node::{Consistency, LeadershipChange, Node, ReadError, StateError, WriteError, WriteErrorKind};
use prost::Message;

pub use self::answers::{Answer, Pieces};
pub(crate) use self::closed_port::answer_probes_during;
pub use self::members::{EXPECTED_PATH, Expected, peer_routes};
pub use self::methods::{Answers, Context, Credentials, Encoded, METHODS, Method, Requests};
pub(crate) use self::port::{Connection, Endpoint, SPARE_CONNECTIONS, Socket, serve_endpoint};
pub use self::port::{Offer, Port, serve};
pub use self::relay::renewal_routes;
pub(crate) use self::saving::APP_VERSION;
pub(crate) use self::seal::content_bytes;
pub use self::seal::{BLOCK_BYTES, sealed_bytes};
pub use self::settings::{Retention, Settings, Url};
pub use self::shared::Shared;
pub use self::tls::{ClientTls, TlsSettings};
pub(crate) use self::tls::{install_cryptography, self_signed};
pub use self::version::EtcdVersion;
#[cfg(feature = "fuzzing")]
pub(crate) use self::{gateway::Objects, tls::common_name, tokens::Token};
use crate::api::{Error, ResponseHeader};
use crate::store::{
    Action, Caller, ClientActivity, Command, Fault, Outcome, Rights, Store, View, split_fault,
};

/// How long a call waits for a member that has just started, and a write for a permit.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The overhead that is charged for each write. It limits a member to 4,096 sessions, so that seven members stay
/// within the library's limit.
const BYTES_PER_WRITE: usize = 4_096;

/// A handle to a member. It is cheap to clone.
#[derive(Clone)]
pub struct Server {
    node: Node<Store>,
    shared: Arc<Shared>,
    /// The client for which this handle acts.
    caller: Option<Arc<Caller>>,
    /// The valid token that identified that client.
    token: Option<tokens::TokenName>,
    /// The share of the read permits that its connection may use.
    connection: Option<permits::ConnectionPermits>,
    source: records::Source,
    call: Option<records::CurrentCall>,
}

impl Server {
    /// `node` must come from the [builder](Shared::builder) of `shared`.
    pub fn new(node: Node<Store>, shared: Arc<Shared>) -> Self {
        Self {
            node,
            shared,
            caller: None,
            token: None,
            connection: None,
            source: records::Source::default(),
            call: None,
        }
    }

    /// Runs the member's background work until it is [closed](Shared::close). No call succeeds without this.
    pub async fn run(self) {
        let shared = self.shared.clone();
        let _hook = self.node.raft().on_leadership_change(move |change| {
            if let LeadershipChange::Changed { leader, .. } = change {
                shared.record_leader(leader.is_some());
            }
        });
        let work = async {
            futures::join!(
                self.announce(),
                self.start_countdown(),
                self.write_renewals(),
                self.scan_for_watchers(),
                self.run_upkeep(),
                self.watch_space()
            )
        };
        tokio::select! {
            biased;
            () = self.shared.closed() => {}
            _ = self.node.raft_node().unreported_record().scope(work) => {}
        }
    }

    /// The header of an answer at `revision`.
    fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let applied = self.node.raft().metrics().borrow().applied;
        Some(ResponseHeader {
            cluster_id: self.cluster_id(),
            member_id: self.id(),
            revision,
            // Not the term of the vote, which may be that of a lone candidate. Patroni would then refuse all
            // other members.
            raft_term: applied.map_or(0, |applied| applied.leader_id.term),
        })
    }

    fn id(&self) -> u64 {
        self.node.id()
    }

    /// Returns 0 until the cluster is bootstrapped.
    fn cluster_id(&self) -> u64 {
        if let Some(id) = self.shared.cluster_id.get() {
            return *id;
        }
        let Some(hex) = self.node.status().cluster_id else { return 0 };
        let Ok(id) = u128::from_str_radix(&hex, 16) else { return 0 };
        *self.shared.cluster_id.get_or_init(|| id as u64 ^ (id >> 64) as u64)
    }

    /// Writes a client's command. Returns once this member has applied it, so that the client can read its write
    /// here. It waits for permits first, so that clients leave headroom for renewals in the log's budget.
    async fn write(&self, action: Action) -> Result<Outcome, Error> {
        let Shared { waiting_permits, writing_permits, env, .. } = &*self.shared;
        let bytes = action.encoded_len();
        let weight = u32::try_from(bytes + BYTES_PER_WRITE).map_err(|_| Error::TOO_LARGE)?;
        let _waiting = waiting_permits.try_acquire_many(weight).map_err(|_| too_many_writes())?;
        let _writing = env
            .timeout(WAIT_TIMEOUT, writing_permits.acquire_many(weight))
            .await
            .map_err(|_| too_many_writes())?;
        if action.client_activity() == ClientActivity::Wrote {
            self.until_writes_are_admitted().await?;
        }
        let command = Command { caller: self.caller.as_deref().cloned(), ..action.into() };
        let _claim = self.claim_quota(&command).await?;
        self.write_with_others(command, bytes).await
    }

    /// Like [`read`](Self::read), with the caller's rights. Fails if the caller must authenticate and has not.
    async fn read_as_caller<T: Send + 'static>(
        &self,
        consistency: Consistency,
        query: impl FnOnce(&View, &Rights) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.read(consistency, self.as_caller(query)).await?
    }

    fn as_caller<T, F: FnOnce(&View, &Rights) -> Result<T, Fault>>(
        &self,
        query: F,
    ) -> impl FnOnce(&View) -> Result<Result<T, Error>, StateError> + use<T, F> {
        let caller = self.caller.clone();
        move |view| split_fault(view.rights(caller.as_deref()).and_then(|rights| query(view, &rights)))
    }

    async fn read<T: Send + 'static>(
        &self,
        consistency: Consistency,
        query: impl FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Error> {
        self.node.read_with(consistency, query).await.map_err(|error| self.read_failed(error))
    }

    fn read_failed(&self, error: ReadError) -> Error {
        self.check_state().err().unwrap_or_else(|| error.into())
    }

    /// After a crash, the state is that of the last sync, which may be old. So calls that do not consult the
    /// leader wait until the member has caught up once.
    async fn caught_up(&self) -> Result<(), Error> {
        let waited =
            self.shared.env.timeout(WAIT_TIMEOUT, self.shared.until(|state| state.has_caught_up)).await;
        waited.map_err(|_| Error::NO_LEADER.because("this member has not caught up since it started"))
    }

    /// Like [`caught_up`](Self::caught_up), for calls that must also work without a leader. It only waits if the
    /// state may lack a change to the accounts.
    async fn knows_accounts(&self) -> Result<(), Error> {
        if self.shared.state().has_caught_up
            || self.node.raft().has_unapplied(changes_accounts).await == Some(false)
        {
            return Ok(());
        }
        self.caught_up().await
    }

    /// Fails if this member cannot receive any further writes.
    async fn check_follows(&self) -> Result<(), Error> {
        self.check_state()?;
        match self.node.why_no_member() {
            Some(reason) => Err(Error::STOPPED.because(reason)),
            None => self.read(Consistency::Stale, |_| Ok(())).await,
        }
    }

    /// A member whose state has diverged from the majority serves nothing from it.
    fn check_state(&self) -> Result<(), Error> {
        match self.node.raft().state_fence().and_then(|fence| fence.fenced()) {
            Some(fenced) => Err(Error::CORRUPT.because(fenced.cause)),
            None => Ok(()),
        }
    }

    fn check_leader(&self) -> Result<(), Error> {
        match self.shared.state().deadlines.leaderless_since() {
            Some(_) => Err(Error::NO_LEADER.because(self.node.why_no_leader())),
            None => Ok(()),
        }
    }

    /// Checks on behalf of a client that requires a leader. A stuck member counts as having none.
    fn check_is_led(&self) -> Result<(), Error> {
        self.check_leader()?;
        if self.shared.state().is_stuck { Err(stuck()) } else { Ok(()) }
    }

    /// Refuses a write that is larger than the settings allow.
    fn check_size(&self, request: &impl Message) -> Result<(), Error> {
        // etcd counts its own wrapping of the request too.
        const WRAPPING_BYTES: usize = 20;
        let bytes = request.encoded_len() + WRAPPING_BYTES;
        let limit = self.shared.settings.max_request_bytes;
        if bytes > limit {
            Err(Error::TOO_LARGE
                .because(format!("it is {bytes} bytes long, but --max-request-bytes is {limit}")))
        } else {
            Ok(())
        }
    }
}

fn stuck() -> Error {
    Error::NO_LEADER.because("this member is stuck: it is not applying committed entries")
}

fn too_many_writes() -> Error {
    Error::TOO_MANY_REQUESTS.because("too many writes are in progress on this member")
}

fn changes_accounts(command: &Command) -> bool {
    matches!(command.action, Some(Action::Accounts(_)))
}

/// Only `request timed out` means that the write may have taken effect.
impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        let kind = match (error.kind(), error.code().effect()) {
            (WriteErrorKind::TooCostly, _) => return space::too_wide(&error),
            (WriteErrorKind::TooLarge, _) => Self::TOO_LARGE,
            (WriteErrorKind::NoMember | WriteErrorKind::Stopped, _) => Self::STOPPED,
            (_, Effect::NotTaken) => Self::NO_LEADER,
            (_, Effect::Overloaded) => Self::TOO_MANY_REQUESTS,
            // Usually the quota or a full disk. Clients of etcd know that this error means "not written".
            (_, Effect::Refused) => Self::NO_SPACE,
            _ => Self::TIMED_OUT,
        };
        kind.because(error)
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoMember { .. } | ReadError::Stopped(_) => Self::STOPPED.because(error),
            _ => Self::TIMED_OUT.because(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_for(reason: &str) -> Error {
        WriteError::Refused { reason: reason.to_owned() }.into()
    }

    #[test]
    fn only_a_costly_command_gets_the_advice_to_delete_a_narrower_range() {
        let costly = error_for("the command touches too much data to measure its cost in time: split it");
        assert!(costly.message.contains("narrower key range"), "{costly}");

        let oversized =
            error_for("the proposal is 9 bytes, but the limit is 8: split it, or raise max_proposal_bytes");
        assert_eq!(oversized.message, Error::TOO_LARGE.message);

        let full = error_for("too few voters have space for more data: free some disk space on node 1");
        assert_eq!(full.message, Error::NO_SPACE.message);
    }
}
