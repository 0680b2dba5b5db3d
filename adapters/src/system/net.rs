//! A simulation's replacement for TCP. The real sockets are in `openraft-network-http`.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// The network of a simulated program.
pub trait SimulatedNetwork: Send + Sync + 'static {
    /// Connects to `address`. Like TCP, this waits while nothing answers.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn SimulatedSocket>>>;

    /// Listens at `address`, until the result is dropped.
    ///
    /// # Errors
    /// If the address is in use, or belongs to another machine.
    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn SimulatedListener>>;
}

/// One end of a connection.
pub trait SimulatedSocket: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// The address of the other end.
    fn peer(&self) -> SocketAddr;

    /// Waits for the next byte, and leaves it unread. `None` at the end of the stream.
    fn poll_peek(&self, context: &mut Context<'_>) -> Poll<io::Result<Option<u8>>>;

    /// From now on, the connection breaks if the other machine acknowledges nothing for `silence`.
    fn break_after(&self, silence: Duration);

    /// From now on, closing resets the connection, and drops what has not arrived.
    fn reset_on_close(&self);
}

/// An address at which a program listens.
pub trait SimulatedListener: Debug + Send + Sync {
    /// The address.
    fn address(&self) -> SocketAddr;

    /// Waits for the next connection.
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Box<dyn SimulatedSocket>>;
}
