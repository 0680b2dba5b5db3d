//! The evidence of how far the log has reached. By it, a start notices that the log has become shorter.
//!
//! The end of a log does not show whether it is complete: a segment whose last block is lost looks like one
//! that was never written further. So two small files name the last round, in turn. Either is enough, so the
//! loss of one costs nothing.
//!
//! - A round is named only *after* its sync. So the evidence is never ahead of a sound log, whenever the
//!   power fails.
//! - The next round is acknowledged only when this is durable. So at most the newest acknowledged round is
//!   not named.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, EVIDENCE, SegmentFile};
use crate::error::{Halt, OpenError};
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{self, BLOCK};

/// The last round of a log. The default is that of a log without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reach {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// The ordinal of the round in it.
    pub(crate) round: u32,
}

impl Reach {
    pub(crate) fn encode(self) -> [u8; HEAD] {
        let head = Head { len: 0, kind: Kind::Evidence, count: self.round, first: 0, group: self.segment };
        head.seal(Seed::default(), 0, [])
    }

    pub(crate) fn decode(record: &[u8]) -> Option<Self> {
        let head = Head::open(Seed::default(), 0, record).filter(|head| head.kind == Kind::Evidence)?;
        Some(Self { segment: head.group, round: head.count })
    }
}

/// One of the two files.
struct Slot {
    id: u64,
    /// `None` if it is missing, has the wrong length, or cannot be read.
    file: Option<Arc<dyn SegmentFile>>,
    /// What it says, unless it is damaged.
    reach: Option<Reach>,
}

impl Slot {
    fn read(disk: &dyn Disk, id: u64) -> Result<Self, OpenError> {
        let failed = |e| OpenError::io(format!("reading {}", disk.name(id)), e);
        let file = match disk.open(id) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self { id, file: None, reach: None });
            }
            opened => opened.map_err(failed)?,
        };
        let mut record = [0; HEAD];
        let is_readable = file.len() >= HEAD as u64
            && sectors::read_around(&*file, &mut record, 0).map_err(failed)?.is_empty();
        let reach = Reach::decode(&record);
        if reach.is_none() {
            tracing::warn!(
                file = disk.name(id),
                "one of the two files that name the log's last round is damaged"
            );
        }
        Ok(Self { id, reach, file: (is_readable && file.len() == BLOCK as u64).then_some(file) })
    }
}

pub(crate) struct Evidence {
    disk: Arc<dyn Disk>,
    slots: [Slot; 2],
    /// The file that was written, and is not synced yet.
    unsynced: Option<Arc<dyn SegmentFile>>,
}

impl Evidence {
    /// Reads both files, and changes nothing.
    pub(crate) fn read(disk: Arc<dyn Disk>) -> Result<Self, OpenError> {
        let slots = [Slot::read(&*disk, EVIDENCE[0])?, Slot::read(&*disk, EVIDENCE[1])?];
        Ok(Self { disk, slots, unsynced: None })
    }

    /// The last round that is known to have been synced. `None` if both files are missing or damaged.
    pub(crate) fn reach(&self) -> Option<Reach> {
        self.slots[0].reach.max(self.slots[1].reach)
    }

    /// Whether both files are sound, and one of them names `reach`.
    pub(crate) fn names(&self, reach: Reach) -> bool {
        self.reach() == Some(reach)
            && self.slots.iter().all(|slot| slot.file.is_some() && slot.reach.is_some())
    }

    /// Names `reach`, which must be durable, in the file that is further behind. What was named before is
    /// durable when this returns, and `reach` is on its way to the device.
    pub(crate) fn advance(&mut self, reach: Reach) -> Result<(), Halt> {
        self.write(usize::from(self.slots[1].reach < self.slots[0].reach), reach)
    }

    /// Names `reach`, which must be durable, in both files, and syncs them.
    pub(crate) fn settle(&mut self, reach: Reach) -> Result<(), Halt> {
        // The file that says more may have to be replaced, and until the other one is durable it is the only
        // evidence.
        let behind = usize::from(self.slots[1].reach < self.slots[0].reach);
        self.write(behind, reach)?;
        self.write(1 - behind, reach)?;
        self.sync()
    }

    fn write(&mut self, slot: usize, reach: Reach) -> Result<(), Halt> {
        self.sync()?;
        let (disk, slot) = (&*self.disk, &mut self.slots[slot]);
        let failed = |e| Halt::of(format!("writing to {}", disk.name(slot.id)), e);
        let file = match &slot.file {
            Some(file) => file.clone(),
            None => {
                remove(disk, slot.id).and_then(|()| disk.create(slot.id, BLOCK as u64)).map_err(failed)?
            }
        };
        slot.file = Some(file.clone());
        // A whole block, so that the system need not read it first.
        let mut block = [0; BLOCK];
        block[..HEAD].copy_from_slice(&reach.encode());
        file.write(&block, 0).map_err(failed)?;
        // The device writes it beside the next round. The sync then has little to wait for.
        file.begin_sync();
        (slot.reach, self.unsynced) = (Some(reach), Some(file));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Halt> {
        let Some(file) = self.unsynced.take() else { return Ok(()) };
        file.sync().map_err(|e| Halt::of_sync(&self.disk.name(file.id()), e))
    }
}

/// Removes one of the two files, if it is there.
pub(crate) fn remove(disk: &dyn Disk, id: u64) -> io::Result<()> {
    match disk.remove(id) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
