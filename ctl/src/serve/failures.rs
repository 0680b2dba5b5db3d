//! Explains to an operator why a node did not start.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};

use openraft_node::StartError;

use crate::exit::Failure;

/// Converts a node's start error into the failure that the program exits with.
pub fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Listen { address, source } => cannot_listen(&address, &source),
        error => Failure::error(error.to_string()),
    }
}

/// Returns the failure, with advice, for a program that cannot listen on `address` (`HOST:PORT`).
pub fn cannot_listen(address: &str, source: &io::Error) -> Failure {
    let advice = match source.kind() {
        ErrorKind::AddrInUse if nobody_listens(address) => {
            "nothing is listening there, but a connection is using the port, or did within the last minute: \
             try again later, and choose a port outside the system's ephemeral range, usually one below 32768"
        }
        ErrorKind::AddrInUse => {
            "another process is listening there: stop it, or give this node another address"
        }
        ErrorKind::PermissionDenied => {
            "use port 1024 or higher, or grant the process permission to bind lower ports"
        }
        ErrorKind::AddrNotAvailable => "use one of this machine's addresses, or 0.0.0.0 for all of them",
        _ => "use a HOST:PORT on this machine",
    };
    Failure::error(format!("cannot listen on {address}: {source}; {advice}"))
}

/// Whether the kernel confirms that nothing is listening on the port of `address`.
fn nobody_listens(address: &str) -> bool {
    let Some(port) = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) else { return false };
    // A machine without IPv6 has only the first table.
    has_listener("/proc/net/tcp", port) == Some(false) && has_listener("/proc/net/tcp6", port) != Some(true)
}

/// Whether the socket table in the file `table` has a listener on `port`. `None` if it cannot be opened.
fn has_listener(table: &str, port: u16) -> Option<bool> {
    let mut sockets = BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok);
    Some(sockets.any(|socket| listens_on(&socket, port)))
}

/// Whether this line of `/proc/net/tcp` describes a listener on `port`.
fn listens_on(socket: &str, port: u16) -> bool {
    const LISTENING: &str = "0A";
    // The fields are a number, the local address, the remote address and the state.
    let mut fields = socket.split_whitespace();
    fields.nth(1).is_some_and(|local| local.ends_with(&format!(":{port:04X}")))
        && fields.nth(1) == Some(LISTENING)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    async fn said(address: std::net::SocketAddr) -> String {
        let source = TcpListener::bind(address).await.unwrap_err();
        start_failure(StartError::Listen { address: address.to_string(), source }).to_string()
    }

    #[tokio::test]
    async fn a_port_that_a_connection_holds_is_not_blamed_on_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listening = listener.local_addr().unwrap();
        let words = said(listening).await;
        assert!(words.contains("another process is listening there"), "{words}");

        // Bound on all addresses, so that no other test can listen on the same port.
        let client = TcpSocket::new_v4().unwrap();
        client.bind("0.0.0.0:0".parse().unwrap()).unwrap();
        let connection = client.connect(listening).await.unwrap();
        let words = said(connection.local_addr().unwrap()).await;
        assert!(words.contains("nothing is listening there, but a connection is using the port"), "{words}");
    }
}
