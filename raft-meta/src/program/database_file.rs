//! An etcd database from `etcdctl snapshot save`, as the source of a restore or import.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::thread;

use openraft_ctl::progress::Progress;
use openraft_node::{BackupOrigin, StateError};

use super::options::DEFAULT_TOKEN;
use crate::server::{APP_VERSION, content_bytes, sealed_bytes};
use crate::store::{Import, Imported};

/// An open snapshot file whose checksum has not been verified yet.
pub(super) struct DatabaseFile {
    file: File,
    pub(super) bytes: u64,
    pub(super) origin: BackupOrigin,
}

fn no_checksum() -> StateError {
    StateError::new(
        "it does not end with a valid checksum. It is truncated or corrupt, or it is a member's `db` \
         file, which may lack the latest writes: save it again with `etcdctl snapshot save`",
    )
}

fn verify(file: &File) -> Result<(), StateError> {
    sealed_bytes(file)?.map(drop).ok_or_else(no_checksum)
}

impl DatabaseFile {
    /// An import treats every database as etcd's own, and so does not supersede any cluster.
    pub(super) fn open(file: File, is_import: bool) -> Result<Self, StateError> {
        let bytes = content_bytes(&file)?.ok_or_else(no_checksum)?;
        let origin = Import::open(&file, bytes).and_then(|mut import| match is_import {
            // Keep the term, because Patroni abandons a member whose term is lower than one it has seen.
            true => Ok(BackupOrigin::elsewhere(DEFAULT_TOKEN, import.term()?, APP_VERSION)),
            false => import
                .origin()?
                .ok_or_else(|| StateError::new("it was written by etcd: use `raft-meta import`")),
        });
        // Corruption can cause any error, so report a checksum mismatch in preference to it.
        let origin = origin.or_else(|error| verify(&file).and(Err(error)))?;
        Ok(Self { file, bytes, origin })
    }

    /// Writes the content as a snapshot, while another thread verifies the checksum. Prints a summary.
    pub(super) fn write(self, out: &mut dyn Write, progress: Progress) -> Result<(), StateError> {
        let mut key = vec![0; 32];
        getrandom::fill(&mut key)
            .map_err(|error| StateError::new(format!("cannot generate random numbers: {error}")))?;
        let found = thread::scope(|scope| {
            let verifying = thread::Builder::new().spawn_scoped(scope, || verify(&self.file))?;
            let import = Import::open(Counted(&self.file, &progress), self.bytes);
            let written = import.and_then(|import| import.write(key.into(), out));
            verifying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).and(written)
        })?;
        drop(progress);
        describe(found);
        Ok(())
    }
}

fn describe(found: Imported) {
    let Imported { revision, versions, leases, users, roles, .. } = found;
    let authentication = if found.has_authentication { "on" } else { "off" };
    eprintln!(
        "revision: {revision}, history from: {}, key versions: {versions}, leases: {leases}, users: {users}, \
         roles: {roles}, authentication: {authentication}",
        found.compacted.max(1)
    );
    if found.is_marked_corrupt {
        eprintln!(
            "warning: etcd had raised the CORRUPT alarm, so its members may have diverged. This file holds \
             the data of only one of them"
        );
    }
}

/// Counts what is read as progress.
struct Counted<'a>(&'a File, &'a Progress);

impl Read for Counted<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).inspect(|length| self.1.add(*length))
    }
}

impl Seek for Counted<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}
