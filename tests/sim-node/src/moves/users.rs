//! The clients, which write, read and list through every entry point.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use openraft_adapters::simulation::sleep;
use openraft_node::api::Effect;
use openraft_node::{Client, Consistency, Group, Listing, Node, Page, WriteError, slot_of};

use super::json::JsonClient;
use super::record::Failed;
use super::registers::{LISTED, WithoutKeys, numbers};
use super::{Checked, Done, HAND_MADE, Register, Scene, Set, State, Stray, feeds, hand_made};
use crate::ask::{ask, ask_group};
use crate::cancel::Cancellation;
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::scene::{Running, SECOND};

const USERS: u64 = 4;
const KEYS: u64 = 72;
/// A third of the calls are for this many keys, so that clients meet.
pub(super) const HOT_KEYS: usize = 8;
/// In runs with large slots, this many of those have large values.
const LARGE_KEYS: usize = 5;
const BALLAST_BYTES: u64 = 300;
/// Such a row spans many pieces of a move.
const HEAVY_BYTES: u64 = 50_000;

/// The first keys are in the slots at which an even plan of up to four groups begins or ends a range. Some later ones share a
/// slot with those, and some are too long for a length of one byte.
pub(super) fn planned_keys() -> Vec<String> {
    let on_borders =
        [13022, 12660, 737, 11749, 5226, 26198, 11953, 2735, 9591, 3974, 4840, 4464, 19728, 22470]
            .map(|number: u64| format!("key-{number}"));
    let others = (on_borders.len() as u64..KEYS)
        .map(|number| format!("key-{number}{}", "x".repeat(if number % 30 == 0 { 130 } else { 0 })));
    on_borders.into_iter().chain(others).collect()
}

/// The keys that `group` owns, according to the newest plan.
pub(super) fn keys_of(scene: &Scene, group: u64) -> Vec<String> {
    if group == HAND_MADE {
        return hand_made::keys(scene);
    }
    let Some(plan) = scene.plan() else { return Vec::new() };
    planned_keys().into_iter().filter(|key| plan.slots.group_of(slot_of(key.as_bytes())) == group).collect()
}

/// Does `work` with every key, several at a time.
pub(super) async fn with_each_key<F: Future>(
    scene: &Scene,
    work: impl Fn(String) -> F,
) -> BTreeMap<String, F::Output> {
    let keys = [planned_keys(), hand_made::keys(scene)].concat();
    let calls: Vec<F> = keys.iter().cloned().map(work).collect();
    let results: Vec<_> = stream::iter(calls).buffered(24).collect().await;
    keys.into_iter().zip(results).collect()
}

/// One caller's connections. They are dropped on its own machine, because elsewhere they would close in a random order.
pub(super) struct User {
    scene: Scene,
    clients: Option<(Client<State>, Client<WithoutKeys>)>,
    json: JsonClient,
}

impl User {
    /// Each of its calls may take `within`.
    pub(super) fn new(scene: &Scene, ids: impl IntoIterator<Item = u64>, within: Duration) -> Self {
        let addresses: Vec<_> = ids.into_iter().map(|id| scene.cluster.address(id).to_string()).collect();
        let credentials = &scene.settings.credentials;
        let clients = scene.cluster.as_client(|| {
            (
                credentials.give_to_client(Client::connect(addresses.clone()).within(within)),
                credentials.give_to_client(Client::connect(addresses).within(within)),
            )
        });
        Self { scene: scene.clone(), clients: Some(clients), json: JsonClient::default() }
    }

    fn clients(&self) -> &(Client<State>, Client<WithoutKeys>) {
        self.clients.as_ref().expect("only `drop` takes them")
    }

    pub(super) fn client(&self) -> &Client<State> {
        &self.clients().0
    }

    /// The entry points that remember group ids. JSON requests go to node `id`.
    pub(super) fn remote_ways(&self, id: u64) -> [Way<'_>; 3] {
        [Way::Client(self.client()), Way::Named(&self.clients().1), Way::Json(&self.json, id)]
    }

    pub(super) fn any_way(&self, id: u64) -> Way<'_> {
        self.remote_ways(id).get(self.scene.below(4) as usize).copied().unwrap_or(Way::Node(id))
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.scene.cluster.as_client(|| self.clients = None);
    }
}

/// How a call reaches the cluster.
#[derive(Clone, Copy)]
pub(super) enum Way<'a> {
    Client(&'a Client<State>),
    /// The caller names the key.
    Named(&'a Client<WithoutKeys>),
    /// The caller names a group that has had the key.
    Group(&'a Client<State>, u64),
    Json(&'a JsonClient, u64),
    Node(u64),
    /// A node and a group.
    Replica(u64, u64),
}

impl Way<'_> {
    /// From within node `id`.
    pub(super) fn local(id: u64, key: &str) -> Self {
        if hand_made::has(key) { Self::Replica(id, HAND_MADE) } else { Self::Node(id) }
    }

    async fn write(
        self,
        scene: &Scene,
        key: &str,
        set: Set,
        cancellation: Cancellation,
    ) -> Result<Done, Failed> {
        let has_session = set.name.is_multiple_of(2);
        let answered = match self {
            Self::Client(client) => cancellation.run(client.write(set).boxed()).await.map_err(String::from),
            Self::Named(client) => {
                cancellation.run(client.key(key).write(set).boxed()).await.map_err(String::from)
            }
            Self::Group(client, group) => {
                cancellation.run(client.group(group).write(set).boxed()).await.map_err(String::from)
            }
            Self::Json(client, id) => {
                let posted = cancellation.run(client.post(scene, id, &route(scene, "write", key), set)).await;
                return posted.map_err(|cancelled| Failed::unknown(cancelled.into()))?;
            }
            Self::Node(id) => {
                let write = async move |node: Node<State>| match has_session {
                    true => cancellation.run(node.write_once(set)).await,
                    false => cancellation.run(node.write(set)).await,
                };
                ask(&scene.cluster, id, write).await
            }
            Self::Replica(id, group) => {
                let write = async move |replica: Group<State>| match has_session {
                    true => cancellation.run(replica.write_once(set)).await,
                    false => cancellation.run(replica.write(set)).await,
                };
                ask_group(&scene.cluster, (id, group), write).await
            }
        };
        if let Ok(Err(WriteError::Moved { .. })) = answered {
            scene.count(Event::FormerOwner, 0);
        }
        answered
            .map_err(Failed::unknown)?
            .map_err(|error| Failed { effect: error.code().effect(), reason: error.to_string() })
    }

    /// Reads without checking the answer.
    pub(super) async fn read(self, scene: &Scene, key: &str) -> Result<Register, String> {
        self.read_until(scene, key, Cancellation::NEVER).await
    }

    async fn read_until(
        self,
        scene: &Scene,
        key: &str,
        cancellation: Cancellation,
    ) -> Result<Register, String> {
        let by_lease = scene.settings.config.lease_reads && scene.chance.one_in(2);
        let how = if by_lease { Consistency::Lease } else { Consistency::Linearizable };
        let query = Some(key.to_owned());
        let answered = match self {
            Self::Client(client) => cancellation.run(client.read(query, how).boxed()).await?,
            Self::Named(client) => cancellation.run(client.key(key).read(query, how).boxed()).await?,
            Self::Group(client, group) => {
                cancellation.run(client.group(group).read(query, how).boxed()).await?
            }
            Self::Json(client, id) => {
                return Ok(cancellation
                    .run(client.post(scene, id, &route(scene, "read", key), query))
                    .await??);
            }
            Self::Node(id) => {
                let read = async move |node: Node<State>| cancellation.run(node.read(query, how)).await;
                ask(&scene.cluster, id, read).await?
            }
            Self::Replica(id, group) => {
                let read =
                    async move |replica: Group<State>| cancellation.run(replica.read(query, how)).await;
                ask_group(&scene.cluster, (id, group), read).await?
            }
        };
        answered.map_err(|error| error.to_string())
    }

    pub(super) async fn list(self, scene: &Scene, listing: Listing) -> Result<Page, String> {
        let answered = match self {
            Self::Client(client) | Self::Group(client, _) => client.list(&listing).boxed().await,
            Self::Named(client) => client.list(&listing).boxed().await,
            Self::Json(client, id) => return Ok(client.post(scene, id, "list", listing).await?),
            Self::Node(id) | Self::Replica(id, _) => {
                return ask(&scene.cluster, id, async move |node| node.list(&listing).await).await;
            }
        };
        answered.map_err(|error| error.to_string())
    }
}

fn route(scene: &Scene, call: &str, key: &str) -> String {
    if scene.chance.one_in(3) { format!("{call}?key={key}") } else { call.to_owned() }
}

/// Writes without a condition, and notes the outcome. Succeeds if the write is acknowledged.
pub(super) async fn write(scene: &Scene, way: Way<'_>, key: &str) -> Checked {
    write_with(scene, way, key, false, None, Cancellation::NEVER).await
}

async fn write_with(
    scene: &Scene,
    way: Way<'_>,
    key: &str,
    has_condition: bool,
    stray: Option<Stray>,
    cancellation: Cancellation,
) -> Checked {
    let is_heavy = scene.chance.one_in(10 * scene.settings.heavy_one_in);
    let is_large = scene.moves().has_large_slots && planned_keys()[..LARGE_KEYS].iter().any(|it| it == key);
    let usual_bytes = if is_large { 3 * scene.moves().move_bytes } else { BALLAST_BYTES };
    let (ballast, workload) = (
        scene.below(if is_heavy { HEAVY_BYTES } else { usual_bytes }) as usize,
        Some(scene.settings.workload),
    );
    let set = scene.record().begin_write(key, has_condition);
    let set = Set { ballast, stray, workload, timing: feeds::draw_timing(scene, key, set.name), ..set };
    let result = way.write(scene, key, set.clone(), cancellation).boxed().await;
    scene.require(scene.record().end_write(&set, &result));
    match &result {
        Ok(_) => scene.count(Event::Acknowledgement, 0),
        Err(Failed { effect: Effect::Unknown, .. }) => scene.count(Event::UnknownOutcome, 0),
        Err(_) => {}
    }
    Ok(result.map(drop)?)
}

/// Reads, and checks the answer against the record.
pub(super) async fn read(scene: &Scene, way: Way<'_>, key: &str) -> Result<Register, String> {
    read_with(scene, way, key, Cancellation::NEVER).await
}

async fn read_with(
    scene: &Scene,
    way: Way<'_>,
    key: &str,
    cancellation: Cancellation,
) -> Result<Register, String> {
    let begun = scene.record().instant();
    let register = way.read_until(scene, key, cancellation).boxed().await?;
    let mut record = scene.record();
    record.note_read(begun, key, register.value);
    scene.require(record.check(key, &register, begun));
    Ok(register)
}

/// Writes to `key` until that is acknowledged.
pub(super) async fn set(scene: &Scene, key: &str) {
    let mut attempts = 0;
    let attempt = || {
        attempts += 1;
        // Some runs apply only a few entries per second. Retries without this pause would keep their queue full for ever.
        let pause = if attempts > 6 { scene.millis(0, 20_000) } else { Duration::ZERO };
        async move {
            if !pause.is_zero() {
                scene.waive(Waiver::RetryDelayed);
                sleep(pause).await;
            }
            write(scene, Way::local(scene.any_member(), key), key).await
        }
    };
    scene.until(format!("writing to {key}"), attempt).await;
}

/// Reads and checks every register.
pub(super) async fn read_all(scene: &Scene) -> BTreeMap<String, Register> {
    with_each_key(scene, |key| async move {
        scene
            .until(format!("reading {key}"), || read(scene, Way::local(scene.any_member(), &key), &key))
            .await
    })
    .await
}

/// Writes and reads `keys` through the nodes `ids`, in quick succession and until it is dropped.
pub(super) async fn keep_using(scene: &Scene, ids: Vec<u64>, keys: Vec<String>) {
    let work = async || {
        let user = User::new(scene, ids.clone(), 5 * SECOND);
        loop {
            sleep(scene.millis(20, 400)).await;
            let (Some(id), Some(key)) = (scene.pick(ids.clone()), scene.pick(keys.clone())) else { continue };
            if scene.chance.one_in(3) {
                read(scene, user.any_way(id), &key).await.ok();
            } else {
                write(scene, user.any_way(id), &key).await.ok();
            }
        }
    };
    join_all([work(), work(), work()]).await;
}

pub(super) fn start(scene: &Scene) -> Vec<Running> {
    (0..USERS).map(|_| scene.begin(work(scene.clone()))).collect()
}

async fn work(scene: Scene) {
    let keys = [planned_keys(), hand_made::keys(&scene)].concat();
    loop {
        // An impatient one gives up while a fault lasts.
        let within = if scene.chance.one_in(2) { scene.millis(2_000, 4_000) } else { 15 * SECOND };
        let (user, old_plan) = (User::new(&scene, scene.members(), within), scene.plan());
        for _ in 0..40 {
            sleep(scene.millis(1, 800)).await;
            if scene.book().is_quiet {
                continue;
            }
            let among = if scene.chance.one_in(3) { HOT_KEYS } else { keys.len() };
            let key = &keys[scene.below(among as u64) as usize];
            let way = match &old_plan {
                _ if hand_made::has(key) => Way::Group(user.client(), HAND_MADE),
                Some(plan) if scene.chance.one_in(6) => {
                    Way::Group(user.client(), plan.slots.group_of(slot_of(key.as_bytes())))
                }
                _ => user.any_way(scene.any_member()),
            };
            let cancellation = Cancellation::draw(&scene);
            if scene.chance.one_in(3) {
                read_with(&scene, way, key, cancellation).await.ok();
            } else {
                write_with(&scene, way, key, scene.chance.one_in(3), stray(&scene, key), cancellation)
                    .await
                    .ok();
            }
        }
    }
}

/// Some commands also write to another slot, and must be rolled back. All groups check that by the time slots have moved.
fn stray(scene: &Scene, key: &str) -> Option<Stray> {
    let is_checked = !hand_made::has(key) && !scene.census().deletions.is_empty();
    let other = (is_checked && scene.chance.one_in(12)).then(|| scene.pick(planned_keys()))??;
    (slot_of(other.as_bytes()) != slot_of(key.as_bytes())).then_some(Stray::OfKey(other))
}

/// Lists all registers repeatedly, with pauses in which slots move. Each key must appear once, and each row counts as a read.
pub(super) async fn keep_listing(scene: Scene) {
    loop {
        let (user, mut listed) = (User::new(&scene, scene.members(), 5 * SECOND), Vec::new());
        let mut next = Some(Listing::of(LISTED).at_most(4 + scene.below(30) as u32));
        while let Some(listing) = next.clone() {
            sleep(scene.millis(50, 1_000)).await;
            let begun = scene.record().instant();
            let Ok(page) = user.any_way(scene.any_member()).list(&scene, listing).await else { continue };
            for row in page.rows {
                let key = String::from_utf8_lossy(&row.routing_key).into_owned();
                scene.record().note_read(begun, &key, numbers(&row.value).first().copied());
                listed.push(key);
            }
            next = page.next;
        }
        let expected = planned_keys();
        for key in expected.iter().chain(&listed) {
            let count = listed.iter().filter(|other| *other == key).count();
            if count != usize::from(expected.contains(key)) {
                scene.fail(format!("a listing has {key} {count} times"));
            }
        }
        scene.count(Event::Listing, 0);
    }
}
