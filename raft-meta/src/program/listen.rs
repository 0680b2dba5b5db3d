//! Binds the addresses of etcd's flags, with the meaning that they have in Go.

use std::io::{self, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use openraft_ctl::exit::Failure;
use openraft_ctl::serve::cannot_listen;
use openraft_node::adapters::system::simulated;
use socket2::{Domain, Type};
use tokio::net::{TcpListener, UnixListener, lookup_host};

use crate::server::Socket;

/// The listen backlog. The kernel may cap it.
const LISTEN_BACKLOG: i32 = 4_096;

/// Like [`tcp`], but it also works in a simulation.
pub(super) async fn socket(address: &str, all: &[String]) -> Result<Socket, Failure> {
    let Some(program) = simulated() else { return tcp(address, all).await.map(Socket::Tcp) };
    let parsed = address.parse().map_err(io::Error::other);
    let listener = parsed.and_then(|parsed| program.listen(parsed));
    listener.map(Socket::Simulated).map_err(|error| cannot_listen(address, &error))
}

/// Binds `address`. Both `0.0.0.0` and `[::]` accept IPv4 and IPv6, except that `0.0.0.0` leaves IPv6 to another
/// listener in `all` that wants it on the same port. If a name has several addresses, IPv4 is tried first.
pub(super) async fn tcp(address: &str, all: &[String]) -> Result<TcpListener, Failure> {
    let mut found: Vec<_> =
        lookup_host(address).await.map_err(|error| cannot_listen(address, &error))?.collect();
    found.sort_by_key(SocketAddr::is_ipv6);
    let mut bound = Err(ErrorKind::AddrNotAvailable.into());
    for mut candidate in found {
        let leaves_ipv6 = candidate.is_ipv4() && has_ipv6_listener(all, candidate.port());
        if candidate.ip().is_unspecified() && !leaves_ipv6 {
            bound = bind(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), candidate.port()));
            let is_taken = bound.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
            if is_taken && candidate.is_ipv4() {
                bound = bind(candidate).inspect(|_| {
                    tracing::warn!(
                        "{address} accepts only IPv4: another listener is using that port for IPv6"
                    )
                });
            }
            // The machine may have no IPv6.
            candidate.set_ip([0; 4].into());
        }
        bound =
            bound.or_else(
                |error: io::Error| {
                    if error.kind() == ErrorKind::AddrInUse { Err(error) } else { bind(candidate) }
                },
            );
    }
    bound.map_err(|error| cannot_listen(address, &error))
}

fn has_ipv6_listener(addresses: &[String], port: u16) -> bool {
    addresses
        .iter()
        .filter_map(|address| address.parse::<SocketAddr>().ok())
        .any(|address| address.is_ipv6() && address.port() == port)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(LISTEN_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds a Unix socket, replacing a stale one that an earlier process left behind.
pub(super) fn unix(path: &Path) -> Result<UnixListener, Failure> {
    let is_socket = path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket());
    let is_stale = is_socket
        && std::os::unix::net::UnixStream::connect(path)
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    let removed = if is_stale { std::fs::remove_file(path) } else { Ok(()) };
    removed
        .and_then(|()| UnixListener::bind(path))
        .map_err(|error| Failure::error(format!("cannot listen on {}: {error}", path.display())))
}

/// Whether two addresses resolve to a common socket address, which is how etcd compares them.
pub(super) fn is_same_place(left: &str, right: &str) -> bool {
    let [left, right] =
        [left, right].map(|address| address.to_socket_addrs().into_iter().flatten().collect::<Vec<_>>());
    left.iter().any(|found| right.contains(found))
}
