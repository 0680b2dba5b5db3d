//! Sockets and listeners, either real TCP or simulated.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use openraft_adapters::system::net::{SimulatedListener, SimulatedSocket};
use openraft_adapters::system::{Simulated, simulated};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Simulated(Box<dyn SimulatedSocket>),
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        Self::Tcp(stream)
    }
}

impl Socket {
    /// Connects to `address`, in the network of `program` if there is one.
    pub(crate) async fn connect(program: Option<&dyn Simulated>, address: SocketAddr) -> io::Result<Self> {
        if let Some(program) = program {
            return program.connect(address).await.map(Self::Simulated);
        }
        let stream = TcpStream::connect(address).await?;
        // If nothing listens on a local port, the kernel may connect a socket to itself.
        if stream.local_addr()? == stream.peer_addr()? {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        stream.set_nodelay(true)?;
        Ok(Self::Tcp(stream))
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(stream) => stream.peer_addr(),
            Self::Simulated(socket) => Ok(socket.peer()),
        }
    }

    /// Waits for the next byte, and leaves it unread. `None` at the end of the stream.
    pub(crate) async fn peek(&self) -> io::Result<Option<u8>> {
        match self {
            Self::Tcp(stream) => {
                let mut first = [0];
                Ok((stream.peek(&mut first).await? > 0).then_some(first[0]))
            }
            Self::Simulated(socket) => poll_fn(|cx| socket.poll_peek(cx)).await,
        }
    }
}

/// Calls the same method of either kind of socket.
macro_rules! either {
    ($socket:ident.$method:ident($($argument:expr),*)) => {
        match $socket.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).$method($($argument),*),
            Self::Simulated(socket) => Pin::new(socket).$method($($argument),*),
        }
    };
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self.poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        either!(self.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.poll_shutdown(cx))
    }
}

/// One address at which a server listens. For `openraft-node` only.
#[derive(Debug)]
pub struct Listener(Bound);

#[derive(Debug)]
enum Bound {
    Tcp(TcpListener),
    Simulated(Arc<dyn SimulatedListener>),
}

// Like tokio's listener, a simulated one has no state that a panic could leave half changed.
impl UnwindSafe for Listener {}
impl RefUnwindSafe for Listener {}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self(Bound::Tcp(listener))
    }
}

impl Listener {
    /// Listens on the first of `addresses` that can be bound.
    ///
    /// # Errors
    /// The error for the last address, if none can be bound.
    pub async fn bind(addresses: &[SocketAddr]) -> io::Result<Self> {
        let Some(program) = simulated() else { return TcpListener::bind(addresses).await.map(Self::from) };
        let none = Err(io::ErrorKind::InvalidInput.into());
        let bound = addresses.iter().fold(none, |bound, address| bound.or_else(|_| program.listen(*address)));
        bound.map(|listener| Self(Bound::Simulated(listener)))
    }

    /// The address, with the port that the system has chosen.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Bound::Tcp(listener) => listener.local_addr(),
            Bound::Simulated(listener) => Ok(listener.address()),
        }
    }

    /// Returns two handles to the same socket.
    pub(crate) fn twice(self) -> io::Result<(Self, Self)> {
        match self.0 {
            Bound::Tcp(listener) => {
                let listener = listener.into_std()?;
                Ok((
                    TcpListener::from_std(listener.try_clone()?)?.into(),
                    TcpListener::from_std(listener)?.into(),
                ))
            }
            Bound::Simulated(listener) => {
                Ok((Self(Bound::Simulated(listener.clone())), Self(Bound::Simulated(listener))))
            }
        }
    }

    pub(crate) fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Socket>> {
        match &self.0 {
            Bound::Tcp(listener) => listener.poll_accept(cx).map_ok(|(stream, _)| stream.into()),
            Bound::Simulated(listener) => {
                listener.poll_accept(cx).map(|socket| Ok(Socket::Simulated(socket)))
            }
        }
    }
}
