//! A small database with one planted mistake at a time. The conformance suite must find each.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_node::{Batch, DiskApp, DiskSuite, Opening, Protocol, StateError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mistake {
    None,
    NoSync,
    NoRecords,
    NoDeletion,
    CommitsEachCommand,
    CommitsRecordsLater,
    CommitsAfterError,
    SwallowsError,
    DataReachesDiskFirst,
    LiveView,
    LiveSnapshot,
    IncompleteSnapshot,
    IgnoresOutputError,
    IgnoresInputError,
    ShortRead,
    CountsInMemory,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Content {
    sums: BTreeMap<u64, u64>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// Keeps everything in memory, and writes it to one file when it syncs.
struct Sums {
    mistake: Mistake,
    file: PathBuf,
    content: Arc<Mutex<Content>>,
    views: AtomicU64,
    commands: AtomicU64,
}

struct View {
    mistake: Mistake,
    taken: Content,
    live: Arc<Mutex<Content>>,
}

impl View {
    fn content(&self, is_live: bool) -> Content {
        if is_live || self.mistake == Mistake::LiveView {
            self.live.lock().clone()
        } else {
            self.taken.clone()
        }
    }
}

impl Protocol for Sums {
    type Command = (u64, u64);
    type Reply = u64;
    type Query = u64;
    type Answer = u64;
}

impl DiskApp for Sums {
    type View = View;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        let (mut content, mut has_commands) = (self.content.lock().clone(), false);
        let ran = batch.run(|_, (name, add)| {
            has_commands = true;
            *content.sums.entry(*name).or_default() += add;
            if self.mistake == Mistake::CommitsEachCommand {
                *self.content.lock() = content.clone();
            }
            let count = self.commands.fetch_add(1, Ordering::Relaxed);
            Ok(if self.mistake == Mistake::CountsInMemory { count } else { content.sums[name] })
        });
        match self.mistake {
            Mistake::CommitsAfterError if ran.is_err() => {
                std::fs::write(&self.file, postcard::to_vec(&content)?)?
            }
            Mistake::SwallowsError if ran.is_err() => return Ok(()),
            Mistake::DataReachesDiskFirst => std::fs::write(&self.file, postcard::to_vec(&content)?)?,
            Mistake::CommitsRecordsLater if has_commands => {
                *self.content.lock() = content.clone();
                // The suite's reader comes by in between.
                let views = self.views.load(Ordering::SeqCst);
                while self.views.load(Ordering::SeqCst) < views + 2 {
                    std::thread::yield_now();
                }
            }
            _ => {}
        }
        for (key, value) in ran? {
            match value {
                _ if self.mistake == Mistake::NoRecords => None,
                Some(value) => content.records.insert(key, value),
                None if self.mistake == Mistake::NoDeletion => None,
                None => content.records.remove(&key),
            };
        }
        *self.content.lock() = content;
        Ok(())
    }

    fn sync(&self) -> Result<(), StateError> {
        if self.mistake != Mistake::NoSync || !self.file.exists() {
            std::fs::write(&self.file, postcard::to_vec(&*self.content.lock())?)?;
        }
        Ok(())
    }

    fn view(&self) -> Result<View, StateError> {
        let view =
            View { mistake: self.mistake, taken: self.content.lock().clone(), live: self.content.clone() };
        self.views.fetch_add(1, Ordering::SeqCst);
        Ok(view)
    }

    fn records(view: &View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Ok(view.content(false).records.into_iter().collect())
    }

    fn query(view: &View, name: u64) -> Result<u64, StateError> {
        Ok(view.content(false).sums.get(&name).copied().unwrap_or(0))
    }

    fn snapshot(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
        let mut sums = view.content(view.mistake == Mistake::LiveSnapshot).sums;
        if view.mistake == Mistake::IncompleteSnapshot {
            sums.pop_last();
        }
        let written = out.write_all(&postcard::to_vec(&sums)?);
        Ok(if view.mistake == Mistake::IgnoresOutputError { Ok(()) } else { written }?)
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        let mut bytes = vec![0; if self.mistake == Mistake::ShortRead { 1_000 } else { 0 }];
        let read = if self.mistake == Mistake::ShortRead {
            input.read(&mut bytes)
        } else {
            input.read_to_end(&mut bytes)
        };
        if read.is_ok() || self.mistake != Mistake::IgnoresInputError {
            read?;
            self.content.lock().sums = postcard::from_bytes(&bytes)?;
        }
        Ok(())
    }
}

fn check(mistake: Mistake) -> Result<(), String> {
    let open = move |opening: &Opening| {
        let file = opening.directory.join("sums");
        let content =
            if file.exists() { postcard::from_bytes(&std::fs::read(&file)?)? } else { Content::default() };
        Ok(Sums {
            mistake,
            file,
            content: Arc::new(Mutex::new(content)),
            views: 0.into(),
            commands: 0.into(),
        })
    };
    DiskSuite::new(open, |number| (number % 5, number + 1), || (0..5).collect())
        .run()
        .map_err(|broken| broken.to_string())
}

#[test]
fn the_suite_finds_each_planted_mistake_and_says_which() {
    check(Mistake::None).unwrap();
    for (mistake, words) in [
        (Mistake::NoSync, "after a crash after a sync: synced batches were lost"),
        (Mistake::NoRecords, "does not return the records"),
        (Mistake::NoDeletion, "must store and delete"),
        (Mistake::CommitsEachCommand, "part of an uncommitted batch"),
        (Mistake::CommitsRecordsLater, "from different batches"),
        (Mistake::CommitsAfterError, "was partly applied"),
        (Mistake::SwallowsError, "does not return the error of Batch::run"),
        (Mistake::DataReachesDiskFirst, "does not match its records"),
        (Mistake::LiveView, "a view has changed"),
        (Mistake::LiveSnapshot, "two snapshots of one view differ"),
        (Mistake::IncompleteSnapshot, "after a restore"),
        (Mistake::IgnoresOutputError, "error of its output"),
        (Mistake::ShortRead, "unread"),
        (Mistake::CountsInMemory, "different replies"),
    ] {
        let found = check(mistake).expect_err(&format!("{mistake:?} is not found"));
        assert!(found.contains(words), "{mistake:?}: {found}");
    }
}

#[test]
fn a_restore_fails_with_its_input_even_if_the_application_ignores_the_error() {
    check(Mistake::IgnoresInputError).unwrap();
}
