//! A disk for tests. It makes the real changes and notes each, so that a test can build what a power failure
//! would have left at any moment. It can also fail once.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::directory::disk::{Disk, DiskFile, System};

/// A call of the disk. Paths are relative to the store. A file is known by the number of the step that has
/// opened it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Create(PathBuf),
    Open(PathBuf),
    CreateDir(PathBuf),
    Write { file: usize, at: u64, bytes: Vec<u8> },
    Sync { file: usize },
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    SyncDir(PathBuf),
}

#[derive(Default)]
struct Notes {
    steps: Vec<Step>,
    /// The errors of the next calls; `None` for one that succeeds.
    errors: Vec<Option<Errno>>,
}

#[derive(Clone)]
pub(crate) struct TestDisk {
    dir: PathBuf,
    notes: Arc<Mutex<Notes>>,
}

impl TestDisk {
    pub(crate) fn new(dir: &Path) -> Arc<Self> {
        Arc::new(Self { dir: dir.to_owned(), notes: Arc::default() })
    }

    pub(crate) fn steps(&self) -> Vec<Step> {
        self.notes.lock().steps.clone()
    }

    /// After `calls` more calls, one fails with `error`. All others succeed.
    pub(crate) fn fail_once(&self, calls: usize, error: Errno) {
        self.notes.lock().errors = [vec![Some(error)], vec![None; calls]].concat();
    }

    fn note(&self, step: Step) -> io::Result<usize> {
        let mut notes = self.notes.lock();
        if let Some(error) = notes.errors.pop().flatten() {
            return Err(error.into());
        }
        notes.steps.push(step);
        Ok(notes.steps.len() - 1)
    }

    fn name(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.dir).unwrap().to_owned()
    }
}

impl Disk for TestDisk {
    fn create(&self, path: &Path, like: Option<&Path>) -> io::Result<Box<dyn DiskFile>> {
        let number = self.note(Step::Create(self.name(path)))?;
        Ok(Box::new(TestFile { disk: self.clone(), number, file: System.create(path, like)? }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let number = self.note(Step::Open(self.name(path)))?;
        Ok(Box::new(TestFile { disk: self.clone(), number, file: System.open(path)? }))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.note(Step::CreateDir(self.name(path)))?;
        System.create_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.note(Step::Rename(self.name(from), self.name(to)))?;
        System.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.note(Step::Remove(self.name(path)))?;
        System.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.note(Step::SyncDir(self.name(dir))).map(drop)
    }
}

struct TestFile {
    disk: TestDisk,
    number: usize,
    file: Box<dyn DiskFile>,
}

impl DiskFile for TestFile {
    fn write_at(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.disk.note(Step::Write { file: self.number, at, bytes: bytes.to_vec() })?;
        self.file.write_at(bytes, at)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.note(Step::Sync { file: self.number }).map(drop)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// Whether one of the steps that came `later` has made `step` durable.
fn is_durable(step: &Step, later: &[Step]) -> bool {
    let in_dir = |path: &Path| later.contains(&Step::SyncDir(path.parent().unwrap().to_owned()));
    match step {
        Step::Create(path) | Step::Remove(path) => in_dir(path),
        Step::Rename(from, to) => in_dir(from) && in_dir(to),
        Step::Write { file, .. } => later.contains(&Step::Sync { file: *file }),
        Step::Open(_) | Step::CreateDir(_) | Step::Sync { .. } | Step::SyncDir(_) => true,
    }
}

/// Calls `check` with the directories that a power failure may leave after `steps`, which began on the
/// directory `before`. Of the steps that are not durable, each subset survives; a write that does not is torn
/// after its first byte.
pub(crate) fn after_each_cut(before: &Path, steps: &[Step], mut check: impl FnMut(&Path)) {
    let unsure: Vec<usize> =
        (0..steps.len()).filter(|at| !is_durable(&steps[*at], &steps[at + 1..])).collect();
    assert!(unsure.len() <= 8, "too many subsets of {} steps", unsure.len());
    for subset in 0..1 << unsure.len() {
        let survives = |at| unsure.iter().position(|of| *of == at).is_none_or(|bit| subset >> bit & 1 == 1);
        let cut = tempfile::tempdir().unwrap();
        let dir = cut.path();
        copy(before, dir);
        let mut files = BTreeMap::new();
        for (number, step) in steps.iter().enumerate() {
            match (step, survives(number)) {
                (Step::Create(path), true) => {
                    drop(files.insert(number, File::create(dir.join(path)).unwrap()))
                }
                (Step::Open(path), _) => {
                    files.extend(File::options().write(true).open(dir.join(path)).map(|file| (number, file)));
                }
                (Step::CreateDir(path), _) => fs::create_dir_all(dir.join(path)).unwrap(),
                (Step::Write { file, at, bytes }, whole) => {
                    // A file that has no name cannot be seen.
                    let Some(file) = files.get_mut(file) else { continue };
                    let torn: Vec<u8> = bytes.iter().take(1).map(|byte| !byte).collect();
                    file.write_all_at(if whole { bytes } else { &torn }, *at).unwrap();
                }
                // These two do nothing if the step that has made the name was lost.
                (Step::Rename(from, to), true) => drop(fs::rename(dir.join(from), dir.join(to))),
                (Step::Remove(path), true) => drop(fs::remove_file(dir.join(path))),
                _ => {}
            }
        }
        check(dir);
    }
}

/// Copies a directory with everything in it.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target)
        } else {
            drop(fs::copy(entry.path(), target))
        }
    }
}
