//! How a node that its cluster has removed joins again with a new store. `replacement` orders this.
//!
//! The node first writes a [`Note`] into its directory. If it still has its old store, it then stops, and the next start moves that
//! store aside. As long as the note is there, the node joins the members in it, and forms no cluster whatever list it was given.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use openraft_adapters::IdentityStore;
use openraft_client::shared::values;
use openraft_core::join::Joining;
use openraft_engine::{BasicNode, ClusterId, StoreId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::task::Waiting;
use crate::members::replacement::ReplacedNode;
use crate::order::carry_out::Order;
use crate::order::forward::Address;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// Where a node takes a [`RejoinOrder`].
pub(crate) const REJOIN_PATH: &str = "/node/v1/rejoin";

/// The file of the note, and its name until it is complete. The store leaves both alone.
const NOTE_FILE: &str = "rejoin";
const NEW_NOTE_FILE: &str = "rejoin.new";

/// Tells a node that it was removed, and is to join again.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RejoinOrder {
    /// The store on which the node runs.
    pub(crate) store_id: StoreId,
    pub(crate) cluster_id: ClusterId,
    /// The member that sends this.
    pub(crate) sender: u64,
    /// The addresses of the other members.
    pub(crate) members: BTreeMap<u64, String>,
}

/// What a node must remember until it has joined again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    /// The store to move aside. Any other store in the directory stays.
    pub(crate) old_store: Option<StoreId>,
    /// Whom to ask; never empty.
    pub(crate) members: Vec<String>,
    /// Whether the node becomes a voter.
    pub(crate) promote: bool,
}

impl Note {
    /// The note in `dir`, if there is one. An error is a sentence for the operator.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, String> {
        let path = dir.join(NOTE_FILE);
        let note = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice::<Self>(&bytes).map_err(|error| error.to_string()),
            Err(_) if !path.exists() => return Ok(None),
            Err(error) => Err(error.to_string()),
        };
        let note = note.and_then(|note| {
            if note.members.is_empty() { Err("it names no member".to_owned()) } else { Ok(note) }
        });
        note.map(Some).map_err(|cause| {
            format!(
                "{} says how this node joins again, and cannot be read ({cause}): move that file aside, start the node, and repeat \
                 `raftctl member replace`",
                path.display()
            )
        })
    }

    /// How the node at `me` follows this note.
    pub(crate) fn joining<C: NodeTypeConfig>(
        self,
        identity: Arc<dyn IdentityStore<C>>,
        me: BasicNode,
    ) -> Joining<C> {
        Joining::new(identity, me, self.members.into_iter().map(BasicNode::new).collect(), self.promote)
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        let mut file = File::create(dir.join(NEW_NOTE_FILE))?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(dir.join(NEW_NOTE_FILE), dir.join(NOTE_FILE))?;
        File::open(dir)?.sync_all()
    }
}

/// What a node needs to join again.
pub(crate) struct Rejoining {
    /// `None` if the program has stores of its own.
    pub(crate) dir: Option<PathBuf>,
    /// Held while the note is written or removed.
    note_lock: Mutex<()>,
    /// Whether the node was started to be a voter.
    pub(crate) promote: bool,
    /// The note, for a node that is in no cluster and so can join without a restart.
    pub(crate) told: watch::Sender<Option<Note>>,
    /// What the node waits for since it follows that note.
    pub(crate) waiting: watch::Sender<Option<Waiting>>,
    /// Whether the node has stopped so that its next start moves its store aside.
    stopped: AtomicBool,
}

impl Rejoining {
    pub(crate) fn new(dir: Option<PathBuf>, promote: bool) -> Arc<Self> {
        let (told, waiting) = (watch::Sender::new(None), watch::Sender::new(None));
        Arc::new(Self {
            dir,
            note_lock: Mutex::new(()),
            promote,
            told,
            waiting,
            stopped: AtomicBool::new(false),
        })
    }

    pub(crate) fn is_possible(&self) -> bool {
        self.dir.is_some()
    }

    pub(crate) fn has_stopped_the_node(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Makes `note` durable.
    pub(crate) async fn remember(self: &Arc<Self>, note: Note) -> Result<(), String> {
        let written = self.in_directory(move |dir| note.write(dir)).await;
        written.map_err(|error| format!("it cannot write the file `{NOTE_FILE}` into its directory: {error}"))
    }

    /// Removes the note once the store `new` has joined. A later note, which moves this store aside, stays.
    pub(crate) async fn forget(self: &Arc<Self>, new: StoreId) {
        let removed = self.in_directory(move |dir| match Note::read(dir) {
            Ok(Some(note)) if note.old_store != Some(new) => fs::remove_file(dir.join(NOTE_FILE)),
            _ => Ok(()),
        });
        if let Err(error) = removed.await {
            tracing::warn!(%error, "the file `{NOTE_FILE}` in the node's directory is no longer needed, and cannot be removed");
        }
    }

    async fn in_directory(
        self: &Arc<Self>,
        work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let this = self.clone();
        let done = tokio::task::spawn_blocking(move || {
            let _held = this.note_lock.lock().unwrap_or_else(PoisonError::into_inner);
            work(this.dir.as_deref().ok_or_else(|| io::Error::other("its program has stores of its own"))?)
        });
        done.await?
    }
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Carries out the order, also if its sender hangs up. An error is the reason why the node stays as it is.
    pub(crate) async fn take_rejoin_order(&self, order: RejoinOrder) -> Result<ReplacedNode, String> {
        let node = self.clone();
        let taken = self.detached("rejoining", async move { node.rejoin(order).await });
        taken.await.unwrap_or_else(|| Err("it has ended".to_owned()))
    }

    async fn rejoin(&self, order: RejoinOrder) -> Result<ReplacedNode, String> {
        let (rejoining, own) = (&self.host().rejoining, self.holdings());
        if order.store_id != own.store_id || own.cluster_id.is_some_and(|id| id != order.cluster_id) {
            return Err("it runs on another store, or in another cluster, than the order names".to_owned());
        }
        if rejoining.has_stopped_the_node() {
            return Ok(ReplacedNode::Restarts);
        }
        if let Some(reason) = own.why_to_keep() {
            return Err(reason);
        }
        let is_sound = own.is_whole();
        match self.is_removed(&order).await? {
            true => {}
            // It has joined by itself meanwhile.
            false if is_sound => return Ok(ReplacedNode::TakesPart),
            false => return Err("the leader still has it as a member".to_owned()),
        }
        let is_new = is_sound && !self.raft().is_initialized();
        let note = Note {
            old_store: (!is_new).then_some(own.store_id),
            members: order.members.into_values().collect(),
            promote: self.is_meant_to_vote(),
        };
        rejoining.remember(note.clone()).await?;
        if is_new {
            rejoining.told.send_replace(Some(note));
            return Ok(ReplacedNode::Joins);
        }
        tracing::warn!(
            id = own.id,
            "the cluster has removed this node: it stops, and its next start moves its files aside and joins"
        );
        // The groups stop first: the program may start the node again as soon as the core has ended.
        if let Some(groups) = self.groups() {
            groups.shutdown().await;
        }
        rejoining.stopped.store(true, Ordering::Release);
        // It may have ended already.
        let _ = self.raft().shutdown().await;
        Ok(ReplacedNode::Restarts)
    }

    /// Asks whether a committed membership, confirmed by the leader, is without this store. This node may know no leader, and the
    /// leader may run an earlier release, so the sender of the order gets that confirmation.
    async fn is_removed(&self, order: &RejoinOrder) -> Result<bool, String> {
        let target = order.members.get(&order.sender).ok_or("the sender of the order is no member")?;
        let question = postcard::to_stdvec(&Order::<C::D>::IsRemoved(self.replica())).unwrap_or_default();
        let address = Address {
            to: order.sender,
            cluster_id: order.cluster_id,
            within_ms: self.config().read_timeout_ms,
        };
        let answer = self.host().forwarder.send(target, None, address, &question).await.into_result();
        values::decode(&answer.map_err(|error| format!("no leader has confirmed its removal: {error}"))?)
    }

    /// What it was in its cluster, if it still knows; otherwise what it was started as.
    fn is_meant_to_vote(&self) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        let membership = &metrics.membership.membership;
        let member = membership.nodes().get(&metrics.id);
        member.map_or(self.host().rejoining.promote, |member| {
            member.promote || membership.is_voter(&metrics.id)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_note_stays_until_another_store_than_the_old_one_has_joined() {
        let dir = tempfile::tempdir().unwrap();
        let rejoining = Rejoining::new(Some(dir.path().to_owned()), true);
        let old = StoreId(u128::MAX);
        let note = Note { old_store: Some(old), members: vec!["host:1".to_owned()], promote: true };
        rejoining.remember(note.clone()).await.unwrap();
        rejoining.forget(old).await;
        assert_eq!(Note::read(dir.path()), Ok(Some(note)));
        rejoining.forget(StoreId(2)).await;
        assert_eq!(Note::read(dir.path()), Ok(None));
    }

    #[test]
    fn a_note_that_is_cut_or_names_nobody_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let whole = r#"{"old_store":5,"members":[],"promote":true}"#;
        for length in 0..=whole.len() {
            fs::write(dir.path().join(NOTE_FILE), &whole[..length]).unwrap();
            assert!(Note::read(dir.path()).unwrap_err().contains("move that file aside"), "{length}");
        }
    }
}
