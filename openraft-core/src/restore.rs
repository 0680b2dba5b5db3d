//! The start of a node whose state cannot be restored, because its snapshot is damaged or missing: it takes over the snapshot
//! of another member.
//!
//! A snapshot has only committed entries, so it does not matter which member gives it, or whether there is a leader. Until the
//! node has one, it takes no part in its cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::{
    Env, NetworkError, RaftLogStorage, RaftNetwork, RaftNetworkFactory, RaftStateMachine, RaftTypeConfig,
    ReadSnapshotRequest, ReplicaOf, SnapshotPart, StorageError, StoredMembershipOf,
};
use openraft_engine::LogIdOptionExt;
use openraft_replication::ReplicationConfig;

use crate::StartError;
use crate::core::REPAIR_BYTES;

/// The pause after no member has sent a snapshot. It doubles each time, up to the longest.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Whether a start has failed because the node lacks a state that other members have.
pub(crate) fn lacks_its_state<C: RaftTypeConfig>(error: &StartError<C>) -> bool {
    match error {
        StartError::Storage(_) => true,
        StartError::Gap { applied, purged, .. } => purged > applied,
        _ => false,
    }
}

/// How often the other members are asked for a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ask {
    Once,
    UntilOneSends,
}

/// What is needed to ask the other members.
pub(crate) struct Restoring<'a, C: RaftTypeConfig> {
    pub(crate) me: ReplicaOf<C>,
    pub(crate) env: &'a Env,
    pub(crate) network: &'a dyn RaftNetworkFactory<C>,
    pub(crate) config: &'a ReplicationConfig,
    pub(crate) ask: Ask,
}

/// Why a member has given no snapshot.
enum Failure {
    Network(NetworkError),
    /// It has none that covers enough, or has replaced it during the transfer.
    NotYet,
    /// It cannot be stored or restored here.
    Storage(StorageError),
}

impl<C: RaftTypeConfig> Restoring<'_, C> {
    /// Installs the snapshot of another member.
    ///
    /// # Errors
    /// `cause`, if this node knows no other member, or if none of them supports this. With [`Ask::Once`], also
    /// [`StartError::NoSnapshotYet`].
    pub(crate) async fn take_over(
        &self,
        log: &dyn RaftLogStorage<C>,
        state_machine: &mut dyn RaftStateMachine<C>,
        cause: StartError<C>,
    ) -> Result<(), StartError<C>> {
        let found = log.log_state().await?;
        let described = state_machine.current_snapshot().await.ok().flatten();
        let described = described.map(|snapshot| snapshot.meta.membership);
        let named = found.memberships.into_iter().chain(log.last_membership()).chain(described);
        let stated = named.max_by_key(|stated| stated.log_id);
        let members = stated.unwrap_or_else(StoredMembershipOf::<C>::default).membership;
        let others: Vec<_> = members.nodes().iter().filter(|(id, _)| **id != self.me.node_id).collect();
        let covers = found.purged.next_index();
        let (mut unsupported, mut pause) = (BTreeSet::new(), PAUSE_MIN);
        while unsupported.len() < others.len() {
            for (id, member) in &others {
                let network = self.network.network(**id, &member.node);
                match self.receive(&*network, covers, state_machine).await {
                    Ok(()) => {
                        tracing::warn!(id = %self.me.node_id, from = %id, "took over the snapshot of another node: check this node's disk");
                        return Ok(());
                    }
                    Err(Failure::Network(NetworkError::Refused { .. })) => {
                        unsupported.insert(**id);
                    }
                    Err(Failure::Storage(error)) => return Err(error.into()),
                    Err(Failure::NotYet | Failure::Network(_)) => {
                        unsupported.remove(*id);
                    }
                }
            }
            if unsupported.len() < others.len() {
                if self.ask == Ask::Once {
                    return Err(StartError::NoSnapshotYet { cause: cause.to_string() });
                }
                tracing::error!(
                    id = %self.me.node_id, error = %cause,
                    "this node cannot restore its state: its snapshot is damaged or missing, and no other member has sent one yet. They \
                     are asked again. If all members have lost theirs, restore a backup"
                );
                self.env.sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
        Err(cause)
    }

    /// Receives the snapshot of one member, and installs it.
    async fn receive(
        &self,
        network: &dyn RaftNetwork<C>,
        covers: u64,
        state_machine: &mut dyn RaftStateMachine<C>,
    ) -> Result<(), Failure> {
        let ask = |offset| async move {
            let request = ReadSnapshotRequest { from: self.me, covers, offset, max_bytes: REPAIR_BYTES };
            let answer = network.read_snapshot(request, self.config.rpc_timeout).await;
            answer.map_err(Failure::Network)?.ok_or(Failure::NotYet)
        };
        let SnapshotPart { meta, length, mut content } = ask(0).await?;
        let mut sink = state_machine.snapshot_sink(&meta).await.map_err(Failure::Storage)?;
        let mut offset = 0;
        let received = loop {
            let bytes = content.len() as u64;
            if bytes > 0 {
                if let Err(error) = sink.write_at(offset, content).await {
                    break Err(Failure::Storage(error));
                }
                offset += bytes;
            }
            if offset >= length {
                break Ok(());
            }
            match ask(offset).await {
                Ok(next) if next.meta == meta && !next.content.is_empty() => content = next.content,
                Ok(_) => break Err(Failure::NotYet),
                Err(failure) => break Err(failure),
            }
        };
        if let Err(failure) = received {
            sink.abort().await;
            return Err(failure);
        }
        sink.finish().await.map_err(Failure::Storage)?;
        state_machine.install_snapshot(&meta).await.map_err(Failure::Storage)
    }
}
