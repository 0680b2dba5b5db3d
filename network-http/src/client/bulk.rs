//! Socket settings for connections that carry bulk data, over links that may be slow.
//!
//! On such a connection, an HTTP/2 ping queues behind the data, so a peer on a slow link would appear dead.
//! These connections therefore use no pings. Instead, they break if the peer's kernel acknowledges no data for
//! some time.
//!
//! Data that the local kernel has accepted fills the queues of a slow link, and delays later heartbeats. So
//! the kernel's send buffer starts small, and grows once a reply has shown that the link is fast.

use std::io;
use std::time::Duration;

use socket2::Socket;

use crate::socket;
use crate::tls::Connection;

/// The size of the kernel's send buffer at first. Linux uses twice this value.
const FIRST_BUFFER_BYTES: usize = 16 * 1024;
/// The size of the send buffer on a fast link.
const FAST_BUFFER_BYTES: usize = 4 << 20;
/// The buffer is limited only if a round trip takes no longer than this. A link with higher latency is fast
/// only with a lot of data in flight, and the kernel works out how much.
const MAX_SHORT_ROUND_TRIP: Duration = Duration::from_millis(5);
/// The throughput at which a link counts as fast.
const FAST_BYTES_PER_SECOND: u64 = 1 << 20;
/// Smaller messages do not show whether a link is fast.
const MIN_SAMPLE_BYTES: u64 = 16 * 1024;

/// Whether a message of `bytes` that was answered after `time` shows that the link is fast.
pub(super) fn is_fast(bytes: u64, time: Duration) -> bool {
    bytes >= MIN_SAMPLE_BYTES
        && u128::from(bytes) * 1_000_000 >= u128::from(FAST_BYTES_PER_SECOND) * time.as_micros()
}

/// The small send buffer of a connection. It stays small until the link is known to be fast.
pub(crate) struct SmallBuffer(Socket);

impl SmallBuffer {
    /// Enlarges the buffer. Call this once the link is known to be fast.
    pub(super) fn enlarge(self) {
        // If this fails, the connection still works with the small buffer.
        let _ = self.0.set_send_buffer_size(FAST_BUFFER_BYTES);
    }
}

/// Configures a connection for entries or a snapshot. It then breaks if the peer's kernel acknowledges nothing
/// for `silence`, and closing it discards unsent data so that this does not occupy the link.
///
/// Returns the small send buffer, unless the link's latency is too high for one. `round_trip` was measured on
/// earlier connections; a joining node has had none.
pub(super) fn prepare(
    connection: &Connection,
    silence: Duration,
    round_trip: Option<Duration>,
) -> io::Result<Option<SmallBuffer>> {
    let stream = match connection.socket() {
        socket::Socket::Tcp(stream) => stream,
        socket::Socket::Simulated(socket) => {
            socket.reset_on_close();
            socket.break_after(silence);
            return Ok(None);
        }
    };
    stream.set_zero_linger()?;
    let socket = socket2::SockRef::from(stream);
    socket.set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(silence))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(silence))?;
    // A busy machine makes both measurements too long, so the shorter one counts.
    if round_trip.into_iter().chain(connection.round_trip).min() > Some(MAX_SHORT_ROUND_TRIP) {
        return Ok(None);
    }
    socket.set_send_buffer_size(FIRST_BUFFER_BYTES)?;
    Ok(Some(SmallBuffer(socket.try_clone()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Dialer;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn the_first_connection_over_a_long_line_gets_no_small_buffer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (dialer, address) = (Dialer::new(None, LONG), listener.local_addr().unwrap().to_string());
        let mut dialling = std::pin::pin!(dialer.dial(&address));
        assert!(futures::poll!(&mut dialling).is_pending());
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(100)).await;
        tokio::time::resume();
        let connection = dialling.await.unwrap();

        assert!(prepare(&connection, LONG, None).unwrap().is_none());
        assert!(
            prepare(&connection, LONG, Some(MAX_SHORT_ROUND_TRIP)).unwrap().is_some(),
            "the line is known to be short"
        );
    }
}
