//! The fragile application on a database of its own, which is one file.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use openraft_adapters::codec::{decode_value, encode_value};
use openraft_adapters::system::fs::{self, File, Open};
use openraft_node::{Batch, DiskApp, Node, Opening, Protocol, StateError, TestCluster};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::fragile::{Append, Builder, Builds, FAILS, Fragile};

/// For this name, `apply` appends the application version instead.
pub(super) const APP_VERSION: u64 = 1_000;

const FILE: &str = "names";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Content {
    names: Vec<u64>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub(super) struct InDatabase {
    directory: PathBuf,
    content: Mutex<Content>,
    is_fixed: bool,
}

impl InDatabase {
    fn open(opening: &Opening, is_fixed: bool) -> Result<Self, StateError> {
        let path = opening.directory.join(FILE);
        let content = if fs::exists(&path) {
            decode_value(&fs::read(&path)?).map_err(StateError::damaged)?
        } else {
            Content::default()
        };
        Ok(Self { directory: opening.directory.clone(), content: Mutex::new(content), is_fixed })
    }
}

impl Protocol for InDatabase {
    type Command = Append;
    type Reply = ();
    type Query = ();
    type Answer = Vec<u64>;
}

impl DiskApp for InDatabase {
    type View = Content;
    const USES_SIMULATED_FILES: bool = true;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        let mut transaction = self.content.lock().clone();
        let records = batch.run_versioned(|_, app_version, command| {
            for &name in command.names() {
                transaction.names.push(if name == APP_VERSION { app_version.into() } else { name });
                if !self.is_fixed && name == FAILS {
                    return Err(StateError::new("the name is unlucky"));
                }
            }
            Ok(())
        })?;
        for (key, value) in records {
            match value {
                Some(value) => transaction.records.insert(key, value),
                None => transaction.records.remove(&key),
            };
        }
        *self.content.lock() = transaction;
        Ok(())
    }

    fn sync(&self) -> Result<(), StateError> {
        let draft_path = self.directory.join("draft");
        let draft = File::private(&draft_path, Open::Emptied)?;
        let bytes = encode_value(&*self.content.lock());
        draft.write_at(&bytes, 0)?;
        draft.sync_all()?;
        fs::rename(&draft_path, &self.directory.join(FILE))?;
        Ok(fs::sync_dir(&self.directory)?)
    }

    fn view(&self) -> Result<Content, StateError> {
        Ok(self.content.lock().clone())
    }

    fn records(view: &Content) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Ok(view.records.clone().into_iter().collect())
    }

    fn query(view: &Content, (): ()) -> Result<Vec<u64>, StateError> {
        Ok(view.names.clone())
    }

    fn snapshot(view: &Content, output: &mut dyn io::Write) -> Result<(), StateError> {
        Ok(output.write_all(&encode_value(&view.names))?)
    }

    fn restore(&self, input: &mut dyn io::Read) -> Result<(), StateError> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        self.content.lock().names = decode_value(&bytes).map_err(StateError::damaged)?;
        Ok(())
    }
}

impl Fragile for InDatabase {
    fn builder(id: u64, builds: &Builds) -> Builder<Self> {
        let is_fixed = builds.is_fixed(id);
        let open = move |opening: &Opening| Self::open(opening, is_fixed);
        Node::builder_on_disk(id, TestCluster::<Self>::DIRECTORY, open).app_version(1, |_| 0)
    }
}
