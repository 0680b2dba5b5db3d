//! Addresses on loopback that no other test takes, also while their node is down.
//!
//! The system gives the ports of outgoing connections from the same range as free ports. So each cluster gets
//! a loopback address of its own, from which nothing connects. A program that cannot be given an address gets
//! [low ports](free_low_ports).

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// Below the ports that the system gives to outgoing connections.
const LOW_PORTS: Range<u32> = 12_000..31_000;

/// A loopback address for one cluster, made of the process id and a counter. It is 127.0.0.1 if the system
/// has no other.
fn own_host() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let number = (NEXT.fetch_add(1, Ordering::Relaxed) % 250) as u8;
    let host = Ipv4Addr::new(127, 1 + high % 250, low, 1 + number);
    if hold_port(host, 0).is_ok() { host } else { Ipv4Addr::LOCALHOST }
}

/// A socket that is bound to this port, or to any free one if it is 0, and does not listen. A process that
/// another test forks at this moment has a copy of the socket until it executes its program. If that copy
/// were listening, a node could not listen on the port.
fn hold_port(host: Ipv4Addr, port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((host, port).into())?;
    Ok(socket)
}

/// Addresses for the nodes of one cluster. They have the same host, and nothing listens there.
///
/// # Errors
/// If there are no free ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let host = own_host();
    // All ports stay bound until all are chosen, because the system may give out a released port again at
    // once.
    let held: Vec<TcpSocket> = (0..count).map(|_| hold_port(host, 0)).collect::<io::Result<_>>()?;
    held.iter().map(TcpSocket::local_addr).collect()
}

/// The same as a list of the nodes 1 to `count`, each with its address.
pub fn addresses(count: u64) -> Vec<(u64, String)> {
    let addresses = free_addresses(count as usize).unwrap();
    (1..).zip(addresses.iter().map(SocketAddr::to_string)).collect()
}

/// The nodes 1 to `count`, each with its address and a listener there.
pub fn listeners(count: u64) -> Vec<(u64, String, TcpListener)> {
    let host = own_host();
    let bound = (1..=count).map(|id| (id, TcpListener::bind((host, 0)).unwrap()));
    bound.map(|(id, listener)| (id, listener.local_addr().unwrap().to_string(), listener)).collect()
}

/// The first of `count` ports in a row that are free on `host` and that no outgoing connection gets. Each
/// call returns others.
pub fn free_low_ports(host: Ipv4Addr, count: u16) -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let (step, choices) = (u32::from(count), LOW_PORTS.end - LOW_PORTS.start);
    // Processes with neighbouring ids begin far apart.
    let offset = std::process::id() % choices * 101;
    (0..choices)
        .map(|_| LOW_PORTS.start + (offset + NEXT.fetch_add(step, Ordering::Relaxed)) % choices)
        .map(|first| u16::try_from(first).unwrap())
        .find(|first| (0..count).all(|i| hold_port(host, first + i).is_ok()))
        .expect("some low ports are free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_can_listen_on_a_port_while_another_process_has_a_copy_of_the_socket_that_held_it() {
        let held = hold_port(own_host(), 0).unwrap();
        let node = TcpListener::bind(held.local_addr().unwrap());
        assert!(node.is_ok(), "{node:?}");
    }
}
