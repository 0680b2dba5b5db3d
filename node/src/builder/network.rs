//! Builds a node's connections to its peers from its settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::Shared;
use openraft_adapters::{IdentityStore, RaftNetworkFactory};
use openraft_engine::BasicNode;
use openraft_network_http::{Dialer, HttpNetwork, RaftSlot, SnapshotTransfers, TokenSet, Traffic, Troubles};

use super::settings::Settings;
use crate::base::requirements::{NodeNetwork, NodeTypeConfig};
use crate::bootstrap::alone::Call;
use crate::budget::Budget;
use crate::budget::disk::Purpose;
use crate::erased::bootstrap::TokenNetwork;

pub(super) struct Network<C: NodeTypeConfig> {
    /// Carries the messages of group 0, and the bootstrap and join requests.
    pub(super) peers: Arc<dyn NodeNetwork<C>>,
    /// The same network, or `None` with a custom transport. Only this one can carry other groups.
    pub(super) http: Option<HttpNetwork<C>>,
    /// Connects only to the exact address that it is given. Used to verify that a node responds there.
    pub(super) strict: Arc<dyn RaftNetworkFactory<C>>,
    dialer: Dialer,
    transfers: SnapshotTransfers,
    /// Where the server finds the replicas.
    pub(super) slot: RaftSlot<C>,
}

/// What the host needs of a [`Network`].
pub(super) struct AnyNetwork {
    /// Whether this is the built-in transport.
    pub(super) is_http: bool,
    /// For requests other than Raft messages.
    pub(super) dialer: Dialer,
    pub(super) transfers: SnapshotTransfers,
    pub(super) troubles: Option<Troubles<u64>>,
    pub(super) traffic: Traffic<u64>,
    pub(super) with_token: TokenNetwork,
    pub(super) call: Shared<Call>,
}

impl<C: NodeTypeConfig> Network<C> {
    /// Does not connect yet. `custom` is the application's transport, if it has one. A node in `list` is also tried
    /// at its listed address.
    pub(super) fn new(
        settings: &Settings,
        custom: Option<Arc<dyn NodeNetwork<C>>>,
        identity: &Arc<dyn IdentityStore<C>>,
        list: &BTreeMap<u64, BasicNode>,
    ) -> Self {
        let transfers = SnapshotTransfers::new(settings.snapshots.clone());
        let dialer = over_http(settings, identity).dialer();
        let slot = RaftSlot::with_transfers(transfers.clone());
        if let Some(token) = &settings.token {
            slot.set_tokens(TokenSet::clone(token));
        }
        if let Some(custom) = custom {
            slot.sends_no_token();
            return Self { peers: custom.clone(), http: None, strict: custom, dialer, transfers, slot };
        }
        // With one dialer, a slow name is looked up once for all connections.
        let http =
            over_http(settings, identity).with_dialer(dialer.clone()).with_transfers(transfers.clone());
        http.look_also_at(list);
        let strict = Arc::new(over_http(settings, identity).with_dialer(dialer.clone()));
        Self { peers: Arc::new(http.clone()), http: Some(http), strict, dialer, transfers, slot }
    }

    pub(super) fn refuse_snapshots_beyond(&self, budget: &Arc<Budget>) {
        // The budget keeps the store open.
        let budget = Arc::downgrade(budget);
        self.slot.measure_space_with(move || budget.upgrade()?.allowance(Purpose::Apply));
    }

    pub(super) fn erased(&self, settings: &Settings) -> AnyNetwork {
        let http = self.http.as_ref();
        let with_token: TokenNetwork = match (&settings.token, http) {
            (None, _) => Err("it has no token: start it with the token of the cluster (--token-file)"),
            (Some(_), None) => Err("it uses a custom transport, which does not send the token"),
            (Some(_), Some(http)) => Ok(Arc::new(http.clone())),
        };
        AnyNetwork {
            is_http: http.is_some(),
            dialer: self.dialer.clone(),
            transfers: self.transfers.clone(),
            troubles: http.map(HttpNetwork::troubles),
            traffic: self.slot.with_received(http.map(HttpNetwork::traffic).unwrap_or_default()),
            with_token,
            call: self.slot.called_as_any_member().boxed().shared(),
        }
    }
}

fn over_http<C: NodeTypeConfig>(settings: &Settings, identity: &Arc<dyn IdentityStore<C>>) -> HttpNetwork<C> {
    let mut network = HttpNetwork::new(identity.clone(), settings.options.clone());
    if let Some(tls) = &settings.tls {
        network = network.with_tls(tls.clone());
    }
    if let Some(token) = &settings.token {
        network = network.with_tokens(TokenSet::clone(token));
    }
    if let Some(resolver) = &settings.resolver {
        network = network.with_resolver(resolver.clone());
    }
    network
}
