//! Keeps a member from serving beside another cluster that has the same data.
//!
//! A restore or a recovery names the cluster that it replaces, and the library stops that one once it has no
//! leader. An import cannot know about an earlier one, and etcd's users are used to restoring on every
//! member. So a member asks its peers when it starts, and keeps asking while it runs. `facts` turns their
//! answers into typed values, and `table` decides.

mod facts;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::future::ready;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::status::node_status;
use openraft_node::Node;

use self::facts::{Facts, Member};
use self::table::Conflict;
use super::Options;
use super::origin::{self, OriginFile};
use crate::store::Store;

/// The marker file of a member that has found another cluster with its data.
const MARK: &str = "twin";
const ASKS_EVERY: Duration = Duration::from_secs(2);

/// Looks for a second cluster on behalf of one member.
pub(super) struct Guard<'a> {
    pub(super) peers: &'a Client,
    pub(super) options: &'a Options,
    pub(super) origin: &'a OriginFile,
}

impl Guard<'_> {
    /// Returns the reason why a member that has just started must not serve, if there is one.
    pub(super) async fn second_cluster(&self, node: &Node<Store>) -> Option<String> {
        self.check(node, |_| true).await
    }

    /// Completes when a newer cluster serves at the address of one of the members. That one may not know
    /// these addresses, or may have been down when this member started.
    pub(super) async fn until_second_cluster(&self, node: &Node<Store>) -> String {
        let mut was_seen = false;
        loop {
            tokio::time::sleep(ASKS_EVERY).await;
            match self.check(node, |conflict| conflict == Conflict::Newer { takes_over: true }).await {
                Some(reason) if was_seen => return reason,
                // Wait for a second sighting, because the peer may be about to refuse its own start.
                seen => was_seen = seen.is_some(),
            }
        }
    }

    /// Returns the first reason for which `counts` is true. Only a sole member asks the peers in
    /// `--initial-cluster`, because the flag may still name machines that left long ago.
    async fn check(&self, node: &Node<Store>, counts: fn(Conflict) -> bool) -> Option<String> {
        let status = node.status();
        let own_id = status.cluster_id.as_deref()?;
        let this_member = Member::of(&status, Some(&self.options.settings.name), self.origin.of(node).await);
        let listed: BTreeMap<&str, &str> =
            self.options.others.iter().map(|(name, peer)| (&**peer, &**name)).collect();
        let addresses: Vec<&str> = match &status.members[..] {
            [_] => listed.keys().copied().collect(),
            all => {
                all.iter().filter(|member| member.id != status.id).map(|member| &*member.address).collect()
            }
        };
        let asked = addresses.into_iter().map(async |address| {
            let other = node_status(self.peers, address).await.1.ok()?;
            let other_id = other.cluster_id.as_deref()?;
            if other_id == own_id {
                self.origin.learn(self.peers, address, own_id).await;
                return None;
            }
            let origin = origin::ask(self.peers, address, other_id).await;
            let name = listed.get(address).copied();
            let other = Member::of(&other, facts::name_of(&other, other.id).or(name), origin);
            let (rule, conflict) = Conflict::of(&Facts::of(&this_member, &other, name));
            tracing::debug!(address, rule, twin = ?conflict, "a peer is in another cluster");
            Some(conflict.filter(|conflict| counts(*conflict))?.reason(name.unwrap_or(address)))
        });
        asked.collect::<FuturesUnordered<_>>().filter_map(ready).next().await
    }
}

/// Writes the marker file. The other cluster may have accepted writes and then be down temporarily, so a member
/// that has seen it once does not start again.
pub(super) fn mark(data: &Path, reason: String) -> Failure {
    let mark = data.join(MARK);
    let marked = std::fs::write(&mark, &reason)
        .and_then(|()| File::open(&mark)?.sync_all())
        .and_then(|()| File::open(data)?.sync_all());
    marked.unwrap_or_else(|error| tracing::error!(%error, "{} cannot be written", mark.display()));
    refuse_marked(data).err().unwrap_or_else(|| Failure::error(reason))
}

pub(super) fn refuse_marked(data: &Path) -> Result<(), Failure> {
    let mark = data.join(MARK);
    std::fs::read_to_string(&mark).map_or(Ok(()), |reason| {
        Err(Failure::error(format!(
            "{reason}. If this is the directory you want to keep, delete the file {}",
            mark.display()
        )))
    })
}
