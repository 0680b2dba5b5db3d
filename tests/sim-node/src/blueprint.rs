//! `Blueprint`: builds the nodes of one cluster with the settings of the run.

use std::sync::Arc;

use openraft_adapters::simulation::{Chance, World};

use crate::application::Application;
use crate::first_node::{FIRST, OTHER_ID};
use crate::scene::{Builder, Cluster, SECOND, WeakScene};
use crate::settings::Settings;

/// Who may join a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admits {
    Anybody,
    Nobody,
}

pub(crate) struct Blueprint<A: Application> {
    pub(crate) scene: WeakScene<A>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) chance: Chance,
    pub(crate) admits: Admits,
    /// Whether it is the run's own cluster.
    pub(crate) is_own: bool,
}

impl<A: Application> Blueprint<A> {
    pub(crate) fn cluster(self, world: &World, founders: Vec<u64>) -> Cluster<A> {
        let scene = self.scene.clone();
        let renamed = move |id| scene.with(|scene| scene.book().renamed.clone())?.filter(|_| id == FIRST);
        let same = renamed.clone();
        let create = move |id| self.builder(renamed(id).map_or(id, |_| OTHER_ID));
        Cluster::of_builders(world.clone(), founders, create, move |id, builder| match same(id) {
            Some(address) => builder.cluster([(OTHER_ID, address)]),
            None => builder,
        })
    }

    fn builder(&self, id: u64) -> Builder<A> {
        let Self { settings, chance, admits, .. } = self;
        let builder = settings
            .credentials
            .give_to_node(A::builder(self, id))
            .first_version(settings.first_version)
            .compare_states_every(3 * SECOND)
            .fence_differing_states()
            .config(|config| *config = chance.draw(|rng| settings.config_of_a_start(rng)));
        if let Some(planned) = settings.planned.filter(|_| *admits == Admits::Anybody) {
            return planned.give_to_node(id, builder);
        }
        if settings.spreads_leaders { builder.spread_leaders() } else { builder }
    }
}
