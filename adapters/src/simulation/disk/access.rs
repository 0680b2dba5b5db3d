//! `Access`: the calls that a program makes to its disk. Each may take time, fail, or be the last before a power
//! failure.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::content::Content;
use super::names::{Change, Node};
use super::{Disk, DiskCall, DiskCallKind, State, Strike};
use crate::simulation::clock::virtual_now;
use crate::simulation::program::Program;
use crate::system::fs::{Entry, LockKind, Open, SimulatedFile};

/// `EIO`, or on Windows `ERROR_CRC`.
fn device_error() -> io::Error {
    io::Error::from_raw_os_error(if cfg!(windows) { 23 } else { 5 })
}

/// The locks on files, by the number of the open file that holds each.
#[derive(Default)]
pub(super) struct Locks {
    held: BTreeMap<u64, (u64, LockKind, Program)>,
    last_opened: u64,
}

#[derive(Clone, Debug)]
pub(in crate::simulation) struct Access {
    disk: Disk,
    program: Program,
}

/// Counts a call, and returns whether the fault is due.
fn is_due(after: &mut Option<u32>) -> bool {
    let due = *after == Some(0);
    *after = after.and_then(|calls| calls.checked_sub(1));
    due
}

impl Access {
    pub(in crate::simulation) fn new(disk: Disk, program: Program) -> Self {
        Self { disk, program }
    }

    /// Begins a call. Occasionally, other threads and tasks run first.
    fn begin(&self) -> io::Result<MutexGuard<'_, State>> {
        let chance = &self.disk.0.chance;
        if !self.program.has_ended() && chance.one_in(16) {
            self.program.delay_thread(Duration::from_millis(chance.micros(0, 2_000).as_millis() as u64));
        }
        self.state()
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        if self.program.has_ended() {
            return Err(io::Error::other("the program has ended"));
        }
        Ok(self.disk.0.state.lock())
    }

    /// Makes a change, unless a fault prevents it.
    fn change<T>(
        &self,
        (kind, path, at): (DiskCallKind, &Path, Option<u64>),
        change: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        let result = match self.inject_faults(self.begin()?, DiskCall { kind, path, at })? {
            (mut state, false) => change(&mut state),
            (_, true) => Err(device_error()),
        };
        self.program.delay_result();
        result
    }

    /// Injects the faults that are due at this change or sync. Returns whether the device fails the call.
    fn inject_faults<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        call: DiskCall<'_>,
    ) -> io::Result<(MutexGuard<'a, State>, bool)> {
        let strike = state.aim.as_mut().and_then(|aim| aim(call));
        if let Some(Strike::Delay(duration)) = strike {
            drop(state);
            self.program.delay_thread(duration);
            state = self.state()?;
        }
        if is_due(&mut state.power_failure_after) || strike == Some(Strike::PowerFailure) {
            drop(state);
            self.program.cut_power();
            return Err(io::Error::other("the power is off"));
        }
        if strike == Some(Strike::Kill) {
            drop(state);
            self.program.kill();
            return Err(io::Error::other("the program has ended"));
        }
        let fails = is_due(&mut state.failure_after) || strike == Some(Strike::Failure);
        if fails {
            state.counts.failures += 1;
        }
        Ok((state, fails))
    }

    fn create(&self, path: &Path, file: Option<Content>) -> io::Result<Node> {
        self.change((DiskCallKind::Create, path, None), |state| {
            let name = state.names.name(path)?;
            if state.names.find(path).is_ok() {
                return Err(ErrorKind::AlreadyExists.into());
            }
            state.check_space(path, true, 0)?;
            let node = state.names.new_node(file);
            state.names.change(Change { removed: None, added: Some((name, node.clone())) });
            Ok(node)
        })
    }

    pub(in crate::simulation) fn open(self, path: &Path, how: Open) -> io::Result<Box<dyn SimulatedFile>> {
        let found = {
            let state = self.begin()?;
            state.limits.check_descriptors()?;
            state.names.find(path)
        };
        let node = match (found, how) {
            (Ok(_), Open::New) => return Err(ErrorKind::AlreadyExists.into()),
            (Ok(node), _) if node.file.is_none() && how != Open::Read => {
                return Err(ErrorKind::IsADirectory.into());
            }
            (Err(_), Open::New | Open::Any | Open::Emptied) => self.create(path, Some(Content::default()))?,
            (found, _) => found?,
        };
        let number = {
            let State { locks, limits, .. } = &mut *self.state()?;
            locks.last_opened += 1;
            limits.open.insert(locks.last_opened, (node.clone(), self.program.clone()));
            locks.last_opened
        };
        let file =
            OpenFile { access: self, node, number, may_write: how != Open::Read, path: path.to_owned() };
        if how == Open::Emptied {
            file.set_len(0)?;
        }
        Ok(Box::new(file))
    }

    pub(in crate::simulation) fn entry(&self, path: &Path) -> io::Result<Entry> {
        Ok(self
            .state()?
            .names
            .find(path)?
            .file
            .map_or(Entry::Dir, |file| Entry::File(file.lock().cached.len)))
    }

    pub(in crate::simulation) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let names = &self.begin()?.names;
        match names.find(dir)? {
            Node { number, file: None } => {
                Ok(names.children(number).map(|(name, _)| dir.join(name)).collect())
            }
            Node { .. } => Err(ErrorKind::NotADirectory.into()),
        }
    }

    pub(in crate::simulation) fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.create(dir, None).map(drop)
    }

    pub(in crate::simulation) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change((DiskCallKind::Rename, to, None), |state| {
            state.check_empty(to)?;
            let names = &mut state.names;
            let removed = names.name(from)?;
            let added = (names.name(to)?, names.find(from)?);
            names.change(Change { removed: Some(removed), added: Some(added) });
            Ok(())
        })
    }

    pub(in crate::simulation) fn remove(&self, path: &Path) -> io::Result<()> {
        self.change((DiskCallKind::Remove, path, None), |state| {
            state.names.find(path)?;
            state.check_empty(path)?;
            let removed = Some(state.names.name(path)?);
            state.names.change(Change { removed, added: None });
            Ok(())
        })
    }
}

impl State {
    fn check_space(&mut self, path: &Path, grows: bool, new_bytes: u64) -> io::Result<()> {
        let is_refused = self.is_full && grows
            || self.quota.is_some_and(|refuses| refuses(path, grows))
            || (new_bytes > 0 && new_bytes > self.limits.free_bytes(&self.names));
        if is_refused && !path.starts_with("/tmp") {
            self.counts.refusals += 1;
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Fails if `path` is a directory that is not empty.
    fn check_empty(&self, path: &Path) -> io::Result<()> {
        match self.names.find(path) {
            Ok(node) if self.names.children(node.number).next().is_some() => {
                Err(ErrorKind::DirectoryNotEmpty.into())
            }
            _ => Ok(()),
        }
    }
}

#[derive(Debug)]
struct OpenFile {
    access: Access,
    node: Node,
    number: u64,
    may_write: bool,
    path: PathBuf,
}

impl OpenFile {
    fn content(&self) -> io::Result<&Arc<Mutex<Content>>> {
        self.node.file.as_ref().ok_or(ErrorKind::IsADirectory.into())
    }

    /// Makes a change that writes `len` bytes at `offset`. Afterwards, the file extends at least to their end.
    fn change(&self, offset: u64, len: usize, change: impl FnOnce(&mut Content)) -> io::Result<()> {
        if !self.may_write {
            return Err(ErrorKind::PermissionDenied.into());
        }
        self.access.change((DiskCallKind::Write, &self.path, Some(offset)), |state| {
            let content = self.content()?;
            let grows = offset + len as u64 > content.lock().cached.len;
            let new_bytes = content.lock().bytes_to_allocate(offset, len);
            state.check_space(&self.path, grows, new_bytes)?;
            change(&mut content.lock());
            Ok(())
        })
    }
}

impl SimulatedFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.content()?.lock().cached.len)
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(self.content()?.lock().allocated_bytes())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let read_time = self.access.state()?.read_time;
        if !read_time.is_zero() {
            self.access.program.delay_thread(read_time);
        }
        let mut state = self.access.begin()?;
        let read = self.content()?.lock().read(bytes, offset);
        if read.is_none() {
            state.counts.failed_reads += 1;
        }
        drop(state);
        self.access.program.delay_result();
        read.ok_or_else(device_error)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.change(offset, bytes.len(), |content| content.write(bytes, offset))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(len, 0, |content| content.set_len(len))
    }

    fn sync(&self) -> io::Result<()> {
        let access = &self.access;
        let disk = &access.disk.0;
        let stalled_until = access.state()?.stalled_until;
        let stall =
            stalled_until.map(|until| until.saturating_duration_since(virtual_now())).unwrap_or_default();
        let usual = disk.chance.micros(0, disk.sync.as_micros() as u64 + 1_000).as_millis() as u64;
        let slow = access.state()?.sync_time;
        access.program.delay_thread(stall + slow + Duration::from_millis(usual));
        let call = DiskCall { kind: DiskCallKind::Sync, path: &self.path, at: None };
        let (mut state, fails) = access.inject_faults(access.state()?, call)?;
        disk.record.step(self.node.number);
        match (&self.node.file, fails) {
            (Some(content), false) => content.lock().sync(),
            (Some(content), true) => drop(disk.chance.draw(|rng| content.lock().tear(rng))),
            (None, false) => state.names.sync(self.node.number),
            (None, true) => {}
        }
        drop(state);
        access.program.delay_result();
        if fails { Err(device_error()) } else { Ok(()) }
    }

    fn drop_cached(&self) {
        if let Ok(content) = self.content()
            && !self.access.program.has_ended()
        {
            content.lock().drop_cached();
        }
    }

    fn lock(&self, lock: Option<LockKind>) -> bool {
        let held = &mut self.access.disk.0.state.lock().locks.held;
        held.retain(|number, (.., program)| *number != self.number && !program.has_ended());
        let Some(kind) = lock else { return true };
        let is_free = !held.values().any(|(node, other, _)| {
            *node == self.node.number && [kind, *other].contains(&LockKind::Exclusive)
        });
        if is_free {
            held.insert(self.number, (self.node.number, kind, self.access.program.clone()));
        }
        is_free
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.lock(None);
        self.access.disk.0.state.lock().limits.open.remove(&self.number);
    }
}
