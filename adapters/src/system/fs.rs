//! Files and directories. The calls do what those of `std::fs` with the same names do, and block.
#![allow(clippy::missing_errors_doc)]

use std::fmt::Debug;
use std::fs::TryLockError;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;

use super::simulated;

/// The disk of a simulated program.
#[allow(missing_docs)] // The functions of this module have the same names.
pub trait SimulatedFiles: Send + Sync + 'static {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn SimulatedFile>>;
    fn entry(&self, path: &Path) -> io::Result<Entry>;
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file, or an empty directory.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// The free space on the disk, in bytes.
    fn room(&self) -> u64;
}

/// An open file or directory of a simulated disk.
#[allow(missing_docs, clippy::len_without_is_empty)] // `File` has the same names.
pub trait SimulatedFile: Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }
    /// Reads up to the end of `bytes` or of the file, and returns the number of bytes.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// Drops the unchanged blocks from the page cache.
    fn drop_cached(&self);
    /// Takes a lock, or with `None` releases it. Returns `false` if another holder prevents it.
    fn lock(&self, lock: Option<LockKind>) -> bool;
}

/// Who else may lock a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    /// Nobody.
    Exclusive,
    /// Others that also take a shared lock.
    Shared,
}

/// How a file is opened. All but `Read` allow reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// It must exist, and is only read. It may be a directory.
    Read,
    /// It must exist.
    Existing,
    /// It must not exist.
    New,
    /// It is created if it is missing.
    Any,
    /// It is created if it is missing, and truncated otherwise.
    Emptied,
}

/// What a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// A file of this many bytes.
    File(u64),
    /// A directory.
    Dir,
    /// A pipe, a device, a link or the like.
    Other,
}

/// An open file.
#[derive(Debug)]
pub struct File(Opened);

#[derive(Debug)]
enum Opened {
    Real(std::fs::File),
    /// With the position of the next call of [`Read`] or [`Write`].
    Simulated(Box<dyn SimulatedFile>, u64),
}

impl From<std::fs::File> for File {
    fn from(file: std::fs::File) -> Self {
        Self(Opened::Real(file))
    }
}

#[allow(clippy::len_without_is_empty)]
impl File {
    /// Opens a file or a directory for reading.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::private(path.as_ref(), Open::Read)
    }

    /// Opens a file for a check of the disk: its content is read from the device, and not from the page cache.
    pub fn open_uncached(path: impl AsRef<Path>) -> io::Result<Self> {
        // A pipe has no cache to drop, and can still be read.
        Self::open(path).inspect(|file| _ = file.drop_cached())
    }

    /// Creates an empty file with the default mode, or truncates the existing one.
    pub fn create(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::with_mode(path.as_ref(), Open::Emptied, 0o666)
    }

    /// Opens a file that may hold any client's data. A new file is accessible only to its owner from the
    /// moment it is created. On systems other than Unix, the directory's rules apply.
    pub fn private(path: &Path, how: Open) -> io::Result<Self> {
        Self::with_mode(path, how, 0o600)
    }

    #[cfg_attr(not(unix), allow(unused_variables))]
    fn with_mode(path: &Path, how: Open, mode: u32) -> io::Result<Self> {
        if let Some(program) = simulated() {
            return Ok(Self(Opened::Simulated(program.open(path, how)?, 0)));
        }
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(how != Open::Read).create_new(how == Open::New);
        options.create(matches!(how, Open::Any | Open::Emptied)).truncate(how == Open::Emptied);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
        options.open(path).map(Self::from)
    }

    /// The underlying OS file, for calls that a simulated disk does not support.
    pub fn real(&self) -> Option<&std::fs::File> {
        match &self.0 {
            Opened::Real(file) => Some(file),
            Opened::Simulated(..) => None,
        }
    }

    /// The file of a simulated disk.
    pub fn simulated(&self) -> Option<&dyn SimulatedFile> {
        match &self.0 {
            Opened::Real(_) => None,
            Opened::Simulated(file, _) => Some(&**file),
        }
    }

    /// The length in bytes.
    pub fn len(&self) -> io::Result<u64> {
        match &self.0 {
            Opened::Real(file) => Ok(file.metadata()?.len()),
            Opened::Simulated(file, _) => file.len(),
        }
    }

    /// The disk space that the file takes, which excludes its holes.
    pub fn allocated_bytes(&self) -> io::Result<u64> {
        match &self.0 {
            Opened::Real(file) => Ok(512 * std::os::unix::fs::MetadataExt::blocks(&file.metadata()?)),
            Opened::Simulated(file, _) => file.allocated_bytes(),
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        match &self.0 {
            Opened::Real(file) => file.set_len(len),
            Opened::Simulated(file, _) => file.set_len(len),
        }
    }

    /// Fills `bytes` from the file, starting at `offset`. Fails if the file ends too early.
    pub fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Opened::Real(file) => read_exact_at(file, bytes, offset),
            Opened::Simulated(file, _) if file.read_at(bytes, offset)? == bytes.len() => Ok(()),
            Opened::Simulated(..) => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Writes all `bytes` at `offset`.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Opened::Real(file) => write_all_at(file, bytes, offset),
            Opened::Simulated(file, _) => file.write_at(bytes, offset),
        }
    }

    /// Makes content and length durable.
    pub fn sync_data(&self) -> io::Result<()> {
        match &self.0 {
            Opened::Real(file) => file.sync_data(),
            Opened::Simulated(file, _) => file.sync(),
        }
    }

    /// Makes mode and owner durable, too. For a directory, it makes the names in it durable.
    pub fn sync_all(&self) -> io::Result<()> {
        match &self.0 {
            Opened::Real(file) => file.sync_all(),
            Opened::Simulated(file, _) => file.sync(),
        }
    }

    /// Drops the file's unchanged pages from the page cache, on systems that can do this. Linux also begins
    /// to write the changed ones. Fails only for a pipe or the like.
    ///
    /// There is no variant for a range: Linux caches many pages as one folio, and keeps a folio that the
    /// range covers only in part.
    pub fn drop_cached(&self) -> io::Result<()> {
        match &self.0 {
            #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
            Opened::Real(file) => rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?,
            #[cfg(not(any(target_os = "linux", target_os = "android", target_os = "freebsd")))]
            Opened::Real(_) => {}
            Opened::Simulated(file, _) => file.drop_cached(),
        }
        Ok(())
    }

    /// Locks the file until it is closed. Fails instead of waiting.
    pub fn try_lock(&self, kind: LockKind) -> Result<(), TryLockError> {
        match (&self.0, kind) {
            (Opened::Real(file), LockKind::Exclusive) => file.try_lock(),
            (Opened::Real(file), LockKind::Shared) => file.try_lock_shared(),
            (Opened::Simulated(file, _), _) => {
                if file.lock(Some(kind)) {
                    Ok(())
                } else {
                    Err(TryLockError::WouldBlock)
                }
            }
        }
    }

    /// Releases the lock.
    pub fn unlock(&self) -> io::Result<()> {
        match &self.0 {
            Opened::Real(file) => file.unlock(),
            Opened::Simulated(file, _) => {
                file.lock(None);
                Ok(())
            }
        }
    }
}

impl Read for File {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            Opened::Real(file) => file.read(bytes),
            Opened::Simulated(file, offset) => {
                file.read_at(bytes, *offset).inspect(|read| *offset += *read as u64)
            }
        }
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (file, offset) = match &mut self.0 {
            Opened::Real(file) => return file.seek(to),
            Opened::Simulated(file, offset) => (file, offset),
        };
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => offset.checked_add_signed(distance),
            SeekFrom::End(distance) => file.len()?.checked_add_signed(distance),
        };
        *offset = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(*offset)
    }
}

impl Write for File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.0 {
            Opened::Real(file) => file.write(bytes),
            Opened::Simulated(file, offset) => {
                file.write_at(bytes, *offset)?;
                *offset += bytes.len() as u64;
                Ok(bytes.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(unix)]
fn read_exact_at(file: &std::fs::File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, bytes, offset)
}

#[cfg(unix)]
fn write_all_at(file: &std::fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, offset)
}

#[cfg(windows)]
fn read_exact_at(file: &std::fs::File, mut bytes: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match std::os::windows::fs::FileExt::seek_read(file, bytes, offset)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                bytes = &mut bytes[read..];
                offset += read as u64;
            }
        }
    }
    Ok(())
}

#[cfg(windows)]
fn write_all_at(file: &std::fs::File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = std::os::windows::fs::FileExt::seek_write(file, bytes, offset)?;
        bytes = &bytes[written..];
        offset += written as u64;
    }
    Ok(())
}

fn entry_of(found: &std::fs::Metadata) -> Entry {
    if found.is_file() {
        Entry::File(found.len())
    } else if found.is_dir() {
        Entry::Dir
    } else {
        Entry::Other
    }
}

/// What `path` names. Links are followed.
pub fn entry(path: &Path) -> io::Result<Entry> {
    match simulated() {
        Some(program) => program.entry(path),
        None => Ok(entry_of(&std::fs::metadata(path)?)),
    }
}

/// What `path` names. A link is [`Entry::Other`].
pub fn own_entry(path: &Path) -> io::Result<Entry> {
    match simulated() {
        Some(program) => program.entry(path),
        None => Ok(entry_of(&std::fs::symlink_metadata(path)?)),
    }
}

/// Whether `path` exists and is accessible.
pub fn exists(path: &Path) -> bool {
    entry(path).is_ok()
}

/// The paths of the entries of `dir`, sorted by name.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if let Some(program) = simulated() {
        return program.list(dir);
    }
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// The whole content of a file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The whole content of a file, [from the device](File::open_uncached).
pub fn read_uncached(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open_uncached(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The whole content of a text file.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?)
}

/// Copies a file, as it is on the device, into a new file with the default mode.
pub fn copy_content(from: &Path, to: &Path) -> io::Result<()> {
    match (File::open_uncached(from)?, File::create(to)?) {
        // With two OS files, the kernel can do the copy.
        (File(Opened::Real(mut from)), File(Opened::Real(mut to))) => io::copy(&mut from, &mut to),
        (mut from, mut to) => io::copy(&mut from, &mut to),
    }
    .map(drop)
}

/// The absolute path, with links resolved.
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    if super::is_simulated() { Ok(Path::new("/").join(path)) } else { path.canonicalize() }
}

/// Creates a directory with this mode, on systems that have modes.
pub fn create_dir(dir: &Path, mode: u32) -> io::Result<()> {
    match simulated() {
        Some(program) => program.create_dir(dir),
        None => dir_builder(mode).create(dir),
    }
}

/// Creates a directory and any missing parents with this mode.
pub fn create_dir_all(dir: &Path, mode: u32) -> io::Result<()> {
    let Some(program) = simulated() else { return dir_builder(mode).recursive(true).create(dir) };
    let missing: Vec<_> =
        dir.ancestors().take_while(|path| program.entry(path).ok() != Some(Entry::Dir)).collect();
    missing.into_iter().rev().try_for_each(|path| program.create_dir(path))
}

#[cfg_attr(not(unix), allow(unused_variables, unused_mut))]
fn dir_builder(mode: u32) -> std::fs::DirBuilder {
    let mut builder = std::fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, mode);
    builder
}

/// Renames a file or a directory, atomically.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match simulated() {
        Some(program) => program.rename(from, to),
        None => std::fs::rename(from, to),
    }
}

/// Removes a file.
pub fn remove_file(path: &Path) -> io::Result<()> {
    match simulated() {
        Some(program) => program.remove(path),
        None => std::fs::remove_file(path),
    }
}

/// Removes an empty directory.
pub fn remove_dir(dir: &Path) -> io::Result<()> {
    match simulated() {
        Some(program) => program.remove(dir),
        None => std::fs::remove_dir(dir),
    }
}

/// Removes a directory with all its contents.
pub fn remove_dir_all(dir: &Path) -> io::Result<()> {
    let Some(program) = simulated() else { return std::fs::remove_dir_all(dir) };
    for path in program.list(dir)? {
        if program.entry(&path)? == Entry::Dir { remove_dir_all(&path) } else { program.remove(&path) }?;
    }
    program.remove(dir)
}

/// The free space on the disk of `dir` in bytes, or `u64::MAX` if the system does not report it.
pub fn free_space(dir: &Path) -> u64 {
    if let Some(program) = simulated() {
        return program.room();
    }
    rustix::fs::statvfs(dir).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Makes creations, renames and removals in `dir` durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    // A failure would leave a rename in doubt, so this waits for a burst of other opens to pass.
    for _ in 0..DESCRIPTOR_RETRIES {
        match File::open(dir) {
            Err(error) if lacks_descriptor(&error) => super::thread::sleep(DESCRIPTOR_PAUSE),
            opened => return opened?.sync_all(),
        }
    }
    File::open(dir)?.sync_all()
}

const DESCRIPTOR_RETRIES: u32 = 100;
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(20);

/// Whether the process or the system has no file descriptor left.
pub fn lacks_descriptor(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Whether the disk or this user's quota has no space or inode left.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether space, inodes or file descriptors have run out. Such a call may succeed later.
pub fn is_shortage(error: &io::Error) -> bool {
    is_full(error) || lacks_descriptor(error)
}

/// The smallest unit that can become unreadable.
const BLOCK_BYTES: usize = 4096;
const CHUNK_BYTES: usize = 1 << 20;

/// Copies `len` bytes. An unreadable block is replaced with zeros, so that nothing else is lost. Returns the
/// number of such blocks.
pub fn copy_readable(
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    len: u64,
    output: &mut impl Write,
) -> io::Result<u64> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut unreadable = 0;
    for offset in (0..len).step_by(CHUNK_BYTES) {
        let piece = &mut buffer[..(len - offset).min(CHUNK_BYTES as u64) as usize];
        if read(piece, offset).is_err() {
            for (block, offset) in piece.chunks_mut(BLOCK_BYTES).zip((offset..).step_by(BLOCK_BYTES)) {
                if read(block, offset).is_err() {
                    block.fill(0);
                    unreadable += 1;
                }
            }
        }
        output.write_all(piece)?;
    }
    Ok(unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_that_cannot_be_read_costs_only_that_block() {
        let mut content: Vec<u8> = (0..CHUNK_BYTES + 10_000).map(|offset| (offset % 251) as u8 + 1).collect();
        let bad = 3 * BLOCK_BYTES..4 * BLOCK_BYTES;
        let read = |bytes: &mut [u8], offset: u64| {
            let wanted = offset as usize..offset as usize + bytes.len();
            if wanted.contains(&bad.start) {
                return Err(io::Error::other("a bad sector"));
            }
            bytes.copy_from_slice(&content[wanted]);
            Ok(())
        };
        let mut copy = Vec::new();
        assert_eq!(copy_readable(read, content.len() as u64, &mut copy).unwrap(), 1);
        content[bad].fill(0);
        assert!(copy == content);
    }
}
