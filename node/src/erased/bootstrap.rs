//! `AnyBootstrap`: the protocols by which a node forms or joins a cluster, and answers others that do.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::{
    Env, FormReply, FormRequest, FormationNetwork, Identity, IdentityStore, NetworkError,
};
use openraft_core::Raft;
use openraft_core::formation::{Formation, FormationStatus};
use openraft_core::join::{Admission, JoinError, Joining};
use openraft_engine::{BasicNode, ClusterId, InitialNodes, Replica};
use openraft_network_http::HttpNetwork;
use tokio::sync::watch;

use crate::parts::{NodeNetwork, NodeTypeConfig};

/// What the replica of the group 0 needs for them.
pub(crate) struct Bootstrap<C: NodeTypeConfig> {
    pub(crate) identity: Arc<dyn IdentityStore<C>>,
    pub(crate) formation: Arc<Formation<C>>,
    pub(crate) admission: Arc<Admission<C>>,
    pub(crate) raft: Raft<C>,
    pub(crate) network: Arc<dyn NodeNetwork<C>>,
}

/// A [`Bootstrap`]. [`Formation`] explains most methods.
#[async_trait]
pub(crate) trait AnyBootstrap: Any + Send + Sync {
    fn identity(&self) -> Identity<u64>;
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

    /// See [`Joining::new`].
    fn joining(&self, me: BasicNode, members: Vec<BasicNode>, promote: bool) -> Box<dyn AnyJoining>;
}

#[async_trait]
impl<C: NodeTypeConfig> AnyBootstrap for Bootstrap<C> {
    fn identity(&self) -> Identity<u64> {
        self.identity.identity()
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

    fn joining(&self, me: BasicNode, members: Vec<BasicNode>, promote: bool) -> Box<dyn AnyJoining> {
        let joining = Joining::new(self.identity.clone(), me, members, promote);
        Box::new(JoiningOver { joining, network: self.network.clone() })
    }
}

/// A [`FormationNetwork`].
#[async_trait]
pub(crate) trait AnyFormationNetwork: Send + Sync {
    async fn form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError>;
}

struct ForAnyTypes(Arc<dyn AnyFormationNetwork>);

#[async_trait]
impl<C: NodeTypeConfig> FormationNetwork<C> for ForAnyTypes {
    async fn form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError> {
        self.0.form(target, node, request).await
    }
}

struct JoiningOver<C: NodeTypeConfig> {
    joining: Joining<C>,
    network: Arc<dyn NodeNetwork<C>>,
}

/// A [`Joining`] with its network.
#[async_trait]
pub(crate) trait AnyJoining: Send + Sync {
    fn waiting(&self) -> watch::Receiver<String>;
    async fn join(&self, env: &Env) -> Result<ClusterId, JoinError>;
}

#[async_trait]
impl<C: NodeTypeConfig> AnyJoining for JoiningOver<C> {
    fn waiting(&self) -> watch::Receiver<String> {
        self.joining.waiting()
    }

    async fn join(&self, env: &Env) -> Result<ClusterId, JoinError> {
        self.joining.join(&*self.network, env).await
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
