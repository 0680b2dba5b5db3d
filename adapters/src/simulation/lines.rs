//! `Lines`: the network links between machines, and how connections are made over them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::chance::Chance;
use super::clock::sleep;
use super::socket::Socket;
use super::world::{Conditions, Record};
use crate::system::net::{SimulatedListener, SimulatedSocket};

/// How long TCP waits before it retransmits a lost packet.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// How long it waits before it retransmits the first packet of a connection.
const SYN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The network links between the machines of a [`World`](super::World). It is cheap to clone.
///
/// They behave like TCP: data that a cut has blocked arrives when the cut ends, unless the connection has broken
/// meanwhile. A connection needs both directions.
#[derive(Clone)]
pub struct Lines(Arc<Shared>);

struct Shared {
    chance: Chance,
    conditions: Arc<Conditions>,
    record: Record,
    state: Mutex<State>,
    /// Notified whenever a fault or the power of a machine changes.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The lower address comes first.
    cut: BTreeSet<(IpAddr, IpAddr)>,
    /// Pairs in which the first machine cannot connect to the second.
    firewalls: BTreeSet<(IpAddr, IpAddr)>,
    /// Pairs that lose large packets. The lower address comes first.
    narrow: BTreeSet<(IpAddr, IpAddr)>,
    /// By sender and receiver.
    slow: BTreeMap<(IpAddr, IpAddr), Duration>,
    /// Where a machine's connections to an address are redirected.
    redirected: BTreeMap<(IpAddr, SocketAddr), SocketAddr>,
    /// How often the connections of two machines were reset.
    resets: BTreeMap<(IpAddr, IpAddr), u64>,
    /// How often each machine was switched on or off. An odd number means on.
    power_toggles: BTreeMap<IpAddr, u64>,
    listeners: BTreeMap<SocketAddr, Weak<Listener>>,
    last_port: u16,
}

/// The largest packet that passes a line which loses large ones.
const NARROW_BYTES: usize = 1_400;

fn pair(one: IpAddr, other: IpAddr) -> (IpAddr, IpAddr) {
    (one.min(other), one.max(other))
}

/// One direction of a connection. It holds the counts of power toggles and resets from when it was established.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    from: (IpAddr, u64),
    to: (IpAddr, u64),
    resets: u64,
}

/// What happens to a packet on a [`Route`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteState {
    Open,
    /// It is retransmitted again and again, and never acknowledged.
    Silent,
    /// The receiver knows no such connection.
    Reset,
    /// The sender has lost power.
    Unsent,
}

impl Route {
    pub(super) fn back(self) -> Self {
        Self { from: self.to, to: self.from, ..self }
    }
}

impl fmt::Debug for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lines").field("cut", &self.0.state.lock().cut).finish_non_exhaustive()
    }
}

impl Lines {
    pub(super) fn new(chance: Chance, conditions: Arc<Conditions>, record: Record) -> Self {
        Self(Arc::new(Shared { chance, conditions, record, state: Mutex::default(), changed: Notify::new() }))
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.0.state.lock());
        self.0.changed.notify_waiters();
    }

    /// Drops all packets between two machines.
    pub fn cut(&self, one: IpAddr, other: IpAddr) {
        self.change(|state| state.cut.extend([pair(one, other)]));
    }

    /// Drops the attempts of `from` to connect to `to`, like a firewall. Open connections keep working.
    pub fn block_dials(&self, from: IpAddr, to: IpAddr) {
        self.change(|state| state.firewalls.extend([(from, to)]));
    }

    /// Drops the packets of more than 1,400 bytes between two machines, like a wrong MTU. As in TCP, nothing that follows one
    /// on its connection arrives either.
    pub fn lose_large_packets(&self, one: IpAddr, other: IpAddr) {
        self.change(|state| state.narrow.extend([pair(one, other)]));
    }

    /// Delays all packets between two machines by `more`.
    pub fn slow_down(&self, one: IpAddr, other: IpAddr, more: Duration) {
        self.change(|state| state.slow.extend([((one, other), more), ((other, one), more)]));
    }

    /// Like [`slow_down`](Self::slow_down), but only for the packets that `from` sends.
    pub fn slow_down_one_way(&self, from: IpAddr, to: IpAddr, more: Duration) {
        self.change(|state| state.slow.extend([((from, to), more)]));
    }

    /// Breaks the open connections between two machines, and drops their data in flight.
    pub fn reset(&self, one: IpAddr, other: IpAddr) {
        self.change(|state| *state.resets.entry(pair(one, other)).or_default() += 1);
    }

    /// Redirects new connections from `from` to `address`, so that they reach `instead`. This simulates a
    /// proxy, or a machine that has taken over the address.
    pub fn redirect(&self, from: IpAddr, address: SocketAddr, instead: SocketAddr) {
        self.change(|state| state.redirected.extend([((from, address), instead)]));
    }

    /// Ends all cuts, firewalls, losses, delays and redirections.
    pub fn heal(&self) {
        self.change(|state| {
            state.cut.clear();
            state.firewalls.clear();
            state.narrow.clear();
            state.slow.clear();
            state.redirected.clear();
        });
    }

    /// Whether a cut, a firewall, a loss of large packets or a redirection stands between two machines.
    pub fn is_obstructed(&self, one: IpAddr, other: IpAddr) -> bool {
        let state = self.0.state.lock();
        let redirected = state.redirected.keys().map(|(from, to)| (*from, to.ip()));
        let mut ends =
            state.cut.iter().chain(&state.firewalls).chain(&state.narrow).copied().chain(redirected);
        ends.any(|(from, to)| pair(from, to) == pair(one, other))
    }

    pub(super) fn set_power(&self, machine: IpAddr, is_on: bool) {
        self.change(|state| {
            let power_toggles = state.power_toggles.entry(machine).or_default();
            let was_on = *power_toggles % 2 == 1;
            if was_on != is_on {
                *power_toggles += 1;
            }
        });
    }

    pub(super) fn stop_listening(&self, machine: IpAddr) {
        self.0.state.lock().listeners.retain(|address, _| address.ip() != machine);
    }

    pub(super) fn record(&self) -> &Record {
        &self.0.record
    }

    pub(super) fn chance(&self) -> &Chance {
        &self.0.chance
    }

    /// How long the next packet takes on `route`.
    pub(super) fn delay(&self, route: Route) -> Duration {
        let Shared { chance, conditions, state, .. } = &*self.0;
        let more = state.lock().slow.get(&(route.from.0, route.to.0)).copied().unwrap_or_default();
        // Timers count in milliseconds, so only a packet without any delay arrives in the same one.
        let usual = chance.micros(0, conditions.latency.as_micros() as u64 + 1_000).as_millis() as u64;
        let retransmit =
            if chance.one_in(conditions.lose_one_in) { RETRANSMIT_DELAY } else { Duration::ZERO };
        Duration::from_millis(usual) + more + retransmit
    }

    pub(super) fn route_state(&self, route: Route) -> RouteState {
        let state = self.0.state.lock();
        let ends = pair(route.from.0, route.to.0);
        let sender_toggles = state.power_toggles.get(&route.from.0).copied();
        let receiver_toggles = state.power_toggles.get(&route.to.0).copied();
        if sender_toggles != Some(route.from.1) {
            RouteState::Unsent
        } else if state.resets.get(&ends).copied().unwrap_or(0) != route.resets {
            RouteState::Reset
        } else if state.cut.contains(&ends) || receiver_toggles.is_none_or(|toggles| toggles % 2 == 0) {
            RouteState::Silent
        } else if receiver_toggles != Some(route.to.1) {
            RouteState::Reset
        } else {
            RouteState::Open
        }
    }

    /// Waits until the state of `route` is not `unwanted`, and returns it.
    pub(super) async fn wait_while(&self, unwanted: RouteState, route: Route) -> RouteState {
        loop {
            let changed = self.0.changed.notified();
            let route_state = self.route_state(route);
            if route_state != unwanted {
                return route_state;
            }
            changed.await;
        }
    }

    /// Waits until a packet of this size can pass `route`.
    pub(super) async fn until_it_fits(&self, route: Route, bytes: usize) {
        if bytes <= NARROW_BYTES {
            return;
        }
        loop {
            let changed = self.0.changed.notified();
            let is_narrow = self.0.state.lock().narrow.contains(&pair(route.from.0, route.to.0));
            if !is_narrow || self.route_state(route) != RouteState::Open {
                return;
            }
            changed.await;
        }
    }

    fn route(&self, from: IpAddr, to: IpAddr) -> Route {
        let state = self.0.state.lock();
        Route {
            from: state.route_end(from),
            to: state.route_end(to),
            resets: state.resets.get(&pair(from, to)).copied().unwrap_or(0),
        }
    }

    pub(super) async fn connect(
        self,
        from: IpAddr,
        dialled: SocketAddr,
    ) -> io::Result<Box<dyn SimulatedSocket>> {
        let (route, to) = loop {
            let to = self.0.state.lock().redirected.get(&(from, dialled)).copied().unwrap_or(dialled);
            sleep(self.delay(self.route(from, to.ip()))).await;
            let route = self.route(from, to.ip());
            if self.route_state(route) == RouteState::Open
                && !self.0.state.lock().firewalls.contains(&(from, to.ip()))
            {
                break (route, to);
            }
            sleep(SYN_RETRY_DELAY).await;
        };
        let (listener, local_address) = {
            let mut state = self.0.state.lock();
            let listener = state.listeners.get(&to).and_then(Weak::upgrade);
            (listener, SocketAddr::new(from, state.next_port()))
        };
        let dialler = listener.map(|listener| {
            let (dialler, accepted) = Socket::pair(&self, route, local_address, dialled);
            let mut backlog = listener.backlog.lock();
            backlog.sockets.push_back(accepted);
            backlog.wakers.drain(..).for_each(Waker::wake);
            dialler
        });
        sleep(self.delay(route.back())).await;
        Ok(Box::new(dialler.ok_or(io::ErrorKind::ConnectionRefused)?))
    }

    pub(super) fn listen(
        &self,
        machine: IpAddr,
        wanted: SocketAddr,
    ) -> io::Result<Arc<dyn SimulatedListener>> {
        if wanted.ip() != machine && !wanted.ip().is_unspecified() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let mut state = self.0.state.lock();
        let address =
            SocketAddr::new(machine, if wanted.port() == 0 { state.next_port() } else { wanted.port() });
        if state.listeners.get(&address).is_some_and(|listener| listener.strong_count() > 0) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let listener = Arc::new(Listener { address, backlog: Mutex::default() });
        state.listeners.insert(address, Arc::downgrade(&listener));
        Ok(listener)
    }
}

impl State {
    fn route_end(&self, machine: IpAddr) -> (IpAddr, u64) {
        (machine, self.power_toggles.get(&machine).copied().unwrap_or(0))
    }

    fn next_port(&mut self) -> u16 {
        self.last_port = (self.last_port + 1) % 20_000;
        40_000 + self.last_port
    }
}

#[derive(Debug)]
struct Listener {
    address: SocketAddr,
    backlog: Mutex<Backlog>,
}

#[derive(Debug, Default)]
struct Backlog {
    sockets: VecDeque<Socket>,
    wakers: Vec<Waker>,
}

impl SimulatedListener for Listener {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Box<dyn SimulatedSocket>> {
        let mut backlog = self.backlog.lock();
        if let Some(socket) = backlog.sockets.pop_front() {
            return Poll::Ready(Box::new(socket));
        }
        if !backlog.wakers.iter().any(|waker| waker.will_wake(context.waker())) {
            backlog.wakers.push(context.waker().clone());
        }
        Poll::Pending
    }
}
