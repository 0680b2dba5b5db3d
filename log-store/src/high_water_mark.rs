//! The durable high-water mark: a record of the log's last round, which lets recovery detect that the log has
//! become shorter. The public API and the file names call it "evidence".
//!
//! The end of a log does not show whether it is complete: a segment whose last rounds are lost looks like one
//! that was never written any further. So the last round is recorded in two places: in the
//! [last block](crate::segment::Segment::write_last_block) of its segment, and alternately in two small files.
//! A lost file is recreated at startup.
//!
//! - A round is recorded only *after* its sync. So the high-water mark is never ahead of an intact log, no
//!   matter when the power fails.
//! - The sync of the next round makes the record in the segment durable. So at most the newest acknowledged
//!   round is unrecorded.
//! - The files reveal a loss that includes that block. They are synced before a vote is acknowledged, and
//!   otherwise after [`SYNCED_AFTER`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::system::Stopwatch;

use crate::disk::{Disk, HIGH_WATER_FILES, SegmentFile};
use crate::error::{Halt, OpenError};
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{self, BLOCK};

/// How long a write to one of the files may stay unsynced. It should be durable within 100 ms, and a round may
/// be in progress when this time expires.
const SYNCED_AFTER: Duration = Duration::from_millis(80);

/// Identifies a round, and orders it among the others. The default stands for a log without any rounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoundId {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// The ordinal of the round in it.
    pub(crate) round: u32,
}

impl RoundId {
    /// The record for one of the two files.
    pub(crate) fn encode(self) -> [u8; HEAD] {
        self.seal(Seed::default())
    }

    pub(crate) fn decode(record: &[u8]) -> Option<Self> {
        Self::open(Seed::default(), record)
    }

    /// The record for the segment that has `seed`. It becomes invalid when the file is recycled.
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
    /// The round that it records, unless it is corrupt.
    last_round: Option<RoundId>,
    /// Whether it was written since its last sync.
    is_unsynced: bool,
}

impl Slot {
    fn read(disk: &dyn Disk, id: u64) -> Result<Self, OpenError> {
        let file = match disk.open(id) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self { id, file: None, last_round: None, is_unsynced: false });
            }
            Err(error) => return Err(read_failed(disk, id, error)),
        };
        let mut record = [0; HEAD];
        let is_readable = file.len() >= HEAD as u64
            && sectors::read_around(&*file, &mut record, 0).map_err(|e| read_failed(disk, id, e))?.is_empty();
        let last_round = RoundId::decode(&record);
        if last_round.is_none() {
            tracing::warn!(file = disk.name(id), "one of the log's two high-water mark files is corrupt");
        }
        let file = (is_readable && file.len() == BLOCK as u64).then_some(file);
        Ok(Self { id, file, last_round, is_unsynced: false })
    }
}

fn read_failed(disk: &dyn Disk, id: u64, error: io::Error) -> OpenError {
    OpenError::io(format!("reading {}", disk.name(id)), error)
}

fn write_failed(disk: &dyn Disk, id: u64, error: io::Error) -> Halt {
    Halt::of(format!("writing to {}", disk.name(id)), error)
}

pub(crate) struct HighWaterMark {
    disk: Arc<dyn Disk>,
    slots: [Slot; 2],
    /// The age of the oldest write that is not synced yet.
    unsynced: Option<Stopwatch>,
}

impl HighWaterMark {
    /// Reads both files, and changes nothing.
    pub(crate) fn read(disk: Arc<dyn Disk>) -> Result<Self, OpenError> {
        let slots = [Slot::read(&*disk, HIGH_WATER_FILES[0])?, Slot::read(&*disk, HIGH_WATER_FILES[1])?];
        Ok(Self { disk, slots, unsynced: None })
    }

    /// The last round that is known to have been synced. `None` if both files are missing or corrupt.
    pub(crate) fn last_round(&self) -> Option<RoundId> {
        self.slots[0].last_round.max(self.slots[1].last_round)
    }

    /// Whether both files are intact, and the newer one records `last_round`.
    pub(crate) fn is_at(&self, last_round: RoundId) -> bool {
        self.last_round() == Some(last_round)
            && self.slots.iter().all(|slot| slot.file.is_some() && slot.last_round.is_some())
    }

    /// Records `last_round`, which must be durable, in the file that is further behind. The record is
    /// durable after [`sync`](Self::sync).
    pub(crate) fn advance(&mut self, last_round: RoundId) -> Result<(), Halt> {
        self.write(self.behind(), last_round)
    }

    /// Records `last_round`, which must be durable, in both files, and syncs them.
    pub(crate) fn settle(&mut self, last_round: RoundId) -> Result<(), Halt> {
        // The newer file goes last. It may have to be recreated, and until the other one is durable it holds the
        // only copy of the high-water mark.
        let behind = self.behind();
        for slot in [behind, 1 - behind] {
            self.write(slot, last_round)?;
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

    /// The slot with the older record, or the first one if they are equal.
    fn behind(&self) -> usize {
        if self.slots[1].last_round < self.slots[0].last_round { 1 } else { 0 }
    }

    fn write(&mut self, slot: usize, last_round: RoundId) -> Result<(), Halt> {
        let disk = &*self.disk;
        let slot = &mut self.slots[slot];
        let file = match &slot.file {
            Some(file) => file.clone(),
            None => remove(disk, slot.id)
                .and_then(|()| disk.create(slot.id, BLOCK as u64))
                .map_err(|e| write_failed(disk, slot.id, e))?,
        };
        slot.file = Some(file.clone());
        // A whole block, so that the system need not read it first.
        let mut block = [0; BLOCK];
        block[..HEAD].copy_from_slice(&last_round.encode());
        file.write(&block, 0).map_err(|e| write_failed(disk, slot.id, e))?;
        slot.last_round = Some(last_round);
        slot.is_unsynced = true;
        self.unsynced.get_or_insert_with(Stopwatch::start);
        Ok(())
    }

    /// Syncs both files, the newer one first. A record fits in one sector, so a power failure leaves each file
    /// with either its old record or its new one.
    pub(crate) fn sync(&mut self) -> Result<(), Halt> {
        self.unsynced = None;
        let behind = self.behind();
        for index in [1 - behind, behind] {
            let slot = &mut self.slots[index];
            if slot.is_unsynced
                && let Some(file) = &slot.file
            {
                slot.is_unsynced = false;
                file.sync().map_err(|e| Halt::of_sync(&self.disk.name(slot.id), e))?;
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
