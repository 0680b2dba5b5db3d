//! What the server asks of the node behind it, in bytes. `typed` implements this for an application's types,
//! so that the rest of the server is compiled once and not in every application.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::ServerError;
use openraft_engine::ClusterVersion;

use super::answer::Answering;
use super::origin::Origin;
use super::refusal_log::RefusalLog;
use super::snapshot_offer::SnapshotOffer;
use crate::body::ReadFrameError;
use crate::wire::PayloadError;
use crate::wire::addressing::NodeName;
use crate::wire::frame::Frame;
use crate::wire::handshake::Refusal;

/// Serves the requests of peers. Plain requests are passed as their body, and fail if that does not decode.
/// `known` is the newest cluster version that the sender supports.
#[async_trait]
pub(super) trait PeerService: Send + Sync {
    fn cluster_name(&self) -> String;

    /// This node's replica, encoded.
    fn own_replica(&self) -> Vec<u8>;

    /// Whether a core has started.
    fn is_running(&self) -> bool;

    /// Checks the first frame of a stream. Returns the frame that accepts the peer, and the service for its
    /// messages.
    ///
    /// # Errors
    /// The refusal to send.
    fn greet(
        &self,
        hello: &Frame,
        known: ClusterVersion,
        origin: &Origin,
        refusals: &Arc<RefusalLog>,
    ) -> Result<(Bytes, Box<dyn StreamService>), Refusal>;

    /// Records a refused hello if it addresses this node as a member, although this node is not in a cluster.
    fn record_refused_hello(&self, hello: &Frame, origin: &Origin);

    async fn form(&self, body: &[u8], origin: &Origin) -> Result<Vec<u8>, String>;

    /// `token` is the result of the guard's check of the request.
    async fn join(
        &self,
        body: &[u8],
        known: ClusterVersion,
        origin: &Origin,
        token: Result<(), String>,
    ) -> Result<Vec<u8>, String>;

    /// `recipient` is the node that the request's headers name.
    async fn about_group(
        &self,
        body: &[u8],
        known: ClusterVersion,
        origin: &Origin,
        recipient: Option<NodeName>,
    ) -> Result<GroupAnswer, String>;

    async fn repair(&self, body: &[u8], known: ClusterVersion, origin: &Origin) -> Result<Bytes, String>;
}

/// The response to a request about a group.
pub(super) enum GroupAnswer {
    /// The encoded reply, and this node's name if the request was meant for it.
    Reply(Vec<u8>, Option<NodeName>),
    /// The request is meant for another node, for this reason.
    Misdirected(String),
}

/// Passes the messages of one peer to the cores of their groups. An error ends the stream.
pub(super) trait StreamService: Send + Sync {
    /// The peer, for the log.
    fn peer(&self) -> String;

    fn control(&self, frame: &Frame) -> Result<Answering, StreamEnd>;

    fn append(&self, frame: &Frame) -> Result<Answering, StreamEnd>;

    /// Takes the description of a snapshot. The inner error is the answer if this node has no replica of the
    /// group.
    fn snapshot(&self, frame: &Frame) -> Result<Result<SnapshotOffer, ServerError>, StreamEnd>;
}

/// Why a stream ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamEnd {
    /// The other side closed it, or the connection broke.
    #[error("the stream was closed")]
    Closed,
    /// The peer violated the protocol. This is logged as a warning.
    #[error("{0}")]
    Bad(String),
}

impl From<ReadFrameError> for StreamEnd {
    fn from(error: ReadFrameError) -> Self {
        match error {
            ReadFrameError::Broken(_) => Self::Closed,
            ReadFrameError::Bad(error) => Self::Bad(error.to_string()),
        }
    }
}

impl From<PayloadError> for StreamEnd {
    fn from(error: PayloadError) -> Self {
        Self::Bad(error.to_string())
    }
}
