//! The nodes of an upgrade test: which release each one runs, and whether any has failed.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use openraft_adapters::simulation::{World, sleep};

use super::failure::UpgradeFailureKind;
use super::probes;
use super::release::AnyRelease;
use super::script::Release;
use crate::host::replica::Replica;
use crate::testing::cluster::{NodeDown, Site};

/// How often the nodes are checked while the test waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the test waits for anything before it fails.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Nodes {
    site: Site,
    previous: Option<Box<dyn AnyRelease>>,
    latest: Box<dyn AnyRelease>,
    /// The nodes that were last started on the latest release.
    upgraded: RefCell<BTreeSet<u64>>,
}

impl Nodes {
    pub(super) fn new(
        site: Site,
        previous: Option<Box<dyn AnyRelease>>,
        latest: Box<dyn AnyRelease>,
    ) -> Self {
        Self { site, previous, latest, upgraded: RefCell::default() }
    }

    pub(super) fn world(&self) -> &World {
        &self.site.world
    }

    pub(super) fn count(&self) -> u64 {
        self.site.machines.len() as u64
    }

    pub(super) fn ids(&self) -> RangeInclusive<u64> {
        1..=self.count()
    }

    pub(super) fn has_previous_release(&self) -> bool {
        self.previous.is_some()
    }

    /// The release that node `id` runs, or ran last.
    pub(super) fn release_of(&self, id: u64) -> &dyn AnyRelease {
        match &self.previous {
            Some(previous) if !self.upgraded.borrow().contains(&id) => &**previous,
            _ => &*self.latest,
        }
    }

    /// Chooses the release for the next start of node `id`, which must not be running.
    pub(super) fn install(&self, id: u64, release: Release) {
        match release {
            Release::Previous => self.upgraded.borrow_mut().remove(&id),
            Release::Latest => self.upgraded.borrow_mut().insert(id),
        };
    }

    /// Starts node `id`, and waits until it runs.
    pub(super) async fn start(&self, id: u64) -> Result<(), UpgradeFailureKind> {
        self.release_of(id).launch(id);
        self.retry(async || self.ask(id, async |_| Ok(())).await).await
    }

    /// Stops node `id` gracefully. Like [`cut_power`](Self::cut_power), it first looks for failures that a restart would erase.
    pub(super) async fn shutdown(&self, id: u64) -> Result<(), UpgradeFailureKind> {
        self.check()?;
        self.release_of(id).shutdown(id).await;
        self.check()
    }

    pub(super) fn cut_power(&self, id: u64) -> Result<(), UpgradeFailureKind> {
        self.check()?;
        self.site.machines[&id].cut_power();
        Ok(())
    }

    /// Cuts the links between node `id` and all others.
    pub(super) fn isolate(&self, id: u64) {
        let isolated = self.site.machines[&id].address();
        for (other, machine) in &self.site.machines {
            if *other != id {
                self.world().lines().cut(isolated, machine.address());
            }
        }
    }

    /// Runs `probe` in the program of node `id`.
    pub(super) async fn ask<T, F>(&self, id: u64, probe: impl FnOnce(Replica) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let replica = self.release_of(id).replica(id).map_err(|down| down.to_string())?;
        let program = self.site.machines[&id].program().expect("a running node has a program");
        let env = replica.host.env.clone();
        let probing = program.call(|| probe(replica));
        match program.run(async move { env.timeout(TIMEOUT, probing).await.ok() }).await {
            Some(Some(answer)) => answer,
            Some(None) => Err(format!("node {id} does not respond")),
            None => Err(format!("node {id} has stopped")),
        }
    }

    /// Fails if a task has panicked, or if a node or replica has stopped with an error.
    pub(super) fn check(&self) -> Result<(), UpgradeFailureKind> {
        let panics = self.world().take_panics();
        if !panics.is_empty() {
            return Err(UpgradeFailureKind::Panicked { message: panics.join("; ") });
        }
        for id in self.ids() {
            if let Some(cause) = self.failure_of(id) {
                return Err(UpgradeFailureKind::Stopped { node: id, cause });
            }
        }
        Ok(())
    }

    fn failure_of(&self, id: u64) -> Option<String> {
        match self.release_of(id).replica(id) {
            Ok(replica) => self.site.machines[&id].program()?.call(move || probes::replica_failure(&replica)),
            Err(NodeDown { cause, .. }) => cause,
        }
    }

    /// Lets `duration` pass, unless a node fails first.
    pub(super) async fn wait(&self, duration: Duration) -> Result<(), UpgradeFailureKind> {
        let end = self.world().age() + duration;
        while self.world().age() < end {
            sleep(POLL_INTERVAL).await;
            self.check()?;
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, a node fails, or the time is up.
    pub(super) async fn retry<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, UpgradeFailureKind> {
        let deadline = self.world().age() + TIMEOUT;
        loop {
            let outcome = attempt().await;
            self.check()?;
            match outcome {
                Ok(value) => return Ok(value),
                Err(reason) if self.world().age() >= deadline => {
                    return Err(UpgradeFailureKind::Stuck { reason });
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
