//! Keeps a member from serving beside another cluster that has the same data.
//!
//! A restore or a recovery names the cluster that it replaces, and the library stops that one once it has no
//! leader. An import cannot know about an earlier one, and etcd's users are used to restoring on every
//! member. So a member asks its peers when it starts, and keeps asking while it runs. `facts` turns their
//! answers into typed values, and `table` decides. If both clusters keep serving, `notices` has both report it.

mod facts;
mod notices;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::status::node_status;
use openraft_node::adapters::system::fs::{self, File};
use openraft_node::{Env, Node};

pub(super) use self::facts::replaced_by;
use self::facts::{Facts, Member};
use self::notices::Evidence;
pub(super) use self::notices::{NOTICE_PATH, Notice, Rivals};
use self::table::{Outcome, TAKES_OVER};
use super::Options;
use super::directory::write_atomically;
use super::origin::{self, OriginFile};
use crate::store::Store;

/// The marker file of a member that has found another cluster with its data.
const MARK: &str = "twin";
/// The file with the id of the cluster in which this member has served.
const SERVED: &str = "served-cluster";
const ASKS_EVERY: Duration = Duration::from_secs(2);
/// A waiting member listens for several times as long.
const NOTIFIES_EVERY: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_ROUNDS: usize = 8;

/// Looks for a second cluster on behalf of one member.
pub(super) struct Guard<'a> {
    pub(super) peers: &'a Client,
    pub(super) options: &'a Options,
    pub(super) origin: &'a OriginFile,
}

/// A peer that is in another cluster.
struct Finding {
    address: String,
    /// Its name in `--initial-cluster`, or else its address.
    shown_as: String,
    cluster_id: String,
    has_leader: bool,
    outcome: Outcome,
}

impl Finding {
    fn refusal(&self) -> Option<String> {
        match self.outcome {
            Outcome::Refuse(conflict) => Some(conflict.reason(&self.shown_as)),
            Outcome::Serve | Outcome::Report => None,
        }
    }
}

impl Guard<'_> {
    /// Returns the reason why a member that has just started must not serve. If there is none, it counts as having served.
    pub(super) async fn second_cluster(&self, node: &Node<Store>) -> Option<String> {
        let cluster_id = node.status().cluster_id?;
        let data = &self.options.data;
        let has_served = fs::read_to_string(&data.join(SERVED)).is_ok_and(|served| served == cluster_id);
        let refusal = self.find(node, has_served).await.iter().find_map(Finding::refusal);
        if refusal.is_none()
            && !has_served
            && let Err(error) = write_atomically(data, SERVED, cluster_id.as_bytes())
        {
            tracing::warn!(%error, "{} cannot be written", data.join(SERVED).display());
        }
        refusal
    }

    /// Reports other clusters, and completes when a newer one takes over. That one may not know the addresses of these
    /// members, or may have been down when this one started.
    pub(super) async fn until_second_cluster(&self, node: &Node<Store>, rivals: &Rivals) -> String {
        let env = Env::tokio();
        let mut was_seen = false;
        loop {
            env.sleep(ASKS_EVERY).await;
            let findings = self.find(node, true).await;
            let successor = findings.iter().find(|finding| finding.outcome == TAKES_OVER);
            match successor.and_then(Finding::refusal) {
                Some(reason) if was_seen => return reason,
                // Wait for a second sighting, because the peer may be about to refuse its own start.
                seen => was_seen = seen.is_some(),
            }
            for finding in findings.iter().filter(|finding| finding.has_leader) {
                rivals.record(&finding.address, &finding.cluster_id, Evidence::Address);
            }
            join_all(findings.iter().map(|finding| rivals.notify(node, self.peers, &finding.address))).await;
            rivals.report(node);
        }
    }

    /// Tells the peers in `--initial-cluster` that are not members about this one, if etcd's tool has restored it. They may
    /// be restores of the same snapshot that do not know this address. Never completes.
    pub(super) async fn notify_flagged_peers<T>(&self, node: &Node<Store>, rivals: &Rivals) -> T {
        if rivals.has_snapshot() && !self.options.others.is_empty() {
            // Rounds overlap, so that an address which hangs does not delay the notices to the others.
            let env = Env::tokio();
            let pauses = stream::repeat(NOTIFIES_EVERY).then(|pause| env.sleep(pause));
            let rounds = stream::iter([()]).chain(pauses);
            rounds
                .for_each_concurrent(MAX_CONCURRENT_ROUNDS, |()| self.notify_once(node, rivals).boxed_local())
                .await;
        }
        std::future::pending().await
    }

    async fn notify_once(&self, node: &Node<Store>, rivals: &Rivals) {
        let members = node.status().members;
        let flagged = self.options.others.iter().map(|(_, address)| address);
        let outsiders = flagged.filter(|address| members.iter().all(|member| member.address != **address));
        join_all(outsiders.map(|address| rivals.notify(node, self.peers, address))).await;
    }

    /// The peers whose cluster matters to this member. Only a sole member asks those in `--initial-cluster`, because the
    /// flag may still name machines that left long ago.
    async fn find(&self, node: &Node<Store>, has_served: bool) -> Vec<Finding> {
        let status = node.status();
        let Some(own_id) = status.cluster_id.as_deref() else { return Vec::new() };
        let mut this_member =
            Member::of(&status, Some(&self.options.settings.name), self.origin.of(node).await);
        this_member.has_served = has_served;
        let listed: BTreeMap<&str, &str> =
            self.options.others.iter().map(|(name, peer)| (&**peer, &**name)).collect();
        let addresses: Vec<&str> = match &status.members[..] {
            [_] => listed.keys().copied().collect(),
            all => {
                all.iter().filter(|member| member.id != status.id).map(|member| &*member.address).collect()
            }
        };
        let asked = addresses
            .into_iter()
            .map(|address| self.ask(&this_member, own_id, address, listed.get(address).copied()));
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// `name` is the one that `--initial-cluster` has for `address`.
    async fn ask(
        &self,
        own: &Member<'_>,
        own_id: &str,
        address: &str,
        name: Option<&str>,
    ) -> Option<Finding> {
        let status = node_status(self.peers, address).await.1.ok()?;
        let cluster_id = status.cluster_id.as_deref()?;
        if cluster_id == own_id {
            self.origin.learn(self.peers, address, own_id).await;
            return None;
        }
        let origin = origin::ask(self.peers, address, cluster_id).await;
        let other = Member::of(&status, facts::name_of(&status, status.id).or(name), origin);
        let (rule, outcome) = Outcome::of(&Facts::of(own, &other, name));
        tracing::debug!(address, rule, ?outcome, "a peer is in another cluster");
        if outcome == Outcome::Serve {
            return None;
        }
        Some(Finding {
            address: address.to_owned(),
            shown_as: name.unwrap_or(address).to_owned(),
            cluster_id: cluster_id.to_owned(),
            has_leader: status.leader.is_some(),
            outcome,
        })
    }
}

/// Writes the marker file. The other cluster may have accepted writes and then be down temporarily, so a member
/// that has seen it once does not start again.
pub(super) fn mark(data: &Path, reason: String) -> Failure {
    let mark = data.join(MARK);
    // On a full disk, an empty file still stops the member.
    let marked = File::create(&mark)
        .and_then(|mut file| file.write_all(reason.as_bytes()).and_then(|()| file.sync_all()))
        .and_then(|()| fs::sync_dir(data));
    marked.unwrap_or_else(|error| tracing::error!(%error, "{} cannot be written", mark.display()));
    refuse_marked(data).err().unwrap_or_else(|| Failure::error(reason))
}

pub(super) fn refuse_marked(data: &Path) -> Result<(), Failure> {
    let mark = data.join(MARK);
    fs::read_to_string(&mark).map_or(Ok(()), |reason| {
        Err(Failure::error(format!(
            "{reason}. If this is the directory you want to keep, delete the file {}",
            mark.display()
        )))
    })
}
