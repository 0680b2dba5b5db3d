//! `Direct`: reads a file without using or changing the page cache.

use std::io;
use std::os::unix::fs::FileExt;

/// Direct reads need a position, a length and a buffer that are multiples of the device's block size.
const ALIGNMENT: usize = 4096;

/// A second descriptor of an open file, with `O_DIRECT`.
pub(super) struct Direct(std::fs::File);

impl Direct {
    /// Returns `None` if the system cannot read `file` in this way, or has no descriptor left.
    #[cfg(target_os = "linux")]
    pub(super) fn of(file: &std::fs::File) -> Option<Self> {
        use std::os::fd::AsRawFd;

        use rustix::fs::{Mode, OFlags, open};

        // The file may have been renamed, and a duplicate of its descriptor would share the flag with all
        // readers.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let direct = Self(open(path, flags, Mode::empty()).ok()?.into());
        // Some file systems accept the flag and refuse the reads. That must not count as corruption.
        direct.read_at(&mut [0], 0).is_ok().then_some(direct)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn of(_: &std::fs::File) -> Option<Self> {
        None
    }

    /// Whether the reads are known to reach the device. Some file systems accept `O_DIRECT` and still read
    /// through the cache: ext4 with `data=journal` or encryption, and btrfs with compression. Linux reports
    /// this since 6.1.
    #[cfg(target_os = "linux")]
    pub(super) fn is_confirmed(&self) -> bool {
        use rustix::fs::{AtFlags, StatxFlags, fstatfs, statx};

        const BTRFS: u32 = 0x9123_683E;
        // The alignment is zero if the file has no direct reads, and also if the kernel does not report it.
        let found = statx(&self.0, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
        found.is_ok_and(|found| found.stx_dio_offset_align != 0)
            && fstatfs(&self.0).is_ok_and(|found| found.f_type as u32 != BTRFS)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn is_confirmed(&self) -> bool {
        false
    }

    /// Fills `bytes` from `offset`. Fails unless every block that the range touches lies fully within the
    /// file.
    pub(super) fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let len = (skipped + bytes.len()).next_multiple_of(ALIGNMENT);
        let mut buffer = vec![0; len + ALIGNMENT];
        let address = buffer.as_ptr().addr();
        let blocks = &mut buffer[address.next_multiple_of(ALIGNMENT) - address..][..len];
        self.0.read_exact_at(blocks, offset - skipped as u64)?;
        bytes.copy_from_slice(&blocks[skipped..][..bytes.len()]);
        Ok(())
    }
}
