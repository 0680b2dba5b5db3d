//! `UpgradeTest` passes releases that are compatible, and catches those that are not.

use openraft_node::tables::{Feed, Slotted, Store, TableApp, TypedTable, View, Writer};
use openraft_node::{
    GroupPlan, Json, Key, Keys, LogId, Node, Protocol, StateError, TestRelease, UpgradeFailure,
    UpgradeFailureKind, UpgradeTest, WorkloadTurn,
};
use openraft_node_simulation::{Ledger, Write, open_journal, spoil_next_write};
use serde::{Deserialize, Serialize};

use crate::SECOND;

const OLD_NOTES: Slotted<TypedTable<'static, u8, Json<OldNote>>> = Slotted::new("notes");
const NEW_NOTES: Slotted<TypedTable<'static, u8, Json<NewNote>>> = Slotted::new("notes");
const EDITS: Slotted<Feed<'static, u64>> = Slotted::new("edits");
/// The key of the only row under each routing key.
const ROW: u8 = 0;

#[derive(Serialize, Deserialize)]
struct OldNote {
    value: u64,
}

#[derive(Serialize, Deserialize)]
struct NewNote {
    value: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    edited_at: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
enum OldCommand {
    Put(String, u64),
}

#[derive(Debug, Serialize, Deserialize)]
enum NewCommand {
    Put(String, u64),
    /// Needs application version 1.
    Delete(String),
}

struct Old;

/// What the second release adds to `Put`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum New {
    FieldAndFeedOnceRaised,
    FieldAlways,
    FeedAlways,
    /// It fails from application version 1.
    ErrorOnceRaised,
}

impl Protocol for Old {
    type Command = OldCommand;
    type Reply = ();
    type Query = String;
    type Answer = Option<u64>;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(|OldCommand::Put(key, _)| Some(Key::of(key)), |key| Some(Key::of(key))))
    }
}

impl TableApp for Old {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &OldCommand) -> Result<(), StateError> {
        let OldCommand::Put(key, value) = command;
        Ok(OLD_NOTES.of(key).put(tables, ROW, &Json(OldNote { value: *value }))?)
    }

    fn query(tables: &View, key: String) -> Result<Option<u64>, StateError> {
        Ok(OLD_NOTES.of(&key).get(tables, ROW)?.map(|note| note.value))
    }
}

impl Protocol for New {
    type Command = NewCommand;
    type Reply = ();
    type Query = String;
    /// When the note was edited.
    type Answer = Option<u64>;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(
            |(NewCommand::Put(key, _) | NewCommand::Delete(key))| Some(Key::of(key)),
            |key| Some(Key::of(key)),
        ))
    }
}

impl New {
    fn put(self, tables: &mut Writer, key: &str, value: u64) -> Result<(), StateError> {
        let is_raised = tables.app_version() >= 1;
        if is_raised && self == Self::ErrorOnceRaised {
            return Err(StateError::new("the new code has a bug"));
        }
        let mut note = NewNote { value, edited_at: None };
        if is_raised || self == Self::FieldAlways {
            note.edited_at = Some(tables.version());
        }
        if is_raised || self == Self::FeedAlways {
            EDITS.of(key).emit(tables, &value)?;
        }
        Ok(NEW_NOTES.of(key).put(tables, ROW, &Json(note))?)
    }
}

impl TableApp for New {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &NewCommand) -> Result<(), StateError> {
        match command {
            NewCommand::Put(key, value) => self.put(tables, key, *value)?,
            NewCommand::Delete(key) => NEW_NOTES.of(key).delete(tables, ROW),
        }
        Ok(())
    }

    fn query(tables: &View, key: String) -> Result<Option<u64>, StateError> {
        Ok(NEW_NOTES.of(&key).get(tables, ROW)?.and_then(|note| note.edited_at))
    }
}

fn key_of(turn: WorkloadTurn) -> String {
    format!("note {}", turn.random % 8)
}

async fn old_workload(node: Node<Store<Old>>, turn: WorkloadTurn) {
    let _ = node.write(OldCommand::Put(key_of(turn), turn.number)).await;
}

async fn new_workload(node: Node<Store<New>>, turn: WorkloadTurn) {
    let _ = node.write(NewCommand::Put(key_of(turn), turn.number)).await;
    if turn.app_version >= 1 && turn.number.is_multiple_of(4) {
        let _ = node.write(NewCommand::Delete(key_of(turn))).await;
    }
}

async fn write_and_read_edit_time(node: Node<Store<New>>) -> Option<u64> {
    node.write(NewCommand::Put("last".to_owned(), 1)).await.unwrap();
    node.read("last".to_owned(), Default::default()).await.unwrap()
}

fn version_needed_by(command: &NewCommand) -> u16 {
    match command {
        NewCommand::Put(..) => 0,
        NewCommand::Delete(_) => 1,
    }
}

fn upgrade_to(new: New, plan: Option<GroupPlan>) -> UpgradeTest<Store<New>> {
    let previous = TestRelease::new(
        move |id, dir| {
            let builder = Node::builder_on_tables(id, dir, |_| Old);
            if let Some(plan) = plan { builder.plan(plan) } else { builder }
        },
        old_workload,
    );
    let latest = TestRelease::new(
        move |id, dir| {
            let builder = Node::builder_on_tables(id, dir, move |_| new).app_version(1, version_needed_by);
            if let Some(plan) = plan { builder.plan(plan) } else { builder }
        },
        new_workload,
    );
    UpgradeTest::new(latest).upgrading_from(previous).turns_per_step(4)
}

async fn ledger_workload(node: Node<Ledger>, turn: WorkloadTurn) {
    let _ = node.write(Write::named(1 + turn.number)).await;
}

/// A release in memory that fences a diverged replica almost at once.
fn ledger<F: Future<Output = ()> + Send + 'static>(
    version: u16,
    workload: impl Fn(Node<Ledger>, WorkloadTurn) -> F + Send + Sync + 'static,
) -> TestRelease<Ledger> {
    TestRelease::new(
        move |id, dir| {
            let builder = Node::builder(id, dir).state_hash(Ledger::hash).app_version(version, |_| 0);
            builder.fence_differing_states().compare_states_every(SECOND / 10)
        },
        workload,
    )
}

fn assert_diverged(failure: &UpgradeFailure) {
    assert!(matches!(failure.kind, UpgradeFailureKind::Diverged { .. }), "{failure}");
}

#[test]
fn a_sharded_release_that_consults_the_version_passes_and_ends_up_raised_and_resized() {
    let test = upgrade_to(New::FieldAndFeedOnceRaised, Some(GroupPlan::new(1, 3)));
    let outcome = test.run_then(1, async |cluster| {
        let edited_at = cluster.on(1, write_and_read_edit_time).await.unwrap();
        assert!(edited_at.is_some(), "the new field is not written");
        let plan = cluster.look(1, |node| node.plan()).unwrap().unwrap();
        assert_eq!(plan.slots.groups, 2, "no resize has added a group");
    });
    outcome.unwrap();
}

#[test]
fn a_release_that_always_adds_a_field_is_caught_and_its_seed_replays_the_failure() {
    let test = upgrade_to(New::FieldAlways, None);
    let failure = test.run(7).unwrap_err();
    assert_diverged(&failure);
    assert!(failure.step.starts_with("upgrading node"), "{failure}");
    assert!(format!("{failure:?}").contains("call `run(7)`"), "{failure}");
    assert_eq!(test.run(7).unwrap_err(), failure);
}

#[test]
fn a_sharded_release_that_always_emits_a_new_feed_is_caught() {
    let failure = upgrade_to(New::FeedAlways, Some(GroupPlan::new(2, 3))).run(2).unwrap_err();
    assert!(matches!(failure.kind, UpgradeFailureKind::Diverged { group: 1.., .. }), "{failure}");
}

#[test]
fn a_command_that_stops_a_node_or_a_group_fails_the_test() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let release = TestRelease::new(
            move |id, dir| {
                let builder = Node::builder_on_tables(id, dir, |_| New::ErrorOnceRaised);
                let builder = builder.app_version(1, version_needed_by);
                if let Some(plan) = plan { builder.plan(plan) } else { builder }
            },
            new_workload,
        );
        let failure = UpgradeTest::new(release).turns_per_step(2).without_resizes().run(3).unwrap_err();
        let UpgradeFailureKind::Stopped { cause, .. } = &failure.kind else { panic!("{failure}") };
        assert!(cause.contains("the new code has a bug"), "{failure}");
    }
}

#[test]
fn one_release_on_its_own_database_passes_and_the_same_seed_gives_the_same_run() {
    let release = TestRelease::new(|id, dir| Node::builder_on_disk(id, dir, open_journal), ledger_workload);
    let test = UpgradeTest::new(release).turns_per_step(2);
    let mut digests = Vec::new();
    for seed in [1, 1, 2] {
        digests.push(test.run_then(seed, async |cluster| cluster.world().digest()).unwrap());
    }
    assert_eq!(digests[0], digests[1]);
    assert_ne!(digests[0], digests[2]);
}

#[test]
fn a_diverged_replica_is_caught_although_its_node_would_fence_and_replace_it() {
    let release = ledger(0, async |node, turn| {
        if turn.number == 0 {
            spoil_next_write();
        }
        ledger_workload(node, turn).await;
    });
    // These turns leave enough time for a repair.
    let failure = UpgradeTest::new(release).turns_per_step(100).run(1).unwrap_err();
    assert_diverged(&failure);
}

#[test]
fn a_release_in_memory_that_writes_differently_is_caught_although_its_hashes_may_differ() {
    let latest = ledger(1, async |node, turn| {
        spoil_next_write();
        ledger_workload(node, turn).await;
    });
    let failure = UpgradeTest::new(latest).upgrading_from(ledger(0, ledger_workload)).run(1).unwrap_err();
    assert_diverged(&failure);
}

#[test]
fn a_test_that_could_prove_nothing_is_refused() {
    let without_hash = TestRelease::new(|id, dir| Node::builder(id, dir), ledger_workload);
    let failure = UpgradeTest::new(without_hash).run(1).unwrap_err();
    assert!(matches!(failure.kind, UpgradeFailureKind::NoHash { group: 0, .. }), "{failure}");

    let failure = UpgradeTest::new(ledger(0, async |_, _| ())).run(1).unwrap_err();
    assert_eq!(failure.kind, UpgradeFailureKind::NoWrites);
}

#[test]
fn a_workload_that_panics_fails_the_test() {
    let release = ledger(0, async |_, turn| assert_ne!(turn.number, 3, "a reply is wrong"));
    let failure = UpgradeTest::new(release).run(1).unwrap_err();
    let UpgradeFailureKind::Panicked { message, .. } = &failure.kind else { panic!("{failure}") };
    assert!(message.contains("a reply is wrong"), "{failure}");
}
