//! Traits for the log's files, so that tests can substitute a disk that loses unsynced writes.

use std::io;
use std::sync::Arc;

/// The numbers of the two [high-water mark](crate::high_water_mark) files. All other files hold segments.
pub(crate) const HIGH_WATER_FILES: [u64; 2] = [u64::MAX - 1, u64::MAX];

/// A directory of numbered files.
pub(crate) trait Disk: Send + Sync + 'static {
    /// The numbers of all segment files, in ascending order. The list is durable: a power failure neither removes
    /// one of them nor brings back one that was removed earlier.
    fn list(&self) -> io::Result<Vec<u64>>;

    /// Opens a file. Reads then return what is on the device, never what an earlier process left in a cache.
    fn open(&self, id: u64) -> io::Result<Arc<dyn SegmentFile>>;

    /// Creates a file of `bytes` zeros. The file and its blocks are durable when this returns, so that a
    /// later [`SegmentFile::sync`] has to write data only.
    fn create(&self, id: u64, bytes: u64) -> io::Result<Arc<dyn SegmentFile>>;

    /// Like [`create`](Self::create), but gives rounds priority on the device until the file `is_awaited`.
    fn create_ahead(
        &self,
        id: u64,
        bytes: u64,
        _is_awaited: &dyn Fn() -> bool,
    ) -> io::Result<Arc<dyn SegmentFile>> {
        self.create(id, bytes)
    }

    /// Removes a file. A power failure may bring it back.
    fn remove(&self, id: u64) -> io::Result<()>;

    /// The free bytes on a copy-on-write file system, which needs new blocks for every write. `None` if the file
    /// system overwrites blocks in place.
    fn free_space_for_overwrites(&self) -> Option<u64> {
        None
    }

    /// The name of a file, for messages.
    fn name(&self, id: u64) -> String;
}

/// A file of a fixed length.
pub(crate) trait SegmentFile: Send + Sync + 'static {
    /// The number of the file in its directory.
    fn id(&self) -> u64;

    /// The length in bytes.
    fn len(&self) -> u64;

    /// Fills `bytes` from offset `at`. The whole range must be within the file.
    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;

    /// From now on, a read fails only for the blocks that it asks for. Until then, the system may read
    /// several blocks as one, and fail them all.
    fn stop_reading_ahead(&self) {}

    /// Keeps this file open until another one begins writing. Call it before the first write to a segment.
    fn begin_writing(&self) -> io::Result<()> {
        Ok(())
    }

    /// Writes `bytes` at offset `at`. A power failure may lose any part of them until [`sync`](Self::sync)
    /// returns.
    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()>;

    /// Makes all writes durable.
    fn sync(&self) -> io::Result<()>;
}
