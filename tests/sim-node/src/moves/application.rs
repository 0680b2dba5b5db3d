//! The part of [`Registers`] in the scene, and the helpers that only its runs need.

use std::fmt::Display;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_node::{Node, Opening, PlanStatus, StateOpener};
use parking_lot::{Mutex, MutexGuard};

use super::copies::{Census, Counter};
use super::feeds::Consumers;
use super::record::Record;
use super::{Checked, Moves, Registers, Scene, Set, State, backups, users};
use crate::application::Application;
use crate::ask::{ask, ask_group};
use crate::blueprint::Blueprint;
use crate::scene::{Builder, directory};

/// Less than the rows of a group, so that reads reach the disk.
const CACHE_BYTES: usize = 64 << 10;
/// The events of a few dozen small writes.
const COMMON_FEED_BYTES: u64 = 600;

#[derive(Default)]
pub(crate) struct Model {
    record: Mutex<Record>,
    census: Arc<Mutex<Census>>,
    consumers: Mutex<Consumers>,
}

impl Application for State {
    type Model = Model;
    /// An instant of the record.
    type Due = u64;

    fn builder(Blueprint { scene, settings, is_own, .. }: &Blueprint<Self>, id: u64) -> Builder<Self> {
        let census = scene.with(|scene| scene.model.census.clone()).filter(|_| *is_own);
        let open = move |opening: &Opening| {
            let counter = census.clone().map(|census| Counter::new(census, id, opening.group));
            State::with_cache(Registers(counter), opening, CACHE_BYTES)
        };
        let mut builder = Node::builder_on_disk(id, directory(), open)
            .table_memory(settings.table_memory.expect("the run has tables"))
            .expiry(Set::tick)
            .serve_clients();
        if settings.moves().is_some_and(|moves| moves.limits_feeds) {
            builder = builder.feed_limit(COMMON_FEED_BYTES, [super::feeds::CHANGES.into()]);
        }
        match settings.moves().and_then(|moves| moves.scarcity) {
            Some(scarcity) => scarcity.give_to_node(builder),
            None => builder,
        }
    }

    fn opener() -> StateOpener {
        StateOpener::new(Registers::open)
    }

    fn touch(scene: &Scene, id: u64, group: u64) -> BoxFuture<'_, Checked> {
        match scene.pick(users::keys_of(scene, group)) {
            Some(key) => {
                async move { users::write(scene, users::Way::Replica(id, group), &key).await }.boxed()
            }
            None => ask_group(&scene.cluster, (id, group), async |replica| {
                replica.write(Set::default()).await.map(drop)
            }),
        }
    }

    fn keep_writing<'a>(scene: &'a Scene, ids: &'a [u64]) -> BoxFuture<'a, ()> {
        users::keep_using(scene, ids.to_vec(), users::planned_keys()).boxed()
    }

    fn due(scene: &Scene) -> u64 {
        scene.record().instant()
    }

    fn check_backup(scene: &Scene, _: u64, bytes: Vec<u8>, begun: u64, grows: bool) -> BoxFuture<'_, ()> {
        backups::check(scene, backups::Taken { begun, bytes }, grows).boxed()
    }
}

impl Scene {
    pub(super) fn moves(&self) -> Moves {
        self.settings.moves().expect("the run has moves")
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.model.record.lock()
    }

    pub(super) fn census(&self) -> MutexGuard<'_, Census> {
        self.model.census.lock()
    }

    pub(super) fn consumers(&self) -> MutexGuard<'_, Consumers> {
        self.model.consumers.lock()
    }

    pub(super) fn require(&self, checked: Checked) {
        checked.unwrap_or_else(|what| self.fail(what));
    }

    pub(super) fn any_member(&self) -> u64 {
        self.pick(self.members()).expect("a cluster has members")
    }

    pub(super) fn plan_on(&self, id: u64) -> Option<PlanStatus> {
        self.cluster.look(id, |node| node.raft_node().plan()).ok()?
    }

    /// The newest plan that a running member has applied.
    pub(super) fn plan(&self) -> Option<PlanStatus> {
        self.plan_on(
            self.members()
                .into_iter()
                .max_by_key(|id| self.metrics(*id, 0).and_then(|metrics| metrics.applied))?,
        )
    }

    /// Runs `work` on some intact member.
    pub(super) fn ask<'a, T: Send + 'static, E: Display, F>(
        &'a self,
        work: impl FnOnce(Node<State>) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<T, String>>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        ask(&self.cluster, self.any_present(0), work)
    }
}
