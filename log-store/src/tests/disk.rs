//! A disk in memory that can lose its power.
//!
//! After a power failure, any subset of the unsynced writes is there, cut into units of 512 or 4096 bytes,
//! and any subset of the files that were created or removed since the directory was last synced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use rustix::io::Errno;

use crate::disk::{Disk, HIGH_WATER_FILES, SegmentFile};
use crate::record::HEAD;
use crate::sectors::BLOCK;

pub(crate) struct MemoryDisk(Arc<Mutex<DiskState>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Call {
    Create,
    /// To a segment, or to the evidence.
    Write {
        evidence: bool,
    },
    Sync {
        evidence: bool,
    },
}

struct DiskState {
    files: BTreeMap<u64, Content>,
    /// Created or removed since the directory was synced. A removed one has its content here.
    created: Vec<u64>,
    removed: Vec<(u64, Content)>,
    random: SmallRng,
    /// How many more operations succeed.
    power: u64,
    /// How many more of these calls fail, and why.
    failing: BTreeMap<Call, (u64, Errno)>,
    /// What the disk says of its room, if it copies on write.
    room: Option<u64>,
    /// How many more times it says that it has none.
    full_answers: u64,
    /// Whether a sync does what it says.
    syncs: bool,
    /// What happens while the next read is under way.
    meanwhile: Option<Box<dyn FnOnce() + Send>>,
}

#[derive(Clone, Default)]
struct Content {
    /// What is on the device.
    durable: Vec<u8>,
    /// What is read.
    bytes: Vec<u8>,
    /// Unsynced writes in order.
    pending: Vec<(usize, Vec<u8>)>,
    /// The blocks that cannot be read.
    unreadable: BTreeSet<usize>,
}

impl Content {
    fn write(&mut self, at: usize, bytes: &[u8]) {
        self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
        self.pending.push((at, bytes.to_vec()));
    }

    fn sync(&mut self) {
        self.pending.clear();
        self.durable.clone_from(&self.bytes);
    }

    /// Keeps any subset of the unsynced writes.
    fn lose_power(&mut self, random: &mut SmallRng) {
        let unit = if random.random_bool(0.5) { 512 } else { 4096 };
        let kept = f64::from(random.random_range(0..=4)) / 4.0;
        for (at, bytes) in std::mem::take(&mut self.pending) {
            for (part, at) in bytes.chunks(unit).zip((at..).step_by(unit)) {
                if random.random_bool(kept) {
                    self.durable[at..at + part.len()].copy_from_slice(part);
                }
            }
        }
        self.bytes.clone_from(&self.durable);
    }
}

impl DiskState {
    fn step(&mut self) -> io::Result<()> {
        self.power = self.power.checked_sub(1).ok_or_else(|| io::Error::other("the power is off"))?;
        Ok(())
    }

    fn fail_if_planned(&mut self, call: Call) -> io::Result<()> {
        match self.failing.get_mut(&call) {
            Some((left @ 1.., errno)) => {
                *left -= 1;
                Err((*errno).into())
            }
            _ => Ok(()),
        }
    }

    fn file(&mut self, id: u64) -> io::Result<&mut Content> {
        self.files.get_mut(&id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl MemoryDisk {
    pub(crate) fn new(seed: u64) -> Self {
        let random = SmallRng::seed_from_u64(seed);
        let state = DiskState {
            files: BTreeMap::new(),
            created: Vec::new(),
            removed: Vec::new(),
            random,
            power: u64::MAX,
            failing: BTreeMap::new(),
            room: None,
            full_answers: 0,
            syncs: true,
            meanwhile: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// The same disk for another start.
    pub(crate) fn again(&self) -> Arc<dyn Disk> {
        Arc::new(Self(self.0.clone()))
    }

    /// Another disk with the same content.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::new(0);
        copy.0.lock().files.clone_from(&self.0.lock().files);
        copy
    }

    /// From now on, a sync does nothing.
    pub(crate) fn without_sync(self) -> Self {
        self.0.lock().syncs = false;
        self
    }

    /// Cuts the power after this number of further operations.
    pub(crate) fn power_for(&self, operations: u64) {
        self.0.lock().power = operations;
    }

    pub(crate) fn is_off(&self) -> bool {
        self.0.lock().power == 0
    }

    /// The power comes back, and the disk holds what survived.
    pub(crate) fn restart(&self) {
        let state = &mut *self.0.lock();
        for id in std::mem::take(&mut state.created) {
            if state.random.random_bool(0.5) {
                state.files.remove(&id);
            }
        }
        for (id, content) in std::mem::take(&mut state.removed) {
            if state.random.random_bool(0.5) {
                state.files.entry(id).or_insert(content);
            }
        }
        for content in state.files.values_mut() {
            content.lose_power(&mut state.random);
        }
        state.power = u64::MAX;
    }

    /// Changes the content of a file, as a defective device does.
    pub(crate) fn change(&self, id: u64, change: impl FnOnce(&mut [u8])) {
        let mut state = self.0.lock();
        let content = state.file(id).unwrap();
        change(&mut content.bytes);
        content.sync();
    }

    /// Changes the length of a file, as the repair of a file system may.
    pub(crate) fn set_len(&self, id: u64, len: usize) {
        let mut state = self.0.lock();
        let content = state.file(id).unwrap();
        content.bytes.resize(len, 0);
        content.sync();
    }

    /// Lets this number of file creations fail because the disk is full.
    pub(crate) fn full_for(&self, creations: u64) {
        self.fail(Call::Create, creations, Errno::NOSPC);
    }

    /// Lets the next `times` of these calls fail.
    pub(crate) fn fail(&self, call: Call, times: u64, errno: Errno) {
        self.0.lock().failing.insert(call, (times, errno));
    }

    /// From now on, the disk copies on write, and has this room.
    pub(crate) fn set_room(&self, bytes: u64) {
        self.0.lock().room = Some(bytes);
    }

    /// The next `times` that the disk is asked for its room, it has none.
    pub(crate) fn deny_room(&self, times: u64) {
        self.0.lock().full_answers = times;
    }

    /// From now on, every read that touches this block of the file fails.
    pub(crate) fn spoil(&self, id: u64, block: usize) {
        self.0.lock().file(id).unwrap().unreadable.insert(block);
    }

    /// Removes a file for good.
    pub(crate) fn lose(&self, id: u64) {
        self.0.lock().files.remove(&id).unwrap();
    }

    /// The same content, as release 0.2.0 would have left it.
    pub(crate) fn without_evidence(&self) -> Self {
        let copy = self.copy();
        HIGH_WATER_FILES.into_iter().for_each(|id| copy.lose(id));
        for id in copy.segment_files().into_keys() {
            copy.change(id, |bytes| {
                if let Some(last_block) = bytes.len().checked_sub(BLOCK) {
                    bytes[last_block..][..HEAD].fill(0);
                }
            });
        }
        copy
    }

    /// What the files for segments hold.
    pub(crate) fn segment_files(&self) -> BTreeMap<u64, Vec<u8>> {
        let state = self.0.lock();
        let files = state.files.iter().filter(|(id, _)| !HIGH_WATER_FILES.contains(id));
        files.map(|(id, content)| (*id, content.bytes.clone())).collect()
    }

    /// Calls `action` once, before the next read of a file.
    pub(crate) fn during_next_read(&self, action: impl FnOnce() + Send + 'static) {
        self.0.lock().meanwhile = Some(Box::new(action));
    }

    /// The length of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().files.values().map(|content| content.bytes.len() as u64).sum()
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> io::Result<Vec<u64>> {
        let state = &mut *self.0.lock();
        if state.syncs {
            state.created.clear();
            state.removed.clear();
        }
        Ok(state.files.keys().copied().filter(|id| !HIGH_WATER_FILES.contains(id)).collect())
    }

    fn open(&self, id: u64) -> io::Result<Arc<dyn SegmentFile>> {
        let mut state = self.0.lock();
        let syncs = state.syncs;
        let content = state.file(id)?;
        if syncs {
            content.sync();
        }
        Ok(Arc::new(MemoryFile {
            id,
            len: content.bytes.len() as u64,
            disk: self.0.clone(),
            unit: READ_AHEAD.into(),
        }))
    }

    fn create(&self, id: u64, bytes: u64) -> io::Result<Arc<dyn SegmentFile>> {
        let mut state = self.0.lock();
        state.step()?;
        state.fail_if_planned(Call::Create)?;
        state.created.push(id);
        // The power may fail while the file is filled.
        let filled = if state.power < 2 { state.random.random_range(0..=bytes) } else { bytes };
        let zeros = vec![0; filled as usize];
        state.files.insert(id, Content { durable: zeros.clone(), bytes: zeros, ..Content::default() });
        state.step()?;
        state.step()?;
        state.created.clear();
        state.removed.clear();
        Ok(Arc::new(MemoryFile { id, len: bytes, disk: self.0.clone(), unit: READ_AHEAD.into() }))
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        let mut state = self.0.lock();
        state.step()?;
        let content = state.files.remove(&id).ok_or(io::ErrorKind::NotFound)?;
        state.removed.push((id, content));
        Ok(())
    }

    fn free_space_for_overwrites(&self) -> Option<u64> {
        let mut state = self.0.lock();
        let Some(left) = state.full_answers.checked_sub(1) else { return state.room };
        state.full_answers = left;
        Some(0)
    }

    fn name(&self, id: u64) -> String {
        format!("file {id}")
    }
}

/// How many blocks are read as one, until a file is told not to.
const READ_AHEAD: usize = 4;

struct MemoryFile {
    /// How many blocks are read as one.
    unit: AtomicUsize,
    id: u64,
    len: u64,
    disk: Arc<Mutex<DiskState>>,
}

impl SegmentFile for MemoryFile {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let meanwhile = self.disk.lock().meanwhile.take();
        if let Some(action) = meanwhile {
            action();
        }
        let mut state = self.disk.lock();
        let Content { bytes: content, unreadable, .. } = state.file(self.id)?;
        let unit = self.unit.load(Relaxed);
        let (first, end) = (at as usize / BLOCK, (at as usize + bytes.len()).div_ceil(BLOCK));
        let blocks = first / unit * unit..end.next_multiple_of(unit);
        if unreadable.range(blocks).next().is_some() {
            // What a failed read leaves in the buffer is not defined.
            bytes.fill(0xA5);
            return Err(Errno::IO.into());
        }
        bytes.copy_from_slice(
            content.get(at as usize..at as usize + bytes.len()).ok_or(io::ErrorKind::UnexpectedEof)?,
        );
        Ok(())
    }

    fn stop_reading_ahead(&self) {
        self.unit.store(1, Relaxed);
    }

    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let mut state = self.disk.lock();
        if let Err(error) =
            state.fail_if_planned(Call::Write { evidence: HIGH_WATER_FILES.contains(&self.id) })
        {
            // The system takes the blocks for which it has room.
            state.file(self.id)?.write(at as usize, &bytes[..bytes.len() / 2 / BLOCK * BLOCK]);
            return Err(error);
        }
        let power = state.step();
        // The power may also fail during the write. Which parts survive is decided later.
        state.file(self.id)?.write(at as usize, bytes);
        power
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.step()?;
        state.fail_if_planned(Call::Sync { evidence: HIGH_WATER_FILES.contains(&self.id) })?;
        if state.syncs {
            state.file(self.id)?.sync();
        }
        Ok(())
    }
}
