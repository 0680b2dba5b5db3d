//! A connection, encrypted or not.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::client::legacy::connect::{Connected, Connection as HttpConnection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsStream, server};
use tokio_util::either::Either;

use super::names::PeerCertificate;
use super::trust::{Half, Trust};
use crate::socket::Socket;

type Stream = Either<Socket, Box<TlsStream<Socket>>>;

/// A connection to another process, with or without TLS.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    peer_certificate: Option<PeerCertificate>,
    /// `None` if the other side presented no certificate.
    trust: Option<Trust>,
    /// How long the TCP handshake took, if this side dialled.
    pub(crate) round_trip: Option<Duration>,
}

impl Connection {
    pub(crate) fn plain(stream: Socket) -> Self {
        Self { stream: Either::Left(stream), peer_certificate: None, trust: None, round_trip: None }
    }

    pub(super) fn encrypted(
        stream: TlsStream<Socket>,
        peer_certificate: Option<PeerCertificate>,
        trust: Option<Trust>,
    ) -> Self {
        Self { stream: Either::Right(Box::new(stream)), peer_certificate, trust, round_trip: None }
    }

    pub(super) fn dialled_in(self, round_trip: Duration) -> Self {
        Self { round_trip: Some(round_trip), ..self }
    }

    /// The underlying socket.
    pub(crate) fn socket(&self) -> &Socket {
        match &self.stream {
            Either::Left(stream) => stream,
            Either::Right(stream) => stream.get_ref().0,
        }
    }

    /// The certificate that the other side presented, if any.
    pub(crate) fn peer_certificate(&self) -> Option<&PeerCertificate> {
        self.peer_certificate.as_ref()
    }
}

/// A connection that a [`ServerTls`](super::ServerTls) has accepted. It fails when its client is no longer
/// trusted.
#[derive(Debug)]
pub struct ServerConnection<S> {
    pub(super) stream: server::TlsStream<S>,
    pub(super) trust: Option<Trust>,
}

impl<S> ServerConnection<S> {
    /// The verified certificate of the client, in DER. `None` if the server asks for none.
    pub fn certificate(&self) -> Option<&[u8]> {
        Some(self.stream.get_ref().1.peer_certificates()?.first()?)
    }
}

/// Reading and writing, for a type with the fields `stream` and `trust`.
macro_rules! guarded_io {
    ([$($generics:tt)*] $connection:ty, $stream:ty) => {
        impl<$($generics)*> $connection {
            /// Polls `io`, unless the other side is no longer trusted.
            fn poll_io<T>(
                &mut self,
                half: Half,
                cx: &mut Context<'_>,
                io: impl FnOnce(Pin<&mut $stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
            ) -> Poll<io::Result<T>> {
                let stream = Pin::new(&mut self.stream);
                match &self.trust {
                    Some(trust) => trust.guard(half, cx, |cx| io(stream, cx)),
                    None => io(stream, cx),
                }
            }
        }

        impl<$($generics)*> AsyncRead for $connection {
            fn poll_read(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buf: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                self.poll_io(Half::Read, cx, |stream, cx| stream.poll_read(cx, buf)).map_err(|error| {
                    match error.kind() {
                        // The other process was killed, for example. The TLS library says more than an
                        // operator needs.
                        io::ErrorKind::UnexpectedEof => {
                            io::Error::new(error.kind(), "the other side closed the connection")
                        }
                        _ => error,
                    }
                })
            }
        }

        impl<$($generics)*> AsyncWrite for $connection {
            fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
                self.poll_io(Half::Write, cx, |stream, cx| stream.poll_write(cx, buf))
            }

            fn poll_write_vectored(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bufs: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                self.poll_io(Half::Write, cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
            }

            fn is_write_vectored(&self) -> bool {
                self.stream.is_write_vectored()
            }

            fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_io(Half::Write, cx, |stream, cx| stream.poll_flush(cx))
            }

            fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                self.poll_io(Half::Write, cx, |stream, cx| stream.poll_shutdown(cx))
            }
        }
    };
}

guarded_io!([] Connection, Stream);
guarded_io!([S: AsyncRead + AsyncWrite + Unpin] ServerConnection<S>, server::TlsStream<S>);

impl HttpConnection for Connection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
