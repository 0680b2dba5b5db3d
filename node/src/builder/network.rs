//! The connections of a node to the others, as its settings describe them.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_adapters::{IdentityStore, RaftNetworkFactory};
use openraft_engine::BasicNode;
use openraft_network_http::{Dialer, HttpNetwork, RaftSlot, SnapshotTransfers, TokenSet};

use super::settings::Settings;
use crate::parts::{NodeNetwork, NodeTypeConfig};
use crate::token::requirement::TokenNetwork;

pub(super) struct Network<C: NodeTypeConfig> {
    /// Carries the messages of the group 0, and those to form and to join a cluster.
    pub(super) peers: Arc<dyn NodeNetwork<C>>,
    /// The same, unless the application has given a network of its own. Only this one carries other groups.
    pub(super) http: Option<HttpNetwork<C>>,
    /// Connects only to the address that it is given. It is for checking that a node answers there.
    pub(super) strict: Arc<dyn RaftNetworkFactory<C>>,
    /// For requests that are no messages of Raft.
    pub(super) dialer: Dialer,
    pub(super) transfers: SnapshotTransfers,
    /// Where the server finds the replicas.
    pub(super) slot: RaftSlot<C>,
}

impl<C: NodeTypeConfig> Settings<C> {
    /// Opens no connection yet. A node in `list` is also looked for at the address that it has there.
    pub(super) fn network(
        &self,
        identity: &Arc<dyn IdentityStore<C>>,
        list: &BTreeMap<u64, BasicNode>,
    ) -> Network<C> {
        let transfers = SnapshotTransfers::new(self.snapshots.clone());
        let (dialer, slot) = (self.http(identity).dialer(), RaftSlot::with_transfers(transfers.clone()));
        if let Some(token) = &self.token {
            slot.set_tokens(TokenSet::clone(token));
        }
        if let Some(own) = &self.network {
            slot.sends_no_token();
            return Network { peers: own.clone(), http: None, strict: own.clone(), dialer, transfers, slot };
        }
        // With one dialer, a slow name is looked up once for all connections.
        let http = self.http(identity).with_dialer(dialer.clone()).with_transfers(transfers.clone());
        http.look_also_at(list);
        let strict = Arc::new(self.http(identity).with_dialer(dialer.clone()));
        Network { peers: Arc::new(http.clone()), http: Some(http), strict, dialer, transfers, slot }
    }

    /// The part of `network` that sends the token.
    pub(super) fn token_network(&self, network: &Network<C>) -> TokenNetwork<C> {
        self.token
            .as_ref()
            .ok_or("it has no token: start it with the token of the cluster (--token-file)")?;
        network.http.clone().ok_or("it has a network of its application, which does not send the token")
    }

    fn http(&self, identity: &Arc<dyn IdentityStore<C>>) -> HttpNetwork<C> {
        let mut network = HttpNetwork::new(identity.clone(), self.options.clone());
        if let Some(tls) = &self.tls {
            network = network.with_tls(tls.clone());
        }
        if let Some(token) = &self.token {
            network = network.with_tokens(TokenSet::clone(token));
        }
        if let Some(resolver) = &self.resolver {
            network = network.with_resolver(resolver.clone());
        }
        network
    }
}
