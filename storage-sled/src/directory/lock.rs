//! The lock on a directory, and the text in the lock file that identifies its holder.
//!
//! The first line is the process id, as in release 0.1.0. That alone is ambiguous, because containers that share
//! a volume may each number their processes from 1. So every process also generates a random name, and adds its
//! host name for the operator. Only the lock itself is authoritative: the text may be missing or corrupt.

use std::fs::TryLockError;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use openraft_adapters::system::data_dir::inherit_owner;
use openraft_adapters::system::fs::{self, File, LockKind, Open};
use openraft_adapters::system::{self, thread};

use super::error::OpenError;
use super::files;
use super::id::generate_id;
use super::names::LOCK_FILE;

/// How often, and at which interval, opening is retried while this process still closes an earlier handle.
pub(crate) const REOPEN_TRIES: u32 = 100;
pub(crate) const REOPEN_PAUSE: Duration = Duration::from_millis(10);

/// The lock on a directory. It is released when this value is dropped.
pub(crate) struct Lock {
    /// The directory, if it is locked for writing.
    changed: Option<PathBuf>,
    _file: Option<File>,
}

impl Lock {
    /// Locks the directory exclusively. Writes a description of this process into the lock file, for the error
    /// messages of other processes.
    pub(crate) fn to_write(dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(LOCK_FILE);
        let opened = File::private(&path, Open::Any);
        let mut file = opened.map_err(|e| OpenError::io(dir, "opening its lock file", e))?;
        inherit_owner(&path);
        let text = acquire(dir, &file, LockKind::Exclusive)?.text();
        // On a full disk the write may fail. An empty file is then better than one that names the previous
        // holder.
        let written = file.write_all(text.as_bytes()).map_or(0, |()| text.len() as u64);
        let _ = file.set_len(written);
        Ok(Self { changed: Some(dir.to_owned()), _file: Some(file) })
    }

    /// Locks out writers, and changes nothing. A directory without a lock file is not in use.
    pub(crate) fn to_read(dir: &Path) -> Result<Self, OpenError> {
        let file = match File::open(dir.join(LOCK_FILE)) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Self { changed: None, _file: None }),
            file => file.map_err(|e| OpenError::io(dir, "opening its lock file", e))?,
        };
        acquire(dir, &file, LockKind::Shared)?;
        Ok(Self { changed: None, _file: Some(file) })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some(dir) = &self.changed {
            files::restore_owner(dir);
        }
    }
}

/// Locks `file`, and returns the description of this process.
fn acquire(dir: &Path, file: &File, kind: LockKind) -> Result<Holder, OpenError> {
    let current = Holder::this_process(dir)?;
    let mut tries = REOPEN_TRIES;
    loop {
        match file.try_lock(kind) {
            Ok(()) => return Ok(current),
            Err(TryLockError::Error(e)) => return Err(OpenError::io(dir, "locking it", e)),
            Err(TryLockError::WouldBlock) => {}
        }
        // Readers do not update the text, so if they hold the lock, it names an earlier writer.
        let is_read = file.try_lock(LockKind::Shared).is_ok() && file.unlock().is_ok();
        let text = if is_read { Vec::new() } else { fs::read(&dir.join(LOCK_FILE)).unwrap_or_default() };
        let holder = Holder::parse(&text);
        // A cancelled read, or a completion that held the last handle, may still be running.
        if (holder.name != current.name && !is_read) || tries == 0 {
            return Err(holder.in_use_error(&current, dir));
        }
        tries -= 1;
        thread::sleep(REOPEN_PAUSE);
    }
}

/// A process, as described in the lock file. Unknown values are 0 or empty.
struct Holder {
    process: u32,
    name: String,
    host: String,
}

const NAME: &str = "name: ";
const HOST: &str = "host: ";

impl Holder {
    fn this_process(dir: &Path) -> Result<Self, OpenError> {
        static DRAWN: OnceLock<u128> = OnceLock::new();
        let new = generate_id(dir)?;
        if system::is_simulated() {
            // A simulated machine runs one program at a time.
            return Ok(Self {
                process: system::process_id(),
                name: "simulated".to_owned(),
                host: String::new(),
            });
        }
        let name = format!("{:032x}", DRAWN.get_or_init(|| new));
        Ok(Self { process: std::process::id(), name, host: host() })
    }

    fn text(&self) -> String {
        format!("{}\n{NAME}{}\n{HOST}{}\n", self.process, self.name, self.host)
    }

    fn parse(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        Self {
            process: text.lines().next().and_then(|line| line.trim().parse().ok()).unwrap_or_default(),
            name: line_value(&text, NAME).to_owned(),
            host: line_value(&text, HOST).to_owned(),
        }
    }

    /// The error for the process `current`, which finds the directory locked by `self`.
    fn in_use_error(&self, current: &Self, dir: &Path) -> OpenError {
        let is_same_host = self.host.is_empty() || self.host == current.host;
        // A process id from another host or container may match an unrelated local process, or this one.
        let is_known = self.name == current.name || (is_same_host && self.process != current.process);
        OpenError::InUse { dir: dir.to_owned(), process: if is_known { self.process } else { 0 } }
    }
}

/// The rest of the first line that starts with `key`, or an empty string.
fn line_value<'a>(text: &'a str, key: &str) -> &'a str {
    text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default()
}

/// The name of this host or container, or an empty string if it is unavailable.
fn host() -> String {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    return String::new();
}
