//! Counters in SQLite, as a second database for the conformance suite.

use std::io::{Read, Write};
use std::path::PathBuf;

use openraft_node::{Batch, DiskApp, DiskSuite, Opening, Protocol, StateError};
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension};

struct Counters {
    file: PathBuf,
    writer: Mutex<Connection>,
}

fn open(opening: &Opening) -> Result<Counters, StateError> {
    let file = opening.directory.join("counters.sqlite");
    let writer = Connection::open(&file)?;
    // With a write-ahead log, readers keep their view. `NORMAL` syncs it only at a checkpoint.
    writer.execute_batch(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
         CREATE TABLE IF NOT EXISTS counters (name INTEGER PRIMARY KEY, sum INTEGER);
         CREATE TABLE IF NOT EXISTS records (key BLOB PRIMARY KEY, value BLOB);
         CREATE TABLE IF NOT EXISTS syncs (id INTEGER PRIMARY KEY, count INTEGER);",
    )?;
    Ok(Counters { file, writer: Mutex::new(writer) })
}

const ADD: &str =
    "INSERT INTO counters VALUES (?1, ?2) ON CONFLICT DO UPDATE SET sum = sum + ?2 RETURNING sum";

impl Protocol for Counters {
    type Command = (i64, i64);
    type Reply = i64;
    type Query = i64;
    type Answer = Option<i64>;
}

impl DiskApp for Counters {
    type View = Connection;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        let mut writer = self.writer.lock();
        let transaction = writer.transaction()?;
        for (key, value) in batch.run(|_, add| Ok(transaction.query_row(ADD, *add, |row| row.get(0))?))? {
            match value {
                Some(value) => transaction.execute("REPLACE INTO records VALUES (?1, ?2)", (key, value))?,
                None => transaction.execute("DELETE FROM records WHERE key = ?1", [key])?,
            };
        }
        Ok(transaction.commit()?)
    }

    /// A checkpoint of SQLite would wait for the views. A commit that is synced takes all before it along.
    fn sync(&self) -> Result<(), StateError> {
        Ok(self.writer.lock().execute_batch(
            "PRAGMA synchronous = FULL;
             INSERT INTO syncs VALUES (0, 1) ON CONFLICT DO UPDATE SET count = count + 1;
             PRAGMA synchronous = NORMAL;",
        )?)
    }

    fn view(&self) -> Result<Connection, StateError> {
        let view = Connection::open(&self.file)?;
        // The view begins with the first read.
        view.execute_batch("BEGIN")?;
        view.query_row("SELECT count(*) FROM syncs", [], |_| Ok(()))?;
        Ok(view)
    }

    fn records(view: &Connection) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        let mut all = view.prepare("SELECT key, value FROM records")?;
        Ok(all.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?)
    }

    fn query(view: &Connection, name: i64) -> Result<Option<i64>, StateError> {
        Ok(view.query_row("SELECT sum FROM counters WHERE name = ?1", [name], |row| row.get(0)).optional()?)
    }

    fn snapshot(view: &Connection, out: &mut dyn Write) -> Result<(), StateError> {
        out.write_all(
            &view.query_row("SELECT count(*) FROM counters", [], |row| row.get::<_, i64>(0))?.to_le_bytes(),
        )?;
        for row in view
            .prepare("SELECT name, sum FROM counters ORDER BY name")?
            .query_map([], |row| row.try_into())?
        {
            let (name, sum): (i64, i64) = row?;
            out.write_all(&[name.to_le_bytes(), sum.to_le_bytes()].concat())?;
        }
        Ok(())
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        let mut number = || {
            let mut bytes = [0; 8];
            input.read_exact(&mut bytes).map(|()| i64::from_le_bytes(bytes))
        };
        for _ in 0..number()? {
            self.writer.lock().query_row(ADD, (number()?, number()?), |_| Ok(()))?;
        }
        Ok(())
    }
}

#[test]
fn sqlite_passes_the_conformance_suite() {
    DiskSuite::new(open, |number| (number as i64 % 5, number as i64), || (0..5).collect()).run().unwrap();
}
