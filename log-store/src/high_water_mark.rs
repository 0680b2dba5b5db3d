//! The evidence of how far the log has reached: its durable high-water mark. By it, a start notices that the
//! log has become shorter.
//!
//! The end of a log does not show whether it is complete: a segment whose last rounds are lost looks like one
//! that was never written further. So the last round is named in two places: in the
//! [last block](crate::segment::Segment::write_last_block) of its segment, and in two small files, in
//! turn. A start makes a lost file again.
//!
//! - A round is named only *after* its sync. So the evidence is never ahead of a sound log, whenever the
//!   power fails.
//! - The sync of the next round makes the name in the segment durable. So at most the newest acknowledged
//!   round is not named.
//! - The files show a loss that takes that block too. They are synced before a vote is acknowledged, and
//!   otherwise after [`SYNCED_AFTER`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::system::Stopwatch;

use crate::disk::{Disk, HIGH_WATER_FILES, SegmentFile};
use crate::error::{Halt, OpenError};
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{self, BLOCK};

/// How long a name waits for the sync of its file. It is to be durable within 100 ms, and a round may be under
/// way when this time is over.
const SYNCED_AFTER: Duration = Duration::from_millis(80);

/// The last round of a log. The default is that of a log without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reach {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// The ordinal of the round in it.
    pub(crate) round: u32,
}

impl Reach {
    /// The record for one of the two files.
    pub(crate) fn encode(self) -> [u8; HEAD] {
        self.seal(Seed::default())
    }

    pub(crate) fn decode(record: &[u8]) -> Option<Self> {
        Self::open(Seed::default(), record)
    }

    /// The record for the segment that has `seed`. In another use of its file, it does not count.
    pub(crate) fn seal(self, seed: Seed) -> [u8; HEAD] {
        let head =
            Head { len: 0, kind: Kind::HighWaterMark, count: self.round, first: 0, group: self.segment };
        head.seal(seed, 0, [])
    }

    pub(crate) fn open(seed: Seed, record: &[u8]) -> Option<Self> {
        let head = Head::open(seed, 0, record).filter(|head| head.kind == Kind::HighWaterMark)?;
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
    /// Whether it was written since its last sync.
    is_unsynced: bool,
}

impl Slot {
    fn read(disk: &dyn Disk, id: u64) -> Result<Self, OpenError> {
        let failed = |e| OpenError::io(format!("reading {}", disk.name(id)), e);
        let file = match disk.open(id) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self { id, file: None, reach: None, is_unsynced: false });
            }
            opened => opened.map_err(failed)?,
        };
        let mut record = [0; HEAD];
        let is_readable = file.len() >= HEAD as u64
            && sectors::read_around(&*file, &mut record, 0).map_err(failed)?.is_empty();
        let reach = Reach::decode(&record);
        if reach.is_none() {
            tracing::warn!(file = disk.name(id), "one of the log's two high-water mark files is corrupt");
        }
        let file = (is_readable && file.len() == BLOCK as u64).then_some(file);
        Ok(Self { id, file, reach, is_unsynced: false })
    }
}

pub(crate) struct HighWaterMark {
    disk: Arc<dyn Disk>,
    slots: [Slot; 2],
    /// The age of the oldest name that is not synced yet.
    unsynced: Option<Stopwatch>,
}

impl HighWaterMark {
    /// Reads both files, and changes nothing.
    pub(crate) fn read(disk: Arc<dyn Disk>) -> Result<Self, OpenError> {
        let slots = [Slot::read(&*disk, HIGH_WATER_FILES[0])?, Slot::read(&*disk, HIGH_WATER_FILES[1])?];
        Ok(Self { disk, slots, unsynced: None })
    }

    /// The last round that is known to have been synced. `None` if both files are missing or damaged.
    pub(crate) fn reach(&self) -> Option<Reach> {
        self.slots[0].reach.max(self.slots[1].reach)
    }

    /// Whether both files are sound, and one of them names `reach`.
    pub(crate) fn is_at(&self, reach: Reach) -> bool {
        self.reach() == Some(reach)
            && self.slots.iter().all(|slot| slot.file.is_some() && slot.reach.is_some())
    }

    /// Names `reach`, which must be durable, in the file that is further behind. The name is durable after
    /// [`sync`](Self::sync).
    pub(crate) fn advance(&mut self, reach: Reach) -> Result<(), Halt> {
        self.write(self.behind(), reach)
    }

    /// Names `reach`, which must be durable, in both files, and syncs them.
    pub(crate) fn settle(&mut self, reach: Reach) -> Result<(), Halt> {
        // The file that says more may have to be replaced, and until the other one is durable it is the only
        // evidence.
        let behind = self.behind();
        for slot in [behind, 1 - behind] {
            self.write(slot, reach)?;
            self.sync()?;
        }
        Ok(())
    }

    /// How long [`sync`](Self::sync) may still wait. `None` if it has nothing to do.
    pub(crate) fn time_to_sync(&self) -> Option<Duration> {
        self.unsynced.as_ref().map(|age| SYNCED_AFTER.saturating_sub(age.elapsed()))
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.unsynced.is_none()
    }

    fn behind(&self) -> usize {
        usize::from(self.slots[1].reach < self.slots[0].reach)
    }

    fn write(&mut self, slot: usize, reach: Reach) -> Result<(), Halt> {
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
        (slot.reach, slot.is_unsynced) = (Some(reach), true);
        self.unsynced.get_or_insert_with(Stopwatch::start);
        Ok(())
    }

    /// Makes the names durable, the newest first. A name lies in one sector, so a power failure leaves each file
    /// with its old one or its new one.
    pub(crate) fn sync(&mut self) -> Result<(), Halt> {
        self.unsynced = None;
        let behind = self.behind();
        for slot in [1 - behind, behind] {
            if let Slot { id, file: Some(file), is_unsynced: is_unsynced @ true, .. } = &mut self.slots[slot]
            {
                *is_unsynced = false;
                file.sync().map_err(|e| Halt::of_sync(&self.disk.name(*id), e))?;
            }
        }
        Ok(())
    }
}

/// Removes one of the two files, if it is there.
pub(crate) fn remove(disk: &dyn Disk, id: u64) -> io::Result<()> {
    match disk.remove(id) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
