//! The clients: they write, read (`reads`), and note each call with its outcome.

mod reads;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::api::Effect;
use openraft_node::{Client, ClientSession, Consistency, Group, Node, SlotMap, WriteError, slot_of};
use openraft_simulation::history::{Op, Operation, Outcome};

pub(crate) use self::reads::ask_deposed_leader;
use crate::ask::ask_group;
use crate::cancel::Cancellation;
use crate::features;
use crate::ledger::{Ballast, Ledger, POSITION, Write, Written};
use crate::meetings::Event;
use crate::scene::Scene;

/// Few, so that clients often use the same one.
pub(crate) const KEYS: u64 = 3;
/// How often a write in a session is sent at most.
const ATTEMPTS: u32 = 4;
/// Each group has clients in some of these periods, and can rest in the others.
const PERIOD: Duration = Duration::from_secs(8);

/// What has become of a write.
enum Fate {
    /// With its reply, unless that is no longer kept.
    Applied(Option<Written>),
    Refused,
    Unknown,
}

impl Fate {
    fn of(result: &Result<Written, WriteError>) -> Self {
        match result.as_ref().map_err(|error| error.code().effect()) {
            Ok(written) => Self::Applied(Some(*written)),
            Err(Effect::Done) => Self::Applied(None),
            Err(Effect::NotTaken | Effect::Overloaded | Effect::Refused) => Self::Refused,
            Err(_) => Self::Unknown,
        }
    }

    fn note(&self, scene: &Scene, group: u64, name: u64) {
        match self {
            Self::Applied(reply) => {
                scene.acknowledge(group, name, *reply);
                scene.count(Event::Acknowledgement, group);
            }
            Self::Refused => {
                _ = scene.book().groups.entry(group).and_modify(|it| _ = it.refused.insert(name))
            }
            Self::Unknown => {}
        }
    }
}

/// A client of the present members. It is made and dropped on its own machine.
pub(crate) struct Connected(Option<Client<Ledger>>, Scene);

impl Connected {
    pub(crate) fn new(scene: &Scene) -> Self {
        Self::to(scene, scene.members(), scene.chance.one_in(2))
    }

    /// An impatient one gives up while a fault lasts.
    fn to(scene: &Scene, ids: impl IntoIterator<Item = u64>, is_impatient: bool) -> Self {
        let client = scene.cluster.client_of(ids);
        let client = if is_impatient { client.within(scene.millis(2_000, 6_000)) } else { client };
        Self(
            Some(scene.cluster.as_client(|| scene.settings.credentials.give_to_client(client))),
            scene.clone(),
        )
    }

    pub(crate) fn get(&self) -> &Client<Ledger> {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.1.cluster.as_client(|| self.0 = None);
    }
}

struct User {
    scene: Scene,
    id: u64,
    /// For the group 0 and planned ones. The other groups are reached through a node, as a route of the application does.
    client: Connected,
    /// By group, each with its last write.
    sessions: BTreeMap<u64, (ClientSession, Write)>,
    /// The last value that it has seen, by group and key.
    seen: BTreeMap<(u64, u8), Option<u64>>,
}

/// Runs one client for ever.
pub(crate) async fn work(scene: Scene, id: u64, seed: u64) {
    let client = Connected::new(&scene);
    let mut user =
        User { scene: scene.clone(), id, client, sessions: BTreeMap::new(), seen: BTreeMap::new() };
    loop {
        // The operator of a plan needs the steps of a run.
        let longest_ms = if scene.settings.planned.is_some() { 1_500 } else { 250 };
        sleep(scene.millis(1, if scene.settings.is_sparse { 3_000 } else { longest_ms })).await;
        let period = scene.now().as_secs() / PERIOD.as_secs();
        let is_quiet = scene.book().is_quiet;
        let is_busy = |group: &u64| {
            !is_quiet && (seed ^ (group << 8) ^ period).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 62 > 0
        };
        let Some(group) = scene.pick(scene.groups().into_iter().filter(is_busy)) else { continue };
        if scene.chance.one_in(40) {
            user.client = Connected::new(&scene);
        }
        let key = scene.below(KEYS) as u8;
        if scene.chance.one_in(3) { user.read(group, key).await } else { user.write(group, key).await }
    }
}

/// Keeps a write under way to each of some groups, through the nodes `ids`, for ever.
pub(crate) async fn keep_writing(scene: &Scene, ids: &[u64]) {
    let write_to = async |group| {
        let client = Connected::to(scene, ids.iter().copied(), true);
        loop {
            let write = scene.new_write();
            let name = write.name;
            scene.uses(group);
            let fate = Fate::of(&client.get().group(group).write(write).await);
            fate.note(scene, group, name);
            if matches!(fate, Fate::Unknown) && ids.iter().all(|id| scene.replica(*id, group).is_none()) {
                scene.count(Event::DoubtAtGateway, group);
            }
            sleep(scene.millis(20, 100)).await;
        }
    };
    join_all(scene.groups().into_iter().filter(|group| has_client(scene, *group)).take(6).map(write_to))
        .await;
}

fn has_client(scene: &Scene, group: u64) -> bool {
    group == 0 || scene.settings.planned.is_some()
}

impl User {
    fn has_client(&self, group: u64) -> bool {
        has_client(&self.scene, group)
    }

    /// A client of `group`. Of a planned one, it names the number or a key.
    fn client(&self, group: u64) -> Client<Ledger> {
        match self.scene.settings.planned.filter(|_| group > 0 && self.scene.chance.one_in(2)) {
            Some(planned) => {
                let is_in_group =
                    |key: &[u8; 8]| SlotMap::even(planned.groups).group_of(slot_of(key)) == group;
                self.client
                    .get()
                    .key((0..).map(u64::to_le_bytes).find(is_in_group).expect("each group has slots"))
            }
            None => self.client.get().group(group),
        }
    }

    /// A node that runs a replica of `group`, whether it should or not.
    fn node_for(&self, group: u64) -> Option<u64> {
        let (scene, twin) = (&self.scene, self.scene.book().twin);
        // One that is away could keep all clients waiting.
        let serves = |id: &u64| {
            let is_asked = !scene.is_away(*id) || scene.chance.one_in(4);
            twin != Some((group, *id)) && scene.replica(*id, group).is_some() && is_asked
        };
        scene.pick(scene.members().into_iter().filter(serves))
    }

    /// The time of a call or a return. It is later than all earlier ones.
    fn instant(&self) -> u64 {
        let mut book = self.scene.book();
        book.instant = (self.scene.now().as_nanos() as u64).max(book.instant + 1);
        book.instant
    }

    /// Notes the call of an operation whose outcome is unknown so far. Returns its place in the history.
    fn call(&self, op: Op, group: u64, key: u8, write: Option<&Write>) -> usize {
        let operation = Operation {
            client: self.id,
            op,
            key: format!("key {key} of the group {group}"),
            value: write.map(|write| write.name.to_string()),
            expect: write.and_then(|write| write.expect?).map(|name| name.to_string()),
            call_ns: self.instant(),
            return_ns: None,
            outcome: Outcome::Unknown,
            read: None,
        };
        self.scene.uses(group);
        let mut book = self.scene.book();
        book.history.push(operation);
        book.history.len() - 1
    }

    fn finish(&self, at: usize, outcome: Outcome, read: Option<Option<u64>>) {
        let now = self.instant();
        let operation = &mut self.scene.book().history[at];
        (operation.return_ns, operation.outcome) = (Some(now), outcome);
        if let Some(read) = read {
            // A write whose condition has failed has changed nothing, and has returned the value.
            (operation.op, operation.value, operation.expect) = (Op::Get, None, None);
            operation.read = read.map(|name| name.to_string());
        }
    }

    async fn write(&mut self, group: u64, key: u8) {
        let scene = self.scene.clone();
        let expect = scene.chance.one_in(3).then(|| self.seen.get(&(group, key)).copied().flatten());
        let bytes = scene.below(if scene.chance.one_in(scene.settings.heavy_one_in) { 90_000 } else { 600 });
        let is_new_command = scene.settings.features.has_versions && scene.chance.one_in(8);
        let version = if is_new_command { 1 + scene.below(features::NEW.into()) as u16 } else { 0 };
        let write =
            Write { key, expect, version, ballast: Ballast("x".repeat(bytes as usize)), ..scene.new_write() };
        let (name, op) = (write.name, if expect.is_some() { Op::Cas } else { Op::Put });
        let at = self.call(op, group, key, Some(&write));
        let fate = match scene.below(4) {
            0 | 1 if self.has_client(group) => {
                let result = Cancellation::draw(&scene).run(self.client(group).write(write)).await;
                result.map_or(Fate::Unknown, |result| Fate::of(&result))
            }
            1 | 2 => self.send(group, None, write).await.map_or(Fate::Unknown, |result| Fate::of(&result)),
            _ => self.write_in_session(group, write).await,
        };
        match fate {
            Fate::Applied(Some(Written { found, .. }))
                if expect.is_some_and(|expected| expected != found) =>
            {
                self.finish(at, Outcome::Ok, Some(found));
                self.seen.insert((group, key), found);
            }
            // Without the reply, it is not known whether the condition has held.
            Fate::Applied(None) if expect.is_some() => {}
            Fate::Applied(reply) => {
                self.finish(at, Outcome::Ok, None);
                scene.book().groups.entry(group).and_modify(|known| {
                    let last = known.last_sets.entry(key).or_default();
                    *last = reply.map_or(0, |reply| reply.position.index).max(*last);
                });
                self.seen.insert((group, key), Some(name));
            }
            Fate::Refused => self.finish(at, Outcome::Fail, None),
            Fate::Unknown => scene.count(Event::UnknownOutcome, group),
        }
        if let Fate::Applied(_) = fate {
            features::check_version(&scene, name, version);
        }
        fate.note(&scene, group, name);
    }

    /// Gives a write to some node, which may wait until it has applied it itself. `None` if the node ends before it answers, or
    /// the call is dropped.
    async fn send(
        &self,
        group: u64,
        session: Option<ClientSession>,
        write: Write,
    ) -> Option<Result<Written, WriteError>> {
        let not_written = |reason| WriteError::NotWritten { reason };
        let Some(id) = self.node_for(group) else { return Some(Err(not_written("no node".to_owned()))) };
        let waits = self.scene.chance.one_in(4);
        let work = async move |node: Node<Ledger>| {
            let replica = node.group(group).ok_or_else(|| not_written("no replica".to_owned()))?;
            let written = match (session, waits) {
                (None, false) => replica.write(write).await,
                (None, true) => replica.write_and_apply(write).await,
                (Some(session), false) => replica.write_in_session(session, write).await,
                (Some(session), true) => replica.write_and_apply_in_session(session, write).await,
            }?;
            Ok((written, if waits { replica.read(POSITION, Consistency::Stale).await.ok() } else { None }))
        };
        let check = |(written, position): (Written, Option<Option<u64>>)| {
            position.inspect(|_| self.scene.count(Event::WriteAndApply, group));
            reads::check_position(&self.scene, group, written.position.index, position);
            written
        };
        let cancellation = Cancellation::draw(&self.scene);
        let answered = self.scene.cluster.on(id, move |node| cancellation.run(work(node))).await;
        Some(answered.ok()?.ok()?.map(check))
    }

    /// Repeats a write on other nodes while its outcome is unknown.
    async fn write_in_session(&mut self, group: u64, write: Write) -> Fate {
        let earlier = self.sessions.remove(&group);
        let session = match &earlier {
            Some((session, _)) => Some(*session),
            None => self.open_session(group).await,
        };
        let Some(mut session) = session else { return Fate::Refused };
        session.sequence += 1;
        let mut in_doubt = false;
        for _ in 0..ATTEMPTS {
            let result = self.send(group, Some(session), write.clone()).await;
            match result.as_ref().map_or(Fate::Unknown, Fate::of) {
                Fate::Unknown => in_doubt = true,
                Fate::Refused if in_doubt => {
                    if let Some(Err(WriteError::SessionOver { .. })) = result {
                        self.scene.count(Event::SessionEndsInDoubt, group);
                    }
                }
                Fate::Refused if matches!(result, Some(Err(WriteError::SessionOver { .. }))) => {
                    return Fate::Refused;
                }
                fate => {
                    if in_doubt {
                        self.scene.count(Event::RepeatedWrite, group);
                    }
                    let is_applied = matches!(fate, Fate::Applied(_));
                    if let Some(earlier) = earlier.filter(|_| is_applied && self.scene.chance.one_in(4)) {
                        self.send_late_copy(group, earlier);
                    }
                    self.sessions.insert(group, (session, write));
                    return fate;
                }
            }
        }
        Fate::Unknown
    }

    /// A copy of the session's previous write was held up on its way. It must change nothing, whatever has become of that.
    fn send_late_copy(&self, group: u64, (session, write): (ClientSession, Write)) {
        let (Some(id), scene) = (self.node_for(group), self.scene.clone()) else { return };
        let sending = self.scene.begin(async move {
            let name = write.name;
            let send = async move |replica: Group<Ledger>| replica.write_in_session(session, write).await;
            scene.count(Event::LateCopy, group);
            if let Ok(reply) = ask_group(&scene.cluster, (id, group), send).await {
                scene.fail(format!(
                    "a late copy of the write {name} gets a reply, although only the last is kept: {reply:?}"
                ));
            }
        });
        self.scene.lasting.lock().push(sending);
    }

    async fn open_session(&self, group: u64) -> Option<ClientSession> {
        let open = async |replica: Group<Ledger>| replica.open_session().await;
        ask_group(&self.scene.cluster, (self.node_for(group)?, group), open).await.ok()
    }
}
