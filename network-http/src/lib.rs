//! The network between nodes, over HTTP/2: a client with which the core sends messages to peers, and a server
//! that answers peers and clients at one address.
//!
//! # Layout
//!
//! - `wire`: what nodes send to each other, in [frames](frame) and plain requests, and who may send it.
//!   Without I/O.
//! - `body`: frames as the body of an HTTP message, and back.
//! - `client`: [`HttpNetwork`], and the connections to each peer.
//! - `server`: [`serve`], for peers and clients at one address.
//! - `tls`: [`Tls`], the certificates of both sides, and a [`Connection`] with or without them.
//!   [`ServerTls`] is for a further port of an application.
//! - `tokens`: [`TokenSet`], the secrets that a process accepts and sends. `role`: [`Role`], what their
//!   holders may do. `small_file` reads tokens and keys, up to a size limit.
//! - `transfers`: the limits and progress of snapshot transfers. `traffic`: counts what is sent to peers.
//! - `options`: [`HttpOptions`] and [`ServerLimits`], every time and size that can be set.
//! - `task`: starts tasks.
//! - `testing`: code that only tests use.
//!
//! # On the wire
//!
//! A node has one [`HttpNetwork`], and all its groups share the connections to a peer:
//!
//! | path | connections | for |
//! |---|---|---|
//! | `POST /raft/control` | 1 | votes, heartbeats, leader transfers and read indexes |
//! | `POST /raft/append` | at most 2 | entries; a group always uses the same one, so its messages stay in order |
//! | `POST /raft/snapshot` | 1 for each transfer | a snapshot |
//!
//! Urgent messages thus never wait behind bulk data. Each connection carries one long HTTP/2 request and one
//! long response, whose bodies are [frames](frame). A frame names its group. The first frame in each
//! direction states the version, the cluster and the node. On a connection for entries, groups that have
//! waiting messages are served round-robin.
//!
//! A [`Resolver`] finds the socket addresses of a peer. Its results are cached for a few seconds, or until a
//! connection fails. A slow lookup runs to completion, and the previous result is used in the meantime.
//!
//! If a snapshot's connection breaks, the transfer resumes on a new one. Both nodes must announce support for
//! this with the header `x-raft-snapshot-resume`, in the request and the response. The receiver then reports
//! twice that it is ready: after the handshake, if it has capacity for a snapshot, and after the snapshot's
//! description, with the number of bytes it already has and their checksum. Release 0.1.0 does not send the
//! header, and gets no such frames. If the request also has `x-raft-snapshot-progress`, the receiver repeats
//! that frame while the installation makes progress.
//!
//! `POST /raft/form` and `POST /raft/join` are plain requests, for nodes that are not in a cluster yet. With
//! `POST /raft/group`, a node asks another to let it join, leave or end a group. With `POST /raft/repair`, it
//! asks for log entries or the snapshot, because its own copy is corrupt. The header `x-raft-wire-version`
//! carries the wire version in both request and response. All paths outside `/raft/` belong to the
//! application.
//!
//! A request to `/raft/group` names the cluster in the header `x-raft-cluster-id`, and the intended recipient
//! in `x-raft-node-id`, if the sender knows more than its address. Any other node does nothing, and responds
//! with status 421. The response names the responding node in the same headers. Release 0.2.0 sends neither,
//! and only gets responses that it can decode.
//!
//! Every request and response between nodes has the header `x-raft-cluster-version-known`: the newest cluster
//! version that the sender supports. Release 0.1.0 does not send it, and is refused if its cluster has a later
//! version.
//!
//! A node with a token sends it with every request, in the `Authorization` header. The server checks it only
//! [on demand](RaftSlot::demand_token), and during bootstrap. With `POST /raft/token`, a node asks whether
//! another one sends the same token.
//!
//! Without [`Tls`], nothing is encrypted. If no token is required either, the handshake protects against
//! mistakes, but not against an attacker who can reach the port.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Connection timeouts use tokio's clock, which a simulation pauses. None of a node's promises depends on them.
// Tasks are spawned in `task`, and connections come from `socket`.

mod body;
mod client;
mod options;
mod role;
mod server;
mod small_file;
mod socket;
mod task;
#[cfg(any(test, feature = "fuzzing"))]
mod testing;
mod tls;
mod tokens;
mod traffic;
mod transfers;
mod wire;

pub use client::{Dialer, Dns, HttpNetwork, PeerAddress, Resolver, Troubles, innermost};
pub use options::{HttpOptions, ServerLimits};
pub use role::Role;
#[doc(hidden)]
pub use server::{
    AnnouncedLimits, HeldSocket, JoinedAnswers, MergingStream, OnDrop, OpenRequests, OperatorPaths,
    RepeatedWarnings, ResponseBudget, ResponseReservation, RewritingStream, TrackedBody,
    small_frames_warning,
};
pub use server::{Listeners, RaftSlot, ServerParts, Visitor, serve, serve_on, serve_with_tls};
#[doc(hidden)]
pub use small_file::read_small_file;
#[doc(hidden)]
pub use socket::Listener;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use testing::fuzzing;
pub use tls::{
    CertificateEnd, ChainLink, Connection, REQUIRES_TLS_HEADER, ServerConnection, ServerTls,
    ServerTlsOptions, Tls, TlsError, TlsFiles, TlsMode,
};
pub use tokens::{TokenHolder, TokenSet};
pub use traffic::{Distribution, LaneTraffic, PeerTraffic, Traffic};
pub use transfers::{SnapshotLimits, SnapshotTotals, SnapshotTransfer, SnapshotTransfers};
pub use wire::{KNOWN_VERSION_HEADER, WIRE_VERSION, frame};

// The unit tests share their types, because generic code is compiled again for each.
#[cfg(test)]
openraft_adapters::declare_raft_types!(T: D = String);
