//! Counts the copies of rows on the nodes' disks, independently of what the library says about them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use openraft_adapters::system::fs;
use openraft_node::tables::View;
use openraft_node::{Consistency, Node, StateError};
use parking_lot::Mutex;

use super::Checked;
use super::registers::{self, WRITES_TABLE};
use super::site::{Cluster, REPLICAS, Site, State};
use super::users::{HOT_KEYS, KEYS, Way, key_of, read};

/// Every replica looks at one key in so many after each batch. That is about one for each move.
const SAMPLED: usize = 8;

/// Checks that no replica deletes the rows of a key before enough nodes have had them in another group.
#[derive(Debug, Default)]
pub(super) struct Census(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// By key, group and node: the most writes that the replica has ever applied. A replica that replays its log after a
    /// crash still has them on its disk.
    most: BTreeMap<(u64, u64, u64), usize>,
    has_ended: bool,
    violation: Option<String>,
}

impl Census {
    /// Call this before nodes are lost for good. Then fewer copies are allowed.
    pub(super) fn end(&self) {
        self.0.lock().has_ended = true;
    }

    pub(super) fn check(&self) -> Checked {
        self.0.lock().violation.clone().map_or(Ok(()), Err)
    }
}

/// One replica's part in the [`Census`].
#[derive(Debug)]
pub(super) struct Counter {
    census: Arc<Census>,
    node: u64,
    group: u64,
    /// How many writes each sampled key had after the last batch.
    before: Mutex<BTreeMap<u64, usize>>,
}

impl Counter {
    pub(super) fn new(census: &Arc<Census>, node: u64, group: u64) -> Self {
        Self { census: census.clone(), node, group, before: Mutex::default() }
    }

    pub(super) fn count(&self, tables: &View) -> Result<(), StateError> {
        let Self { node, group, .. } = *self;
        for key in (HOT_KEYS..KEYS).step_by(SAMPLED).filter(|_| group != 0) {
            let writes = registers::read(tables, &key_of(key))?.writes.len();
            let had = self.before.lock().insert(key, writes).unwrap_or(0);
            let mut counts = self.census.0.lock();
            let most = counts.most.entry((key, group, node)).or_default();
            *most = writes.max(*most);
            if writes > 0 || had == 0 || counts.has_ended {
                continue;
            }
            let of_key = counts.most.range((key, 0, 0)..(key + 1, 0, 0));
            let elsewhere = of_key.filter(|((_, other, _), most)| *other != group && **most >= had);
            let holders: BTreeSet<u64> = elsewhere.map(|((.., node), _)| *node).collect();
            if holders.len() < REPLICAS.into() {
                counts.violation.get_or_insert(format!(
                    "node {node} deletes key {key} in group {group}, and only the nodes {holders:?} have it elsewhere"
                ));
            }
        }
        Ok(())
    }
}

/// The key and the name of writes.
pub(super) type Writes = BTreeSet<(String, u64)>;

/// The writes that the replicas of the remaining members have applied, whether or not they serve them.
pub(super) async fn surviving_writes(site: &Site) -> Result<Writes, String> {
    let in_tables = |tables: &View| {
        let (tables, mut writes) = (tables.limited_to(None), Writes::new());
        for key in (0..KEYS).map(key_of) {
            writes.extend(
                registers::read(&tables, &key)?.writes.into_iter().map(|(name, _)| (key.clone(), name)),
            );
        }
        Ok(writes)
    };
    let on_node = async move |node: Node<State>| {
        let mut writes = Writes::new();
        for info in node.groups().list() {
            if let Some(replica) = node.group(info.group) {
                // A replica that is just being deleted has nothing that the others lack.
                writes.extend(replica.read_with(Consistency::Stale, in_tables).await.unwrap_or_default());
            }
        }
        writes
    };
    let mut writes = Writes::new();
    for id in site.members() {
        writes.extend(site.cluster.on(id, on_node).await.map_err(|down| down.to_string())?);
    }
    Ok(writes)
}

/// Each of `writes` must be served, or be in a file that was set aside.
pub(super) async fn check_kept(site: &Site, writes: &Writes) -> Checked {
    let mut missing = writes.clone();
    for key in (0..KEYS).map(key_of) {
        let register =
            site.until(&format!("reading {key}"), async || read(site, Way::Node, &key).await).await?;
        for (name, _) in register.writes {
            missing.remove(&(key.clone(), name));
        }
    }
    let are_in_files = async || {
        let lost = &missing - &writes_in_files(site)?;
        if lost.is_empty() {
            Ok(())
        } else {
            Err(format!("these are neither served nor set aside: {lost:?}"))
        }
    };
    site.until("keeping the writes that survivors had", are_in_files).await
}

fn writes_in_files(site: &Site) -> Result<Writes, String> {
    let mut writes = Writes::new();
    for machine in site.members().into_iter().map(|id| site.cluster.machine(id)) {
        let files = machine.disk().files(Path::new(Cluster::DIRECTORY)).into_iter().map(|(path, _)| path);
        for path in files.filter(|path| path.extension().is_some_and(|it| it == "jsonl")) {
            let program = machine.program().ok_or("a member is down")?;
            for line in program.call(|| fs::read_to_string(&path)).map_err(|error| error.to_string())?.lines()
            {
                let field = |name: &str| line.split_once(&format!("\"{name}\":\""))?.1.split('"').next();
                let (Some(WRITES_TABLE), Some(key), Some(value)) =
                    (field("table"), field("routing_key"), field("value"))
                else {
                    continue;
                };
                let key =
                    (0..key.len()).step_by(2).filter_map(|at| u8::from_str_radix(&key[at..at + 2], 16).ok());
                let name = u64::from_str_radix(&value[..16], 16).map_err(|error| error.to_string())?;
                writes.insert((key.map(char::from).collect(), name));
            }
        }
    }
    Ok(writes)
}
