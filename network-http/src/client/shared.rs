//! `SharedClient`: what the routes to all peers share.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::HeaderValue;
use openraft_engine::ClusterVersion;
use parking_lot::Mutex;

use super::dialer::Dialer;
use super::plain::{Connections, PlainError, PlainRequest};
use crate::options::{HttpOptions, MAX_SMALL_FRAME_BYTES};
use crate::tokens::TokenSet;
use crate::transfers::SnapshotTransfers;
use crate::wire::addressing::NodeName;

pub(crate) struct SharedClient {
    pub(super) options: HttpOptions,
    pub(super) dialer: Mutex<Dialer>,
    pub(super) tokens: Mutex<Option<TokenSet>>,
    /// The newest cluster version that a core has reported.
    pub(super) version: AtomicU16,
    /// The limits for the snapshots that are sent.
    pub(super) transfers: Mutex<SnapshotTransfers>,
    /// Reused for requests about groups, which a node with many groups sends every second.
    connections: Connections,
}

impl SharedClient {
    pub(super) fn new(options: HttpOptions) -> Arc<Self> {
        let dialer =
            Dialer::new(None, options.connect_timeout).with_handshake_within(options.handshake_timeout);
        Arc::new(Self {
            options,
            dialer: Mutex::new(dialer),
            tokens: Mutex::default(),
            version: AtomicU16::new(ClusterVersion::FIRST.0),
            transfers: Mutex::default(),
            connections: Connections::default(),
        })
    }

    pub(super) fn version(&self) -> ClusterVersion {
        ClusterVersion(self.version.load(Ordering::Relaxed))
    }

    pub(super) fn dialer(&self) -> Dialer {
        self.dialer.lock().clone()
    }

    pub(super) fn authorization(&self) -> Option<HeaderValue> {
        self.tokens.lock().as_ref().map(TokenSet::authorization)
    }

    /// Sends a plain request to `path`, and returns the response. If there is a `recipient`, the
    /// connection is kept for reuse.
    pub(super) fn ask<'a>(
        &'a self,
        path: &'static str,
        target: &'a str,
        address: &'a str,
        body: Vec<u8>,
        recipient: Option<NodeName>,
    ) -> BoxFuture<'a, Result<Bytes, PlainError>> {
        let connections = recipient.is_some().then_some(&self.connections);
        let max_answer = MAX_SMALL_FRAME_BYTES as usize;
        let authorization = self.authorization();
        let request = PlainRequest { path, target, address, body, max_answer, recipient, authorization };
        request.send(self.dialer(), &self.options, self.options.form_timeout, connections).boxed()
    }
}

/// The name of a peer in errors and logs.
pub(super) fn describe(target: &dyn fmt::Display, address: &str) -> String {
    format!("node {target} at {address}")
}
