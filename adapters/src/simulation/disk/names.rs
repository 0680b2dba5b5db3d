//! `Names`: the directories of a disk, as programs see them and as they are on the device.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use super::content::Content;

/// A file or a directory. Its number stays the same when it is renamed.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) number: u64,
    /// `None` for a directory.
    pub(super) file: Option<Arc<Mutex<Content>>>,
}

/// The number of a directory, and a name in it.
pub(super) type Name = (u64, OsString);

const ROOT: Node = Node { number: 0, file: None };

/// One creation, removal or rename. The device applies it atomically.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) removed: Option<Name>,
    pub(super) added: Option<(Name, Node)>,
}

impl Change {
    fn names(&self) -> impl Iterator<Item = &Name> {
        self.removed.iter().chain(self.added.iter().map(|(name, _)| name))
    }

    fn affects(&self, name: &Name) -> bool {
        self.names().any(|affected| affected == name)
    }

    fn apply(&self, names: &mut BTreeMap<Name, Node>) {
        if let Some(name) = &self.removed {
            names.remove(name);
        }
        names.extend(self.added.clone());
    }
}

#[derive(Debug, Default)]
pub(super) struct Names {
    cached: BTreeMap<Name, Node>,
    durable: BTreeMap<Name, Node>,
    unsynced: Vec<Change>,
    last_number: u64,
}

impl Names {
    pub(super) fn new_node(&mut self, file: Option<Content>) -> Node {
        self.last_number += 1;
        Node { number: self.last_number, file: file.map(|content| Arc::new(Mutex::new(content))) }
    }

    /// The names that are durable.
    pub(super) fn durable_view(&self) -> Self {
        Self { cached: self.durable.clone(), ..Self::default() }
    }

    pub(super) fn find(&self, path: &Path) -> io::Result<Node> {
        let mut ancestors = vec![ROOT];
        for component in path.components() {
            match (component, &ancestors[ancestors.len() - 1]) {
                (_, Node { file: Some(_), .. }) => return Err(ErrorKind::NotADirectory.into()),
                (Component::Normal(name), dir) => {
                    let node = self.cached.get(&(dir.number, name.to_owned())).ok_or(ErrorKind::NotFound)?;
                    ancestors.push(node.clone());
                }
                (Component::ParentDir, _) => ancestors.truncate(1.max(ancestors.len() - 1)),
                _ => {}
            }
        }
        Ok(ancestors.swap_remove(ancestors.len() - 1))
    }

    /// The name that `path` stands for. Its directory must exist.
    pub(super) fn name(&self, path: &Path) -> io::Result<Name> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        match self.find(parent)? {
            Node { number, file: None } => Ok((number, name.to_owned())),
            Node { .. } => Err(ErrorKind::NotADirectory.into()),
        }
    }

    /// The entries of the directory `dir`, sorted by name.
    pub(super) fn children(&self, dir: u64) -> impl Iterator<Item = (&OsString, &Node)> {
        let names = (dir, OsString::new())..(dir + 1, OsString::new());
        self.cached.range(names).map(|((_, name), node)| (name, node))
    }

    /// `node`, which has the path `path`, and everything below it. A directory comes before its contents.
    pub(super) fn below(&self, path: PathBuf, node: &Node) -> Vec<(PathBuf, Node)> {
        let inner = self.children(node.number).flat_map(|(name, child)| self.below(path.join(name), child));
        [(path.clone(), node.clone())].into_iter().chain(inner).collect()
    }

    pub(super) fn change(&mut self, change: Change) {
        change.apply(&mut self.cached);
        self.unsynced.push(change);
    }

    /// Makes a change that no power failure can undo.
    pub(super) fn change_durably(&mut self, change: Change) {
        let dirs: Vec<_> = change.names().map(|(dir, _)| *dir).collect();
        self.change(change);
        for dir in dirs {
            self.sync(dir);
        }
    }

    /// Makes the changes in `dir` durable, along with earlier changes to the same names.
    pub(super) fn sync(&mut self, dir: u64) {
        let mut due = Vec::<Change>::new();
        let mut others = Vec::new();
        for change in std::mem::take(&mut self.unsynced).into_iter().rev() {
            let is_due =
                change.names().any(|name| name.0 == dir || due.iter().any(|later| later.affects(name)));
            if is_due { due.push(change) } else { others.push(change) }
        }
        for change in due.iter().rev() {
            change.apply(&mut self.durable);
        }
        self.unsynced = others.into_iter().rev().collect();
    }

    /// Keeps a random subset of the unsynced changes, but none that follows a lost change to the same name.
    /// Returns whether any was lost.
    pub(super) fn lose_power(&mut self, rng: &mut SmallRng) -> bool {
        let mut lost = Vec::new();
        for change in std::mem::take(&mut self.unsynced) {
            if rng.random() && !change.names().any(|name| lost.contains(name)) {
                change.apply(&mut self.durable);
            } else {
                lost.extend(change.names().cloned());
            }
        }
        self.cached.clone_from(&self.durable);
        !lost.is_empty()
    }

    /// Like [`files`](Self::files), without those whose directory is gone.
    pub(super) fn reachable_files(&self) -> Vec<&Arc<Mutex<Content>>> {
        let mut dirs = vec![ROOT.number];
        let mut files = Vec::new();
        while let Some(dir) = dirs.pop() {
            for (_, node) in self.children(dir) {
                match &node.file {
                    Some(file) => files.push(file),
                    None => dirs.push(node.number),
                }
            }
        }
        files
    }

    /// The contents of all files that have a name.
    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<Mutex<Content>>> {
        self.cached.values().filter_map(|node| node.file.as_ref())
    }
}
