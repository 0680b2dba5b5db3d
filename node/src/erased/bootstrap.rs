//! `AnyBootstrap`: both sides of the protocols by which a node bootstraps or joins a cluster.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::{
    Env, FormReply, FormRequest, FormationNetwork, Identity, IdentityStore, JoinNetwork, JoinReply,
    JoinRequest, NetworkError, StorageError,
};
use openraft_core::Raft;
use openraft_core::formation::{Formation, FormationStatus};
use openraft_core::join::{Admission, JoinError, Joining};
use openraft_engine::{BasicNode, ClusterId, InitialNodes, Replica};
use openraft_network_http::HttpNetwork;
use tokio::sync::watch;

use crate::base::requirements::{NodeNetwork, NodeTypeConfig};

/// What the replica of group 0 needs for these protocols.
pub(crate) struct Bootstrap<C: NodeTypeConfig> {
    pub(crate) identity: Arc<dyn IdentityStore<C>>,
    pub(crate) formation: Arc<Formation<C>>,
    pub(crate) admission: Arc<Admission<C>>,
    pub(crate) raft: Raft<C>,
    pub(crate) network: Arc<dyn NodeNetwork<C>>,
}

/// A type-erased [`Bootstrap`]. Most methods are documented on [`Formation`].
#[async_trait]
pub(crate) trait AnyBootstrap: Any + Send + Sync {
    fn identity(&self) -> Identity<u64>;
    /// See [`IdentityStore::replaced_clusters`].
    fn replaced_clusters(&self) -> Vec<ClusterId>;
    async fn record_replaced_clusters(&self, ids: Vec<ClusterId>) -> Result<(), StorageError>;
    fn list(&self) -> &BTreeMap<u64, BasicNode>;
    fn status(&self) -> watch::Receiver<FormationStatus<u64>>;
    fn set_formed(&self);
    async fn form(
        &self,
        network: Arc<dyn AnyFormationNetwork>,
        env: &Env,
    ) -> Result<InitialNodes<u64, BasicNode>, String>;
    async fn initialize(&self, nodes: InitialNodes<u64, BasicNode>) -> Result<(), String>;
    async fn follow(&self);

    /// Sends one request over the node's network.
    async fn ask_to_form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError>;

    /// Sends one request over the node's network.
    async fn ask_to_join(
        &self,
        member: &BasicNode,
        request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError>;

    /// See [`Joining::new`].
    fn joining(&self, me: BasicNode, members: Vec<BasicNode>, promote: bool) -> Box<dyn AnyJoining>;
}

#[async_trait]
impl<C: NodeTypeConfig> AnyBootstrap for Bootstrap<C> {
    fn identity(&self) -> Identity<u64> {
        self.identity.identity()
    }

    fn replaced_clusters(&self) -> Vec<ClusterId> {
        self.identity.replaced_clusters()
    }

    async fn record_replaced_clusters(&self, ids: Vec<ClusterId>) -> Result<(), StorageError> {
        self.identity.record_replaced_clusters(ids).await
    }

    fn list(&self) -> &BTreeMap<u64, BasicNode> {
        self.formation.list()
    }

    fn status(&self) -> watch::Receiver<FormationStatus<u64>> {
        self.formation.status()
    }

    fn set_formed(&self) {
        self.formation.set_formed_of(&self.raft);
    }

    async fn form(
        &self,
        network: Arc<dyn AnyFormationNetwork>,
        env: &Env,
    ) -> Result<InitialNodes<u64, BasicNode>, String> {
        self.formation.form(&ForAnyTypes(network), env).await.map_err(|error| error.to_string())
    }

    async fn initialize(&self, nodes: InitialNodes<u64, BasicNode>) -> Result<(), String> {
        self.formation.initialize(&self.raft, nodes).await.map_err(|error| error.to_string())
    }

    async fn follow(&self) {
        self.formation.follow(&self.raft).await;
    }

    async fn ask_to_form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError> {
        self.network.form(target, node, request).await
    }

    async fn ask_to_join(
        &self,
        member: &BasicNode,
        request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError> {
        self.network.join(member, request).await
    }

    fn joining(&self, me: BasicNode, members: Vec<BasicNode>, promote: bool) -> Box<dyn AnyJoining> {
        Box::new(Joining::new(self.identity.clone(), me, members, promote))
    }
}

/// A type-erased [`FormationNetwork`].
#[async_trait]
pub(crate) trait AnyFormationNetwork: Send + Sync {
    async fn form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError>;
}

/// A type-erased [`JoinNetwork`].
#[async_trait]
pub(crate) trait AnyJoinNetwork: Send + Sync {
    async fn join(
        &self,
        member: &BasicNode,
        request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError>;
}

struct ForAnyTypes<N: ?Sized>(Arc<N>);

#[async_trait]
impl<C: NodeTypeConfig> FormationNetwork<C> for ForAnyTypes<dyn AnyFormationNetwork> {
    async fn form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError> {
        self.0.form(target, node, request).await
    }
}

#[async_trait]
impl<C: NodeTypeConfig> JoinNetwork<C> for ForAnyTypes<dyn AnyJoinNetwork> {
    async fn join(
        &self,
        member: &BasicNode,
        request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError> {
        self.0.join(member, request).await
    }
}

/// A type-erased [`Joining`].
#[async_trait]
pub(crate) trait AnyJoining: Send + Sync {
    fn waiting(&self) -> watch::Receiver<String>;
    async fn join(&self, network: Arc<dyn AnyJoinNetwork>, env: &Env) -> Result<ClusterId, JoinError>;
}

#[async_trait]
impl<C: NodeTypeConfig> AnyJoining for Joining<C> {
    fn waiting(&self) -> watch::Receiver<String> {
        Joining::waiting(self)
    }

    async fn join(&self, network: Arc<dyn AnyJoinNetwork>, env: &Env) -> Result<ClusterId, JoinError> {
        Joining::join(self, &ForAnyTypes(network), env).await
    }
}

/// An [`HttpNetwork`] that sends this node's token to its peers.
#[async_trait]
pub(crate) trait AnyTokenNetwork: Send + Sync {
    async fn compare_token(
        &self,
        target: u64,
        node: &BasicNode,
    ) -> Result<Option<Replica<u64>>, NetworkError>;
}

#[async_trait]
impl<C: NodeTypeConfig> AnyTokenNetwork for HttpNetwork<C> {
    async fn compare_token(
        &self,
        target: u64,
        node: &BasicNode,
    ) -> Result<Option<Replica<u64>>, NetworkError> {
        HttpNetwork::compare_token(self, target, node).await
    }
}

/// The network that sends this node's token to its peers, or why there is none.
pub(crate) type TokenNetwork = Result<Arc<dyn AnyTokenNetwork>, &'static str>;
