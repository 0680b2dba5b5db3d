//! `Site`: a cluster of a fragile application, with what an operator and a client do to one of its groups.

use std::fmt::Debug;

use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_node::recovery::{FailedCommand, SkipRequest, SkipState, failed_command_in, skip_command_in};
use openraft_node::{Consistency, GroupPlan, LogId, Node, ReadError, TestCluster, WriteError};

use super::fragile::{Append, Builder, Builds, Fragile};
use crate::SECOND;

pub(super) struct Site<A: Fragile> {
    pub(super) cluster: TestCluster<A>,
    pub(super) builds: Builds,
    pub(super) group: u64,
}

/// Looks until `look` finds something, for five minutes.
pub(super) async fn eventually<T, E: Debug>(look: impl AsyncFn() -> Result<T, E>) -> T {
    let mut seen = look().await;
    for _ in 0..600 {
        if seen.is_ok() {
            break;
        }
        sleep(SECOND / 2).await;
        seen = look().await;
    }
    seen.expect("it does not get there")
}

/// The request of an operator who accepts a loss only if the preview asks for that.
pub(super) fn request_for(preview: &FailedCommand) -> SkipRequest {
    if preview.may_be_acknowledged {
        SkipRequest::accepting_loss(preview.log_id)
    } else {
        preview.log_id.into()
    }
}

impl<A: Fragile> Site<A> {
    /// Group 1 of a plan, with a voter on each of three nodes. It has the name 1.
    pub(super) async fn planned(seed: u64) -> Self {
        Self::start(seed, 1, |_, builder| builder.plan(GroupPlan::new(2, 3))).await
    }

    /// Group 0 of three nodes. It has the name 1. Any further node is a learner.
    pub(super) async fn unsharded(seed: u64) -> Self {
        Self::start(seed, 0, |id, builder| if id > 3 { builder.learner() } else { builder }).await
    }

    pub(super) async fn start(
        seed: u64,
        group: u64,
        build: impl Fn(u64, Builder<A>) -> Builder<A> + Send + Sync + 'static,
    ) -> Self {
        let site = Self::launch(seed, 3, group, build);
        site.expect_on(1..=3, &[]).await;
        site.write(Append::One(1)).await.unwrap();
        site.expect_on(1..=3, &[1]).await;
        site
    }

    /// Group 1 of `plan`, on five nodes. It has the name 1.
    pub(super) async fn start_plan_on_five(plan: GroupPlan) -> Self {
        let site = Self::launch(1, 5, 1, move |_, builder| builder.plan(plan));
        let voters = site.voters().await;
        site.write(Append::One(1)).await.unwrap();
        site.expect_on(voters, &[1]).await;
        site
    }

    /// The voters of group 1, once the plan has settled.
    pub(super) async fn voters(&self) -> Vec<u64> {
        eventually(async || {
            let plan = self.cluster.look(1, |node| node.plan()).ok().flatten().ok_or("there is no plan")?;
            let group = plan.groups.first().filter(|group| group.is_settled).ok_or("it has not settled")?;
            Ok::<_, &str>(group.voters.clone())
        })
        .await
    }

    fn launch(
        seed: u64,
        nodes: u64,
        group: u64,
        build: impl Fn(u64, Builder<A>) -> Builder<A> + Send + Sync + 'static,
    ) -> Self {
        let builds = Builds::default();
        let of_nodes = builds.clone();
        let cluster = TestCluster::of_builders(
            World::new(seed, Conditions::default()),
            1..=nodes,
            move |id| A::builder(id, &of_nodes),
            move |id, builder| build(id, builder.serve_clients()),
        );
        (1..=nodes).for_each(|id| cluster.launch(id));
        Self { cluster, builds, group }
    }

    pub(super) async fn write(&self, command: Append) -> Result<(), WriteError> {
        self.cluster.client().group(self.group).within(5 * SECOND).write(command).await
    }

    /// Writes a command that stops the group.
    pub(super) async fn poison(&self, command: Append) {
        self.write(command).await.expect_err("the group stops");
    }

    pub(super) async fn names_on(&self, id: u64, consistency: Consistency) -> Result<Vec<u64>, String> {
        let group = self.group;
        let read = async move |node: Node<A>| match group {
            0 => node.read((), consistency).await,
            _ => match node.group(group) {
                Some(group) => group.read((), consistency).await,
                None => Err(ReadError::Unavailable { reason: "no replica".to_owned() }),
            },
        };
        let names = self.cluster.on(id, read).await.map_err(|down| down.to_string())?;
        names.map_err(|error| error.to_string())
    }

    /// Waits until each of these nodes answers a linearizable read. The first answer must be the right one.
    pub(super) async fn expect_on(&self, ids: impl IntoIterator<Item = u64>, expected: &[u64]) {
        for id in ids {
            let names = eventually(async || self.names_on(id, Consistency::Linearizable).await).await;
            assert_eq!(names, expected, "node {id}");
        }
    }

    pub(super) async fn preview(&self, id: u64) -> FailedCommand {
        let group = self.group;
        let look = async move |node: Node<A>| node.failed_command(group).await;
        eventually(async || self.cluster.on(id, look).await.unwrap().ok_or("no replica has stopped")).await
    }

    pub(super) async fn request(
        &self,
        id: u64,
        request: impl Into<SkipRequest>,
    ) -> Result<FailedCommand, WriteError> {
        let group = self.group;
        let request = request.into();
        self.cluster.on(id, async move |node| node.skip_command(group, request).await).await.unwrap()
    }

    pub(super) async fn skip(&self, id: u64, request: impl Into<SkipRequest>) -> FailedCommand {
        let request = request.into();
        eventually(async || match self.request(id, request).await.unwrap() {
            found if found.state == SkipState::Skipped => Ok(found),
            found => Err(found),
        })
        .await
    }

    /// Requests the skip in the directory of a stopped node, and starts it. Does nothing if the node is running, or has not
    /// stopped at a command.
    pub(super) async fn skip_if_stopped(&self, id: u64) -> Option<LogId<u64>> {
        if self.cluster.machine(id).program().is_some() {
            return None;
        }
        let dir = TestCluster::<A>::DIRECTORY;
        let tool = self.cluster.machine(id).start();
        let found = tool.call(|| failed_command_in(dir)).unwrap();
        let Some(found) = found.filter(|found| found.state == SkipState::Skippable) else {
            tool.kill();
            return None;
        };
        let requested = tool.call(|| skip_command_in(dir, request_for(&found))).unwrap();
        assert_eq!(requested.state, SkipState::UnderWay);
        self.cluster.launch(id);
        Some(found.log_id)
    }

    /// Skips the command that has stopped group 0, on those of `ids` that stop at it.
    pub(super) async fn skip_in_directories(&self, ids: &[u64]) {
        eventually(async || {
            for id in ids {
                self.skip_if_stopped(*id).await;
            }
            self.names_on(ids[0], Consistency::Linearizable).await
        })
        .await;
    }

    /// Cuts the power of these nodes, and starts them with the fixed build.
    pub(super) fn deploy_fix(&self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            self.cluster.crash(id);
            self.builds.set_fixed(id, true);
            self.cluster.launch(id);
        }
    }

    /// The paths of the files in a node's directory whose names begin with `prefix`.
    pub(super) fn files(&self, id: u64, prefix: &str) -> Vec<std::path::PathBuf> {
        let start = format!("{}/{prefix}", TestCluster::<A>::DIRECTORY);
        let files = self.cluster.machine(id).disk().files(TestCluster::<A>::DIRECTORY.as_ref());
        files
            .into_iter()
            .map(|(path, _)| path)
            .filter(|path| path.to_string_lossy().starts_with(&start))
            .collect()
    }

    pub(super) async fn lead_at(&self, id: u64) {
        let group = self.group;
        let transfer = async move |node: Node<A>| {
            let group = node.group(group).ok_or("no replica")?;
            group.transfer_leader(Some(id)).await.map_err(|error| error.to_string())
        };
        eventually(async || self.cluster.on(id, transfer).await.map_err(|down| down.to_string())?).await;
    }

    pub(super) async fn leader(&self) -> u64 {
        let group = self.group;
        let leader_of = move |node: &Node<A>| match group {
            0 => node.status().leader,
            _ => node.group(group)?.status().leader,
        };
        eventually(async || self.cluster.look(1, leader_of).unwrap().ok_or("no leader")).await
    }
}
