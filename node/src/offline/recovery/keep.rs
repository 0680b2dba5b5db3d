//! Keeps a copy of a damaged directory inside it, before a recovery changes it. The copy opens as a store.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_adapters::system::fs::{self, Entry, File, Open};
use openraft_adapters::system::thread::spawn_blocking;

use crate::app::pipe::CHUNK_BYTES;
use crate::offline::files::{create_dir, give_to_owner, remove, sync_dir};

/// The store leaves subdirectories alone whose names begin with this.
const SET_ASIDE: &str = "set-aside-";
/// The least that a disk fails to read.
const BLOCK_BYTES: usize = 4096;

/// A name for a copy in `dir` that no earlier one has.
pub(super) fn free_place(dir: &Path) -> PathBuf {
    let mut places = (1..=u64::MAX).map(|number| dir.join(format!("{SET_ASIDE}before-recovery-{number}")));
    places.find(|place| !fs::exists(place)).expect("no directory has so many entries")
}

/// Copies `dir` to `place`, which appears when the copy is complete and durable. Earlier copies are left out.
pub(super) async fn copy(dir: &Path, place: &Path) -> Result<(), StorageError> {
    let action = format!(
        "keeping a copy in {} (nothing else was changed; the disk needs room for it)",
        place.display()
    );
    let (dir, place) = (dir.to_owned(), place.to_owned());
    let work = move || {
        let partial = place.with_added_extension("partial");
        remove(&partial)?;
        let copied = copy_dir(&dir, &partial).and_then(|()| fs::rename(&partial, &place));
        copied.and_then(|()| sync_dir(&dir)).inspect_err(|_| drop(remove(&partial)))
    };
    let copied = spawn_blocking(work).await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
    copied.map_err(|error| StorageError::new(action, &error))
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    create_dir(to, 0o700)?;
    for source in fs::list(from)? {
        let name = source.file_name().unwrap_or_default();
        let copy = to.join(name);
        if name == "lost+found" || name.to_string_lossy().starts_with(SET_ASIDE) {
            continue;
        }
        // Links are followed: the log may be on a disk of its own.
        let found = fs::entry(&source);
        if let Ok(Entry::Dir) = found {
            copy_dir(&source, &copy)?;
        } else if let Ok(Entry::File(_)) = found {
            let mut output = File::private(&copy, Open::New)?;
            let input = File::open(&source)?;
            let read = |bytes: &mut [u8], at| input.read_at(bytes, at);
            let blocks = copy_content(read, input.len()?, &mut output)?;
            if blocks > 0 {
                tracing::warn!(file = %source.display(), blocks, "the copy has zeros for blocks that cannot be read");
            }
            give_to_owner(&copy)?;
            output.sync_all()?;
        }
    }
    sync_dir(to)
}

/// Copies `len` bytes. A block that cannot be read becomes zeros, so that it does not prevent the recovery.
/// Returns the number of such blocks.
fn copy_content(
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    len: u64,
    output: &mut impl Write,
) -> io::Result<u64> {
    let (mut buffer, mut unreadable) = (vec![0; CHUNK_BYTES], 0);
    for at in (0..len).step_by(CHUNK_BYTES) {
        let piece = &mut buffer[..(len - at).min(CHUNK_BYTES as u64) as usize];
        if read(piece, at).is_err() {
            for (block, at) in piece.chunks_mut(BLOCK_BYTES).zip((at..).step_by(BLOCK_BYTES)) {
                if read(block, at).is_err() {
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
        let mut content: Vec<u8> = (0..CHUNK_BYTES + 10_000).map(|at| (at % 251) as u8 + 1).collect();
        let bad = 3 * BLOCK_BYTES..4 * BLOCK_BYTES;
        let read = |bytes: &mut [u8], at: u64| {
            let wanted = at as usize..at as usize + bytes.len();
            if wanted.contains(&bad.start) {
                return Err(io::Error::other("a bad sector"));
            }
            bytes.copy_from_slice(&content[wanted]);
            Ok(())
        };
        let mut copy = Vec::new();
        assert_eq!(copy_content(read, content.len() as u64, &mut copy).unwrap(), 1);
        content[bad].fill(0);
        assert!(copy == content);
    }
}
