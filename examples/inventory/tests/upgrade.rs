//! Three real processes go from the first release to the second, while clients of the first keep writing.
#![allow(clippy::disallowed_methods, reason = "these are real processes, in real time")]

use std::collections::BTreeMap;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use inventory::{first, second};
use openraft_node::{Client, Consistency, Listing};
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{PATIENCE, eventually};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

const FIRST: &str = env!("CARGO_BIN_EXE_inventory-1");
const SECOND: &str = env!("CARGO_BIN_EXE_inventory-2");
const WAREHOUSES: [&str; 4] = ["photos", "logs", "books", "tools"];
const OWNERS: [&str; 3] = ["anna", "bert", "cleo"];

/// The owners of one warehouse's items, by name.
type Owners = BTreeMap<String, String>;

struct Cluster {
    nodes: NodeProcesses,
    addresses: Vec<String>,
}

impl Cluster {
    fn start() -> Self {
        let addresses = addresses(3).into_iter().map(|(_, address)| address).collect();
        let mut cluster = Self { nodes: NodeProcesses::default(), addresses };
        for id in 1..=3 {
            cluster.launch(id, FIRST);
        }
        cluster
    }

    fn launch(&mut self, id: usize, program: &str) {
        let members: Vec<_> =
            (1..).zip(&self.addresses).map(|(id, address)| format!("{id}={address}")).collect();
        let mut command = Command::new(program);
        command
            .args(["serve", &id.to_string(), &id.to_string(), &members.join(",")])
            .current_dir(self.nodes.dir());
        self.nodes.start(id, &mut command);
    }

    fn try_admin(&self, line: &str) -> Output {
        let endpoints = self.addresses.join(",");
        Command::new(SECOND).args(line.split(' ')).env("INVENTORY_ENDPOINTS", endpoints).output().unwrap()
    }

    fn admin(&self, line: &str) {
        eventually(&format!("`{line}` to succeed"), || self.try_admin(line).status.success().then_some(()));
    }

    fn deploy(&mut self, id: usize, program: &str, load: &Load) {
        self.admin(&format!("health --can-stop {id}"));
        self.nodes.stop(id, "TERM");
        self.launch(id, program);
        eventually("the node to be ready", || {
            request(&self.addresses[id - 1], "GET", "/node/v1/ready", b"")
                .ok()
                .filter(|ready| ready.status == 200)
        });
        load.wait_for_more_writes();
    }

    /// Waits until every node has found its replica of `group` to match the majority, at `index` or later.
    fn wait_for_comparison(&self, group: u64, index: u64) {
        for address in &self.addresses {
            eventually(&format!("{address} to agree with the others on group {group}"), || {
                let report =
                    request(address, "POST", "/node/v1/state-hashes", format!("[{group}]").as_bytes())
                        .ok()?;
                let agrees_at = report.json()["groups"][group.to_string()]["agrees_at"].as_u64()?;
                (agrees_at >= index).then_some(())
            });
        }
    }
}

#[derive(Default)]
struct LoadState {
    rounds: [AtomicU64; WAREHOUSES.len()],
    is_over: AtomicBool,
}

/// One client of the first release for each warehouse.
struct Load {
    state: Arc<LoadState>,
    writers: Vec<JoinHandle<Owners>>,
}

impl Load {
    fn start(runtime: &Runtime, addresses: &[String]) -> Self {
        let state = Arc::new(LoadState::default());
        let spawn = |writer| runtime.spawn(keep_writing(addresses.to_vec(), writer, state.clone()));
        let writers = (0..WAREHOUSES.len()).map(spawn).collect();
        Self { state, writers }
    }

    fn wait_for_more_writes(&self) {
        let goals = self.state.rounds.each_ref().map(|rounds| rounds.load(Ordering::Relaxed) + 3);
        for (rounds, goal) in self.state.rounds.iter().zip(goals) {
            eventually("more writes", || (rounds.load(Ordering::Relaxed) >= goal).then_some(()));
        }
    }

    /// Returns what the acknowledged writes have left in each warehouse.
    fn finish(self, runtime: &Runtime) -> Vec<Owners> {
        self.state.is_over.store(true, Ordering::Relaxed);
        self.writers.into_iter().map(|writer| runtime.block_on(writer).unwrap()).collect()
    }
}

/// Each round adds an item, and then deletes or replaces an older one. A third of the items is never touched again.
async fn keep_writing(addresses: Vec<String>, writer: usize, state: Arc<LoadState>) -> Owners {
    let client = Client::<first::Inventory>::connect(addresses).within(PATIENCE);
    let warehouse = WAREHOUSES[writer];
    let mut owners = Owners::new();
    let mut round = 0;
    while !state.is_over.load(Ordering::Relaxed) {
        let owner = OWNERS[round / 2 % OWNERS.len()];
        let mut changes = vec![(round, Some(owner))];
        let older = round / 2;
        match older % 3 {
            1 => changes.push((older, None)),
            2 => changes.push((older, Some(OWNERS[round % OWNERS.len()]))),
            _ => {}
        }
        for (number, owner) in changes {
            let name = format!("item {number}");
            client.write(command(warehouse, &name, owner)).await.unwrap();
            match owner {
                Some(owner) => owners.insert(name, owner.to_owned()),
                None => owners.remove(&name),
            };
        }
        round += 1;
        state.rounds[writer].fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    owners
}

fn command(warehouse: &str, name: &str, owner: Option<&str>) -> first::Command {
    let warehouse = warehouse.to_owned();
    let name = name.to_owned();
    match owner {
        Some(owner) => first::Command::Put { warehouse, name, owner: owner.to_owned() },
        None => first::Command::Delete { warehouse, name },
    }
}

/// `None` until the index is complete.
async fn owned_by(client: &Client<second::Inventory>, warehouse: &str, owner: &str) -> Option<Vec<String>> {
    let mut names = Vec::new();
    loop {
        let after = names.last().cloned();
        let query =
            second::Query::OwnedBy { warehouse: warehouse.to_owned(), owner: owner.to_owned(), after };
        match client.read(query, Consistency::Linearizable).await.unwrap() {
            second::Answer::NotIndexedYet => return None,
            second::Answer::Names(page) if page.is_empty() => return Some(names),
            second::Answer::Names(page) => names.extend(page),
            other => panic!("{other:?}"),
        }
    }
}

/// All items, by warehouse and name.
async fn list_items(client: &Client<second::Inventory>) -> BTreeMap<String, BTreeMap<String, second::Item>> {
    let mut warehouses = BTreeMap::<_, BTreeMap<_, _>>::new();
    let mut next = Some(Listing::of(second::ITEMS.name()));
    while let Some(listing) = next {
        let page = client.list(&listing).await.unwrap();
        for row in page.rows {
            let (name, item) = second::ITEMS.decode(&row.key, &row.value).unwrap();
            warehouses.entry(String::from_utf8(row.routing_key).unwrap()).or_default().insert(name, item);
        }
        next = page.next;
    }
    warehouses
}

async fn check_items_and_index(client: &Client<second::Inventory>, acknowledged: &[Owners]) {
    let listed = list_items(client).await;
    for (warehouse, expected) in WAREHOUSES.into_iter().zip(acknowledged) {
        let items = &listed[warehouse];
        let found: Owners = items.iter().map(|(name, item)| (name.clone(), item.owner.clone())).collect();
        assert_eq!(&found, expected, "{warehouse}");
        assert_eq!(items["item 0"].revision, 0, "only the backfill can have indexed this item");
        assert!(items.values().any(|item| item.revision > 0), "no item of {warehouse} has the new field");
        for owner in OWNERS {
            let names = expected.keys().filter(|name| expected[*name] == owner).cloned().collect();
            assert_eq!(owned_by(client, warehouse, owner).await, Some(names), "{warehouse}");
        }
    }
}

#[test]
fn no_write_is_lost_and_no_replica_diverges_on_the_way_to_the_second_release() {
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let mut cluster = Cluster::start();
    let client = Client::<second::Inventory>::connect(cluster.addresses.clone()).within(PATIENCE);
    let load = Load::start(&runtime, &cluster.addresses);
    load.wait_for_more_writes();

    for (id, program) in
        [(1, SECOND), (2, SECOND), (2, FIRST), (1, FIRST), (1, SECOND), (2, SECOND), (3, SECOND)]
    {
        cluster.deploy(id, program, &load);
    }
    assert_eq!(runtime.block_on(owned_by(&client, "logs", "anna")), None);

    cluster.admin("raise-version");
    cluster.admin("raise-version --app");
    cluster.nodes.kill(&[1]);
    load.wait_for_more_writes();
    cluster.launch(1, SECOND);
    cluster.admin("groups resize 3");
    eventually("the backfill to finish", || {
        runtime.block_on(second::is_indexed_everywhere(&client)).unwrap().then_some(())
    });
    load.wait_for_more_writes();

    let acknowledged = load.finish(&runtime);
    runtime.block_on(check_items_and_index(&client, &acknowledged));
    for group in 1..=3 {
        let applied = runtime.block_on(client.group(group).applied_beyond(0)).unwrap();
        cluster.wait_for_comparison(group, applied);
    }
    cluster.admin("health --cluster --strict");
    for id in 1..=3 {
        // A diverged replica would have repaired itself by now, and kept its old state.
        let files = std::fs::read_dir(cluster.nodes.dir().join(id.to_string())).unwrap();
        let names: Vec<_> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        assert!(
            !names.iter().any(|name| name.starts_with("set-aside") || name == "fenced-states"),
            "{names:?}"
        );
    }
}

#[test]
fn the_guide_shows_this_very_code() {
    // Whitespace is left out, so that the guide may break its lines elsewhere.
    let bare = |text: &str| text.split_whitespace().collect::<String>();
    let source = bare(concat!(include_str!("../src/first.rs"), include_str!("../src/second.rs")));
    let blocks: Vec<_> =
        include_str!("../../../docs/changing-a-service.md").split("```rust,ignore").skip(1).collect();
    assert!(blocks.len() >= 5);
    for part in blocks.iter().flat_map(|block| block.split("```").next().unwrap().split("// …")) {
        assert!(source.contains(&bare(part)), "{part}");
    }
}
