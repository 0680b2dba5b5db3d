//! `Survey`: which groups of this node need which upkeep. The node reads the metrics of all its groups only
//! after one of them has changed. So idle groups cost no work each second.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use litemap::LiteMap;
use openraft_adapters::RaftTypeConfig;
use openraft_engine::ClusterVersion;
use parking_lot::Mutex;

use crate::lifecycle::replicas::Replicas;
use crate::running::arrival::Standing;
use crate::running::replica::Running;
use crate::running::status::failure;

/// What the metrics of all groups showed at one [revision](crate::MultiRaft::revision). All lists are sorted
/// by group number.
pub(super) struct Survey<C: RaftTypeConfig> {
    revision: u64,
    /// The nodes to watch.
    pub(super) neighbours: LiteMap<C::NodeId, Neighbour<C::Node>>,
    /// The groups that this node leads, and their versions.
    pub(super) led: Vec<(u64, ClusterVersion)>,
    /// The replicas that were still asking to be admitted, or were refused.
    pub(super) arriving: Vec<u64>,
    /// The replicas that know that they were removed.
    pub(super) removed: Vec<u64>,
    /// The replicas that know no leader, or whose membership excludes the leader or themselves.
    pub(super) leaderless: Vec<u64>,
}

/// Another node on which idle groups of this one depend.
pub(super) struct Neighbour<N> {
    pub(super) address: N,
    /// The groups that it leads.
    pub(super) leads: Vec<u64>,
    /// The groups that this node leads, and in which the neighbour does not answer.
    pub(super) absent: Vec<u64>,
}

impl<C: RaftTypeConfig> Survey<C> {
    fn new(revision: u64) -> Self {
        Self {
            revision,
            neighbours: LiteMap::new(),
            led: Vec::new(),
            arriving: Vec::new(),
            removed: Vec::new(),
            leaderless: Vec::new(),
        }
    }

    fn add(&mut self, running: &Running<C>) {
        let group = running.group;
        if running.standing() != Standing::Member {
            self.arriving.push(group);
        }
        let metrics = running.raft.metrics().borrow();
        if let Some(cause) = failure(metrics.fatal.clone())
            && !running.failure_is_logged.swap(true, Ordering::Relaxed)
        {
            tracing::error!(group, %cause, "a replica has failed; the node's other groups are not affected");
        }
        let membership = &metrics.membership.membership;
        let members = membership.nodes();
        let leader = metrics.current_leader.and_then(|id| members.get_key_value(&id));
        if metrics.removed {
            self.removed.push(group);
        }
        if leader.is_none() || !members.contains_key(&metrics.id) {
            self.leaderless.push(group);
        }
        if metrics.current_leader == Some(metrics.id) {
            self.led.push((group, membership.version()));
        } else if let Some((id, leader)) = leader {
            self.neighbour(*id, &leader.node).leads.push(group);
        }
        for id in metrics.unreachable() {
            if let Some(follower) = members.get(&id) {
                self.neighbour(id, &follower.node).absent.push(group);
            }
        }
    }

    fn neighbour(&mut self, id: C::NodeId, address: &C::Node) -> &mut Neighbour<C::Node> {
        let neighbour = self.neighbours.entry(id).or_insert_with(|| Neighbour {
            address: address.clone(),
            leads: Vec::new(),
            absent: Vec::new(),
        });
        // A group in which the node is unreachable may have only its old address, so prefer the address from
        // a group that it leads.
        if neighbour.leads.is_empty() {
            neighbour.address.clone_from(address);
        }
        neighbour
    }
}

/// The latest survey. Its lock is taken only while the table's lock is held.
pub(crate) struct SurveyCache<C: RaftTypeConfig>(Mutex<Option<Arc<Survey<C>>>>);

impl<C: RaftTypeConfig> SurveyCache<C> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// The last survey, if it was made at this revision.
    fn at(&self, revision: u64) -> Option<Arc<Survey<C>>> {
        self.0.lock().clone().filter(|survey| survey.revision == revision)
    }

    /// The present state of the groups.
    pub(super) fn current(&self, replicas: &Replicas<C>) -> Arc<Survey<C>> {
        let groups = replicas.lock();
        // The revision is read first, so that a change during the survey leads to another one.
        let revision = replicas.revision(&groups);
        self.at(revision).unwrap_or_else(|| {
            let mut survey = Survey::new(revision);
            for running in groups.all_running() {
                running.end_arrival(&replicas.arrived);
                survey.add(running);
            }
            self.0.lock().insert(Arc::new(survey)).clone()
        })
    }

    /// Those of the `named` groups that this node does not lead. This never builds a new survey, because
    /// every neighbour asks once a second.
    pub(crate) fn not_led(&self, replicas: &Replicas<C>, mut named: Vec<u64>) -> Vec<u64> {
        let groups = replicas.lock();
        let survey = self.at(replicas.revision(&groups));
        named.retain(|group| match &survey {
            Some(survey) => survey.led.binary_search_by_key(group, |(led, _)| *led).is_err(),
            None => groups.running(*group).is_none_or(|running| !running.leads()),
        });
        named
    }
}
