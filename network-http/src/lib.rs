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
//! - `tokens`: [`TokenSet`], the secrets that a program accepts and sends. `role`: [`Role`], what their
//!   holders are. `small_file` reads tokens and keys, up to a limit.
//! - `transfers`: the limits for snapshots, and how far each of them is. `traffic`: counts what is sent to
//!   peers.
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
//! So no urgent message waits behind much data. Each connection carries one long HTTP/2 request and one long
//! response, whose bodies are [frames](frame). A frame names its group. The first frame in each direction
//! states the version, the cluster and the node. On a connection for entries, groups that have waiting
//! messages are served round-robin.
//!
//! A [`Resolver`] finds the socket addresses of a peer. Its answers are used for some seconds, and not after
//! a failed connection. A slow lookup runs to its end, and the last answer is used meanwhile.
//!
//! If the connection of a snapshot breaks, the transfer continues on another one. Both nodes must have said
//! in the header `x-raft-snapshot-resume` of request and answer that they can do this. The receiver then says
//! twice that it is ready: after the handshake, when it has a place for a snapshot, and after the description
//! of the snapshot, with the number of bytes that it has already and their checksum. Release 0.1.0 does not
//! send the header, and gets no such frames. If the request also has `x-raft-snapshot-progress`, the receiver repeats that
//! frame while its installation advances.
//!
//! `POST /raft/form` and `POST /raft/join` are plain requests, for nodes that are not in a cluster yet. With
//! `POST /raft/group`, a node asks another one about a group: to join it, to leave it, or to end it. With
//! `POST /raft/repair`, it asks for entries of the log or for the snapshot, because its own are damaged. The
//! header `x-raft-wire-version` of request and answer states the version. All paths that do not begin with
//! `/raft/` belong to the application.
//!
//! A request to `/raft/group` names the cluster in the header `x-raft-cluster-id`, and the node that is meant
//! in `x-raft-node-id`, if the sender knows more than its address. Any other node does nothing, and answers
//! with the status 421. The answer names the node that gives it in the same headers. Release 0.2.0 sends
//! neither, and gets only answers that it can decode.
//!
//! Every request between nodes, and its answer, has the header `x-raft-cluster-version-known`: the newest
//! version of a cluster that the program understands. Release 0.1.0 does not send it, and is refused if its
//! cluster has a later version.
//!
//! A node with a token sends it with every request, in the header `Authorization`. The server checks it only
//! [on demand](RaftSlot::demand_token), and when a cluster forms. With `POST /raft/token`, a node asks
//! whether another one sends the same token.
//!
//! Without [`Tls`], nothing is encrypted. Without it and without a token that is demanded, the handshake
//! protects against mistakes, not against an attacker who can reach the port.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// The time limits of connections count on tokio's clock, which a simulation pauses: no promise of a node
// depends on them. Tasks start in `task`, and connections come from `socket`.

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
pub use server::{HeldSocket, JoinedAnswers, OpenRequests};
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
