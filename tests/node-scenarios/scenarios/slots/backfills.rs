//! Backfills of an application without keys. `releases` has those of a sharded service.

use std::io::{Read, Write};

use openraft_node::StateError;
use openraft_node::tables::{
    BackfillStep, Slotted, SlottedBackfill, TableApp, TableError, TypedTable, View, Writer,
};

use super::*;

const NUMBERS: Slotted<TypedTable<(), u64>> = Slotted::new("numbers");
const DOUBLING: SlottedBackfill<(), u64> = NUMBERS.backfill("doubling", 1);

struct Numbers<const HAS_CUSTOM_FORMAT: bool>;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Put(u64),
    Backfill(BackfillStep),
}

impl<const HAS_CUSTOM_FORMAT: bool> Protocol for Numbers<HAS_CUSTOM_FORMAT> {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = Vec<u64>;
}

impl<const HAS_CUSTOM_FORMAT: bool> TableApp for Numbers<HAS_CUSTOM_FORMAT> {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Command) -> Result<(), StateError> {
        match command {
            Command::Put(number) => NUMBERS.of(&key(*number)).put(tables, (), number)?,
            Command::Backfill(step) => DOUBLING.run(tables, step, double)?,
        }
        Ok(())
    }

    fn query(tables: &View, (): ()) -> Result<Vec<u64>, StateError> {
        let mut numbers = Vec::new();
        for number in 0..KEYS {
            numbers.extend(NUMBERS.of(&key(number)).get(tables, ())?);
        }
        Ok(numbers)
    }

    fn snapshot(tables: &View, out: &mut dyn Write) -> Result<(), StateError> {
        if !HAS_CUSTOM_FORMAT {
            return Ok(tables.export(out)?);
        }
        Ok(serde_json::to_writer(out, &Self::query(tables, ())?)?)
    }

    fn restore(&self, tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
        if !HAS_CUSTOM_FORMAT {
            return Ok(tables.import(input)?);
        }
        for number in serde_json::from_reader::<_, Vec<u64>>(input)? {
            NUMBERS.of(&key(number)).put(tables, (), &number)?;
        }
        Ok(())
    }
}

fn double(tables: &mut Writer, routing_key: &[u8], (): (), number: u64) -> Result<(), TableError> {
    NUMBERS.of(routing_key).put(tables, (), &(2 * number))
}

/// Writes 1, 2 and 3, and raises the version. Returns the numbers once a backfill has had time to finish.
async fn numbers_after_a_raise<const HAS_CUSTOM_FORMAT: bool>() -> Vec<u64> {
    let open = |opening: &_| Store::of(Numbers::<HAS_CUSTOM_FORMAT>, opening);
    let cluster = TestCluster::start_on_disk(1, 1, open, |_, builder| {
        builder.serve_clients().app_version(1, |_| 0).backfill(DOUBLING, Command::Backfill)
    });
    let cluster = cluster.await;
    for number in 1..=3 {
        cluster.client().write(Command::Put(number)).await.unwrap();
    }
    assert_eq!(cluster.on(1, async |node| node.raise_app_version(None).await).await, Ok(Ok(1)));
    sleep(30 * SECOND).await;
    cluster.client().read((), Consistency::Linearizable).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_backfill_visits_every_slot_of_an_application_without_keys() {
    assert_eq!(numbers_after_a_raise::<false>().await, [2, 4, 6]);
}

#[tokio::test(start_paused = true)]
async fn a_backfill_does_not_run_if_snapshots_would_lose_its_progress() {
    assert_eq!(numbers_after_a_raise::<true>().await, [1, 2, 3]);
}
