//! The simulated network: loses, delays and repeats messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft_adapters::simulation::Chance;
use openraft_adapters::{Env, RaftNetwork, RaftNetworkFactory, RaftServer, RaftTypeConfig};
use openraft_engine::BasicNode;
use rand::Rng;

use super::coverage::Reached;
use super::link::Link;
use super::observer::Observer;
use super::settings::Weather;
use super::trace::{Event, Message};

/// No message needs longer than this.
const LATEST: Duration = Duration::from_secs(3);

/// This is longer than the shortest timeout of an append.
const SLOW: Duration = Duration::from_millis(300);

/// The faults of a link in one direction.
#[derive(Clone, Copy, Default)]
struct Trouble {
    cut: bool,
    /// How many times longer than usual messages need. 0: not slowed down.
    slow: u32,
}

/// The network of one run.
pub(super) struct Network<C: RaftTypeConfig> {
    shared: Arc<SharedNetwork<C>>,
}

impl<C: RaftTypeConfig> Clone for Network<C> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

struct SharedNetwork<C: RaftTypeConfig> {
    chance: Chance,
    observer: Observer,
    state: Mutex<NetworkState<C>>,
}

struct NetworkState<C: RaftTypeConfig> {
    /// The replicas, by node and group.
    servers: BTreeMap<(u64, u64), Arc<dyn RaftServer<C>>>,
    /// The links with a fault, each for one direction.
    troubles: BTreeMap<(u64, u64), Trouble>,
    weather: Weather,
    /// Between these nodes no message is lost or late by chance.
    spared: BTreeSet<u64>,
}

impl<C: RaftTypeConfig> NetworkState<C> {
    /// The usual behavior of the link between two nodes, and its faults.
    fn on(&self, from: u64, to: u64) -> (Weather, Trouble) {
        let mut weather = self.weather;
        if self.spared.contains(&from) && self.spared.contains(&to) {
            weather.lose_one_in = 0;
            weather.late_one_in = 0;
        }
        (weather, self.troubles.get(&(from, to)).copied().unwrap_or_default())
    }
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> Network<C> {
    pub(super) fn new(chance: Chance, observer: Observer, weather: Weather) -> Self {
        let state = NetworkState {
            servers: BTreeMap::new(),
            troubles: BTreeMap::new(),
            weather,
            spared: BTreeSet::new(),
        };
        Self { shared: Arc::new(SharedNetwork { chance, observer, state: Mutex::new(state) }) }
    }

    fn state(&self) -> MutexGuard<'_, NetworkState<C>> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn observer(&self) -> &Observer {
        &self.shared.observer
    }

    pub(super) fn register(&self, id: u64, group: u64, server: Arc<dyn RaftServer<C>>) {
        self.state().servers.insert((id, group), server);
    }

    /// Call this when the process of a node has ended.
    pub(super) fn unregister(&self, id: u64) {
        self.state().servers.retain(|(node, _), _| *node != id);
    }

    pub(super) fn server(&self, id: u64, group: u64) -> Option<Arc<dyn RaftServer<C>>> {
        self.state().servers.get(&(id, group)).cloned()
    }

    /// Cuts the link from `from` to `to`, in this direction.
    pub(super) fn cut(&self, from: u64, to: u64) {
        self.state().troubles.entry((from, to)).or_default().cut = true;
    }

    /// Cuts the link between two nodes in both directions.
    pub(super) fn cut_both(&self, one: u64, other: u64) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Makes messages from `from` to `to` need `times` as long.
    pub(super) fn slow(&self, from: u64, to: u64, times: u32) {
        self.state().troubles.entry((from, to)).or_default().slow = times;
    }

    /// Whether the link between two nodes works in both directions.
    pub(super) fn is_whole(&self, one: u64, other: u64) -> bool {
        let state = self.state();
        let cut = |link| state.troubles.get(&link).is_some_and(|trouble| trouble.cut);
        !cut((one, other)) && !cut((other, one))
    }

    /// Restores all links. From then on, one message in `lose_one_in` is lost.
    pub(super) fn heal(&self, lose_one_in: u32) {
        let mut state = self.state();
        state.troubles.clear();
        state.weather.lose_one_in = lose_one_in;
    }

    /// Restores the links among `nodes`. No message among them is lost or late from then on. All other links
    /// stay as they are.
    pub(super) fn heal_among(&self, nodes: &[u64]) {
        let mut state = self.state();
        state.troubles.retain(|(from, to), _| !(nodes.contains(from) && nodes.contains(to)));
        state.spared = nodes.iter().copied().collect();
    }

    /// Draws the delay of a message.
    pub(super) fn delay(&self, from: u64, to: u64) -> Duration {
        let (weather, trouble) = self.state().on(from, to);
        let late = self.shared.chance.one_in(weather.late_one_in);
        let micros = self.shared.chance.draw(|rng| {
            let usual = weather.latency_micros;
            let micros = rng.random_range(usual / 2..usual * 2);
            // Half of the late messages need twice as long, a quarter four times as long, and so on.
            if late { micros + (10_000.0 / rng.random_range(0.003_f64..1.0)) as u64 } else { micros }
        });
        let delay = Duration::from_micros(micros * u64::from(trouble.slow.max(1))).min(LATEST);
        if delay >= Duration::from_millis(100) {
            self.shared.observer.count(Reached::MessageLate);
        }
        delay
    }

    /// How long a line needs for this many bytes.
    pub(super) fn transfer(&self, bytes: u64) -> Duration {
        let rate = self.state().weather.line_rate;
        let time = Duration::from_micros((bytes * 1_000_000).checked_div(rate).unwrap_or(0));
        if time >= SLOW {
            self.shared.observer.count(Reached::SlowLine);
        }
        time
    }

    /// Draws whether a message arrives.
    pub(super) fn passes(&self, from: u64, to: u64) -> bool {
        let (weather, trouble) = self.state().on(from, to);
        let lost = self.shared.chance.one_in(weather.lose_one_in);
        if lost && !trouble.cut {
            self.shared.observer.count(Reached::MessageLost);
        }
        !trouble.cut && !lost
    }

    /// Draws how long the transfer of a snapshot pauses after a break. `None`: it is given up.
    pub(super) fn pause_of_snapshot(&self) -> Option<Duration> {
        let chance = &self.shared.chance;
        (!chance.one_in(4)).then(|| chance.micros(1_000, 2_000_000))
    }

    /// Draws whether a call arrives a second time.
    pub(super) fn arrives_twice(&self) -> bool {
        let weather = self.state().weather;
        let twice = self.shared.chance.one_in(weather.twice_one_in);
        if twice {
            self.shared.observer.count(Reached::MessageTwice);
        }
        twice
    }

    /// Notes that a message has arrived.
    pub(super) fn delivered(&self, from: u64, to: u64, message: impl Into<Message>) {
        self.shared.observer.step(Event::Delivered { from, to, message: message.into() });
    }

    /// The network for the node `from`.
    pub(super) fn of(&self, from: u64, env: Env) -> Arc<dyn RaftNetworkFactory<C>> {
        Arc::new(Factory { network: self.clone(), from, group: 0, env })
    }
}

struct Factory<C: RaftTypeConfig> {
    network: Network<C>,
    from: u64,
    group: u64,
    env: Env,
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> RaftNetworkFactory<C> for Factory<C> {
    fn network(&self, target: u64, _node: &BasicNode) -> Arc<dyn RaftNetwork<C>> {
        Arc::new(Link::new(self.network.clone(), (self.from, target), self.group, self.env.clone()))
    }

    fn for_group(&self, group: u64) -> Option<Arc<dyn RaftNetworkFactory<C>>> {
        let (network, env) = (self.network.clone(), self.env.clone());
        Some(Arc::new(Self { network, from: self.from, group, env }))
    }
}
