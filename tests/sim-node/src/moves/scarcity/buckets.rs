//! `Bucket`: the client of one routing key's bulk rows, and its model of them.

use std::collections::BTreeSet;
use std::ops::Range;

use openraft_node::WriteError;
use openraft_node::api::Effect;

use super::bulk::{Bulk, prefix_of};
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::moves::{Checked, Scene, Set};

/// The size of one command that adds rows.
const PUT_BYTES: usize = 48 << 10;

enum Outcome {
    Done,
    Refused(String),
    NotTaken(String),
    Unknown(String),
}

/// Its methods may be cancelled.
#[derive(Default)]
pub(super) struct Bucket {
    pub(super) name: String,
    next_row: u32,
    /// The rows that must exist.
    stored: BTreeSet<u32>,
    /// The rows whose put or deletion has an unknown outcome.
    uncertain: BTreeSet<u32>,
}

impl Bucket {
    pub(super) fn new(number: usize) -> Self {
        Self { name: format!("bucket-{number}"), ..Self::default() }
    }

    async fn write(&self, scene: &Scene, bulk: Bulk) -> Outcome {
        let set = Set { bulk: Some(bulk), ..Set::of(&self.name, 0) };
        match scene.ask(async |node| Ok::<_, String>(node.write(set).await)).await {
            Ok(Ok(_)) => Outcome::Done,
            Ok(Err(WriteError::Refused { reason })) => Outcome::Refused(reason),
            Ok(Err(error)) if error.code().effect() == Effect::NotTaken => {
                Outcome::NotTaken(error.to_string())
            }
            Ok(Err(error)) => Outcome::Unknown(error.to_string()),
            Err(cause) => Outcome::Unknown(cause),
        }
    }

    /// Adds rows. Returns `false` if they are refused for lack of space.
    pub(super) async fn put(&mut self, scene: &Scene) -> Result<bool, String> {
        let (key_bytes, value_bytes) = (scene.scarcity().key_bytes, scene.scarcity().value_bytes);
        let rows =
            vec![("k".repeat(key_bytes), "v".repeat(value_bytes)); PUT_BYTES / (key_bytes + value_bytes)];
        let numbers = self.next_row..self.next_row + rows.len() as u32;
        self.next_row = numbers.end;
        self.uncertain.extend(numbers.clone());
        let result = match self.write(scene, Bulk::Put { first: numbers.start, rows }).await {
            Outcome::Done => {
                self.stored.extend(numbers.clone());
                Ok(true)
            }
            Outcome::Refused(reason) if reason.contains("delete data") => {
                scene.count(Event::RefusedData, 0);
                Ok(false)
            }
            Outcome::Refused(cause) | Outcome::NotTaken(cause) => Err(cause),
            Outcome::Unknown(cause) => return Err(cause),
        };
        self.uncertain.split_off(&numbers.start);
        result
    }

    /// Deletes and compacts these prefixes, in as many parts as the errors advise.
    pub(super) async fn delete(&mut self, scene: &Scene, prefixes: Range<u8>) -> Checked {
        let (mut start, mut width) = (prefixes.start, prefixes.len());
        while start < prefixes.end {
            let part = start..prefixes.end.min(start + width as u8);
            match self.delete_part(scene, part.clone()).await {
                Outcome::Done => start = part.end,
                Outcome::Refused(reason) => {
                    scene.count(Event::RefusedDeletion, 0);
                    width = (width / advised_parts(&reason).filter(|_| width > 1).ok_or(reason)?).max(1);
                }
                Outcome::NotTaken(cause) | Outcome::Unknown(cause) => return Err(cause),
            }
            match self.write(scene, Bulk::Compact).await {
                Outcome::Done => {}
                Outcome::Refused(reason) => scene.fail(format!("a compaction is refused: {reason}")),
                Outcome::NotTaken(cause) | Outcome::Unknown(cause) => return Err(cause),
            }
        }
        Ok(())
    }

    async fn delete_part(&mut self, scene: &Scene, prefixes: Range<u8>) -> Outcome {
        let rows: BTreeSet<u32> =
            self.stored.extract_if(.., |row| prefixes.contains(&prefix_of(*row))).collect();
        self.uncertain.extend(&rows);
        if rows.len() > 1_000 {
            scene.tell(format_args!("a client deletes {} rows of {}", rows.len(), self.name));
        }
        let outcome = self.write(scene, Bulk::Delete { prefixes, before: self.next_row }).await;
        match outcome {
            Outcome::Unknown(_) => return outcome,
            Outcome::Done => {}
            Outcome::Refused(_) | Outcome::NotTaken(_) => self.stored.extend(&rows),
        }
        self.uncertain.retain(|row| !rows.contains(row));
        outcome
    }

    pub(super) fn check(&self, scene: &Scene, listed: &BTreeSet<u32>) -> Checked {
        scene.waive_times(Waiver::UncertainBulkRow, listed.intersection(&self.uncertain).count());
        if let Some(row) = self.stored.difference(listed).next() {
            return Err(format!("{} has lost row {row}", self.name));
        }
        match listed.difference(&self.stored).find(|row| !self.uncertain.contains(row)) {
            Some(row) => Err(format!("{} has row {row}, which was deleted or refused", self.name)),
            None => Ok(()),
        }
    }
}

fn advised_parts(reason: &str) -> Option<usize> {
    let word = reason.split_once("split it into ")?.1.split(' ').next()?;
    Some(word.parse().unwrap_or(2))
}
