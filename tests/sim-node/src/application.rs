//! `Application`: what the scene's faults and operator need from the application that the nodes run.

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use openraft_node::{DiskApp, Node, Opening, StateOpener};

use crate::blueprint::{Admits, Blueprint};
use crate::ledger::Ledger;
use crate::scene::{Builder, Scene, directory};
use crate::settings::{Settings, States};
use crate::{backups, clients, database};

pub(crate) trait Application: DiskApp {
    /// What its checks know, besides the book.
    type Model: Default + Send + Sync;
    /// Identifies the writes that were acknowledged at some moment.
    type Due: Send;

    /// The builder for one start of node `id`, with the settings that are specific to the application.
    fn builder(blueprint: &Blueprint<Self>, id: u64) -> Builder<Self>;

    /// Lets offline tools read its states.
    fn opener() -> StateOpener;

    /// Creates the states that every node of this run can start on, if there is such a kind.
    fn creator(_: &Settings) -> Option<StateOpener> {
        Some(Self::opener())
    }

    /// Adds a write to the log of `group`, through its replica on node `id`.
    fn touch(scene: &Scene<Self>, id: u64, group: u64) -> BoxFuture<'_, Result<(), String>>;

    /// Keeps writes under way through the nodes `ids`, until it is dropped.
    fn keep_writing<'a>(scene: &'a Scene<Self>, ids: &'a [u64]) -> BoxFuture<'a, ()>;

    fn due(scene: &Scene<Self>) -> Self::Due;

    /// Restores a backup from node `id` on another machine, and fails the run unless it has the `due` writes. With `grows`, a
    /// second node joins and must serve them too.
    fn check_backup(
        scene: &Scene<Self>,
        id: u64,
        bytes: Vec<u8>,
        due: Self::Due,
        grows: bool,
    ) -> BoxFuture<'_, ()>;
}

impl Application for Ledger {
    type Model = ();
    type Due = backups::Due;

    fn builder(Blueprint { scene, settings, chance, admits, is_own }: &Blueprint<Self>, id: u64) -> Builder {
        // Only a state in memory has `admit_if`.
        let is_on_disk = *admits == Admits::Anybody && settings.states.are_on_disk(id, chance);
        database::note_start(is_on_disk);
        let builder = match settings.table_memory {
            _ if !is_on_disk => Node::builder(id, directory()),
            Some(bytes) => {
                // A node that still keeps journals may get the directory of one that has tables.
                let open = if settings.states.await_tables(id, chance) {
                    database::open_any
                } else {
                    database::open_tables
                };
                let workload = settings.workload;
                Node::builder_on_disk(id, directory(), move |opening: &Opening| open(opening, workload))
                    .table_memory(bytes)
            }
            None => Node::builder_on_disk(id, directory(), database::open_journal),
        };
        let builder = match admits {
            Admits::Anybody => builder,
            Admits::Nobody => builder.admit_if(|_, _, _| Err("this cluster is complete".to_owned())),
        };
        let is_old = *is_own && scene.with(|scene| scene.book().starts_old_program(id)) == Some(true);
        settings.features.give_to_node(scene, is_old, builder).state_hash(Ledger::hash).serve_clients()
    }

    fn opener() -> StateOpener {
        database::opener()
    }

    fn creator(settings: &Settings) -> Option<StateOpener> {
        let workload = settings.workload;
        match (&settings.states, settings.table_memory) {
            (States::InMemory | States::Moving(_), _) => None,
            (_, Some(_)) => {
                Some(StateOpener::new(move |opening: &Opening| database::open_tables(opening, workload)))
            }
            (_, None) => Some(StateOpener::new(database::open_journal)),
        }
    }

    fn touch(scene: &Scene, id: u64, group: u64) -> BoxFuture<'_, Result<(), String>> {
        scene.write(id, group).map_ok(drop).boxed()
    }

    fn keep_writing<'a>(scene: &'a Scene, ids: &'a [u64]) -> BoxFuture<'a, ()> {
        clients::keep_writing(scene, ids).boxed()
    }

    fn due(scene: &Scene) -> Self::Due {
        backups::acknowledged(scene)
    }

    fn check_backup(
        scene: &Scene,
        id: u64,
        bytes: Vec<u8>,
        due: Self::Due,
        grows: bool,
    ) -> BoxFuture<'_, ()> {
        backups::check(scene, id, bytes, due, grows).boxed()
    }
}
