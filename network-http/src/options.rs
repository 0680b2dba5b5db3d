//! The settings of the network, with their defaults.

use std::time::Duration;

const MIB: u32 = 1024 * 1024;

/// The timeouts and sizes of the client.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// How long one address may take to accept a connection. Default 1 s.
    pub connect_timeout: Duration,
    /// How long a connected peer may take to answer the handshake. Default 2 s.
    pub handshake_timeout: Duration,
    /// How long a request to bootstrap or join a cluster may take, including connecting. Default 3 s.
    pub form_timeout: Duration,
    /// The first pause after a failed attempt; it doubles with each further failure. Default 50 ms.
    pub backoff_min: Duration,
    /// The longest pause between attempts to reach a peer that is down. This roughly bounds how long this node
    /// takes to notice that the peer is back. Default 500 ms.
    pub backoff_max: Duration,
    /// The shortest pause after a peer has refused this node for a reason that is not temporary. The longest
    /// pause is twice this. Default 1 s.
    pub refused_backoff: Duration,
    /// How often the client checks that the peer still answers on an open connection. Default 1 s.
    pub keep_alive_interval: Duration,
    /// How long that answer may take before the connection counts as broken. Default 3 s.
    pub keep_alive_timeout: Duration,
    /// How many bytes a peer may send on one stream before this node has read them. Default 4 MiB.
    pub stream_window: u32,
    /// The same for all streams of a connection together, in bytes. Default 8 MiB.
    pub connection_window: u32,
    /// The largest append message sent, in bytes. Must be no greater than the receiver's
    /// [`ServerLimits::max_append_bytes`], and greater than the largest entry. Default 128 MiB.
    pub max_append_bytes: u32,
    /// How many bytes of a snapshot are sent in one frame. Default 1 MiB, which is also the greatest value.
    pub snapshot_chunk_bytes: u32,
    /// How many votes and heartbeats may wait to be sent to one peer before more are refused. Default 1,024.
    pub control_queue: usize,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            form_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_millis(500),
            refused_backoff: Duration::from_secs(1),
            keep_alive_interval: Duration::from_secs(1),
            keep_alive_timeout: Duration::from_secs(3),
            stream_window: 4 * MIB,
            connection_window: 8 * MIB,
            max_append_bytes: 128 * MIB,
            snapshot_chunk_bytes: MIB,
            control_queue: 1024,
        }
    }
}

/// The limits and timeouts of the server.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// How many connections of peers and clients may be open at the same time. Default 800, which fits the
    /// usual limit of 1,024 open files.
    ///
    /// A quarter of them, but at most 96, are reserved for peers. A sixteenth, but at most 16, are reserved for probes
    /// and admin requests. A client over the limit gets status 503.
    pub max_connections: usize,
    /// How long a client may take to send a request's head, and how long a connection may stay idle in
    /// HTTP/1.1. Default 30 s.
    pub header_timeout: Duration,
    /// How long client requests may keep running after shutdown has begun. Default 5 s.
    pub drain_timeout: Duration,
    /// How long a peer may take to send the handshake. Default 5 s.
    pub handshake_timeout: Duration,
    /// How long a snapshot transfer may make no progress before the server ends it. Default 60 s.
    pub snapshot_idle_timeout: Duration,
    /// The largest append message accepted, in bytes. Default 128 MiB.
    pub max_append_bytes: u32,
    /// How many appends of one stream may wait for their answer. With more, the server stops reading from the
    /// stream until some are answered. Default 1,024.
    pub max_appends_in_flight: usize,
    /// The same for the votes, heartbeats and other control messages of one peer. Default 1,024.
    pub max_control_in_flight: usize,
    /// How often the server checks that the other side still answers on an open HTTP/2 connection. Default 5
    /// s.
    pub keep_alive_interval: Duration,
    /// How long that answer may take before the connection is closed. Default 10 s.
    pub keep_alive_timeout: Duration,
    /// How many bytes may arrive on one stream before the server has read them. Default 4 MiB.
    pub stream_window: u32,
    /// The same for all streams of a connection together, in bytes. Default 8 MiB.
    pub connection_window: u32,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            max_connections: 800,
            header_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(5),
            snapshot_idle_timeout: Duration::from_secs(60),
            max_append_bytes: 128 * MIB,
            max_appends_in_flight: 1024,
            max_control_in_flight: 1024,
            keep_alive_interval: Duration::from_secs(5),
            keep_alive_timeout: Duration::from_secs(10),
            stream_window: 4 * MIB,
            connection_window: 8 * MIB,
        }
    }
}

/// The largest HTTP/2 frame that is accepted, in bytes. It is large, so that a large message needs few of
/// them.
pub(crate) const HTTP2_FRAME_BYTES: u32 = 256 * 1024;
/// The largest frame of this crate without entries or snapshot content, in bytes.
pub(crate) const MAX_SMALL_FRAME_BYTES: u32 = 64 * 1024;
/// The largest frame of a snapshot stream, in bytes: a chunk, or a description with a large membership.
pub(crate) const MAX_SNAPSHOT_FRAME_BYTES: u32 = 4 * MIB;
/// The largest chunk of a snapshot, in bytes.
pub(crate) const MAX_SNAPSHOT_CHUNK_BYTES: u32 = MIB;
