//! A node's disk: a small file system of its own in memory, which can be filled; or a plain directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::shell;

/// The device name of these file systems. The id of the process that made them is appended.
const DEVICE: &str = "raft-chaos-";

/// How the names of directories with the files of a replaced node begin.
const SET_ASIDE: &str = "set-aside";

/// The size of a disk block, in bytes.
pub(super) const BLOCK: usize = 4096;
/// The bytes at the beginning of each log segment in which no byte is changed.
const HEAD: usize = 4 * BLOCK;

/// The disk of a node. Its file system, if it has one, is unmounted when this is dropped.
#[derive(Debug)]
pub struct Disk {
    root: PathBuf,
    limited: bool,
}

/// Which files of a node are damaged.
#[derive(Clone, Copy, Debug)]
pub(super) enum DataFiles {
    Log,
    Snapshots,
}

impl Disk {
    /// A file system of `size_mb` MiB at `root`.
    ///
    /// # Errors
    /// If none can be mounted here; nothing is left behind.
    pub fn limited(root: &Path, size_mb: u64) -> Result<Self, String> {
        sweep();
        make(root)?;
        let (device, root_shown) = (format!("{DEVICE}{}", std::process::id()), root.display());
        shell::run(&format!("mount -t tmpfs -o size={size_mb}m,mode=700 {device} {root_shown}"))?;
        Ok(Self { root: root.to_owned(), limited: true })
    }

    /// A directory at `root`.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn plain(root: &Path) -> Result<Self, String> {
        make(root)?;
        Ok(Self { root: root.to_owned(), limited: false })
    }

    /// Whether it can be filled.
    pub fn is_limited(&self) -> bool {
        self.limited
    }

    /// Where the node keeps its data.
    pub(super) fn data(&self) -> PathBuf {
        self.root.join("data")
    }

    fn filling(&self) -> PathBuf {
        self.root.join("filling")
    }

    /// Fills the disk completely.
    pub(super) fn fill(&self) -> io::Result<()> {
        assert!(self.limited, "only a disk with a size can be filled");
        let mut file = File::create(self.filling())?;
        // Large pieces first, then what is left.
        for size in [1 << 20, 1 << 12, 1] {
            let piece = vec![0x5a; size];
            loop {
                match file.write(&piece) {
                    Ok(0) => break,
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Frees the space that was filled.
    pub(super) fn free(&self) -> io::Result<()> {
        // Truncate the file first: a process that another thread has just forked may keep it open for a
        // moment, and its space would stay in use.
        let emptied = File::options().write(true).open(self.filling()).and_then(|file| file.set_len(0));
        match emptied.and_then(|()| fs::remove_file(self.filling())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Changes a byte that was written to a snapshot or to the log, and returns a description of it. `place`,
    /// below 1,000, selects the byte. The node must not run.
    pub(super) fn damage(&self, files: DataFiles, place: usize) -> io::Result<String> {
        let (directory, first) = match files {
            DataFiles::Snapshots => ("snapshots", 0),
            // Skip the head of a segment: it has the state of all groups, of which no other segment has a
            // copy.
            DataFiles::Log => ("log", HEAD),
        };
        let mut places = Vec::new();
        for entry in fs::read_dir(self.data().join(directory))? {
            let path = entry?.path();
            let written = |(_, block): &(usize, &[u8])| block.iter().any(|byte| *byte != 0);
            let content = fs::read(&path)?;
            let blocks = content.chunks(BLOCK).enumerate().skip(first / BLOCK).filter(written);
            places.extend(blocks.map(|(number, block)| (path.clone(), number * BLOCK, block.len())));
        }
        let Some((path, block, length)) = places.get(places.len() * place / 1_000) else {
            return Ok(format!("no byte: {directory} is empty"));
        };
        let at = (block + place % length) as u64;
        let file = File::options().read(true).write(true).open(path)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 0x10], at)?;
        Ok(format!("byte {at} of {}", path.strip_prefix(self.data()).unwrap_or(path).display()))
    }

    /// Moves all data out of the node's directory. The node must not run.
    pub(super) fn move_aside(&self) -> io::Result<()> {
        fs::rename(self.data(), self.root.join(SET_ASIDE))
    }

    /// Deletes what [`Disk::move_aside`] or the node itself has moved aside.
    pub(super) fn delete_old_files(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.root)?.chain(fs::read_dir(self.data())?) {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(SET_ASIDE) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }

    /// Deletes all data. The node must not run.
    pub(super) fn wipe(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.data()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn make(root: &Path) -> Result<(), String> {
    fs::create_dir_all(root).map_err(|e| format!("{} cannot be made: {e}", root.display()))
}

/// Unmounts the file systems of runs that were killed.
fn sweep() {
    let Ok(mounts) = fs::read_to_string("/proc/mounts") else { return };
    for line in mounts.lines() {
        let mut words = line.split(' ');
        let (Some(device), Some(root)) = (words.next(), words.next()) else { continue };
        let maker = device.strip_prefix(DEVICE).and_then(|maker| maker.parse::<u32>().ok());
        if maker.is_some_and(|maker| !Path::new(&format!("/proc/{maker}")).exists()) {
            let _ = shell::run(&format!("umount -l {root}")); // Another run may be sweeping too.
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.limited {
            // A lazy unmount takes effect as soon as the file system is not in use.
            let _ = shell::run(&format!("umount -l {}", self.root.display()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wiped_disk_is_empty_and_may_be_wiped_again() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::plain(&dir.path().join("disk")).unwrap();
        fs::create_dir_all(disk.data().join("deep")).unwrap();
        disk.wipe().unwrap();
        disk.wipe().unwrap();
        assert!(!disk.data().exists() && !disk.is_limited());
        disk.free().unwrap();
    }

    #[test]
    fn only_what_was_moved_aside_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::plain(dir.path()).unwrap();
        fs::create_dir_all(disk.data().join("old")).unwrap();
        disk.move_aside().unwrap();
        ["log", "set-aside-1"].iter().for_each(|name| fs::create_dir_all(disk.data().join(name)).unwrap());
        disk.delete_old_files().unwrap();
        let count = |dir: &Path| fs::read_dir(dir).unwrap().count();
        assert!(count(dir.path()) == 1 && count(&disk.data()) == 1 && disk.data().join("log").exists());
    }

    #[test]
    fn damage_changes_one_written_byte_behind_the_head_of_a_segment() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::plain(&dir.path().join("disk")).unwrap();
        let segment = disk.data().join("log/1.segment");
        fs::create_dir_all(disk.data().join("log")).unwrap();
        fs::create_dir_all(disk.data().join("snapshots")).unwrap();
        let content = [vec![1; HEAD + 2 * BLOCK], vec![0; 100 * BLOCK]].concat();
        fs::write(&segment, &content).unwrap();
        assert_eq!(disk.damage(DataFiles::Snapshots, 3).unwrap(), "no byte: snapshots is empty");
        for place in (0..1_000).step_by(50) {
            let before = fs::read(&segment).unwrap();
            disk.damage(DataFiles::Log, place).unwrap();
            let after = fs::read(&segment).unwrap();
            let changed: Vec<_> = (0..content.len()).filter(|at| before[*at] != after[*at]).collect();
            assert!(matches!(changed[..], [at] if (HEAD..HEAD + 2 * BLOCK).contains(&at)), "{changed:?}");
        }
    }

    #[test]
    fn a_full_disk_takes_nothing_until_it_is_freed() {
        let dir = tempfile::tempdir().unwrap();
        let disk = match Disk::limited(&dir.path().join("disk"), 1) {
            Ok(disk) => disk,
            Err(reason) => return crate::may_leave_out(&format!("a full disk ({reason})")).unwrap(),
        };
        fs::create_dir_all(disk.data()).unwrap();
        let write = || fs::write(disk.data().join("file"), [1; 8192]);
        write().unwrap();
        disk.fill().unwrap();
        let more = fs::write(disk.data().join("more"), [1; 8192]).unwrap_err();
        assert_eq!(more.kind(), io::ErrorKind::StorageFull);
        disk.free().unwrap();
        fs::write(disk.data().join("more"), [1; 8192]).unwrap();
    }
}
