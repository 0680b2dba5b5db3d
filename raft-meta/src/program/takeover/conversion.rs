//! Reads the restored database: to compare it with the peers', and to create a store from it.

use std::io::Write;

use openraft_node::adapters::system::fs::{self, File};
use openraft_node::adapters::system::random;
use openraft_node::{BackupOrigin, ClusterId, Opening, Restore, StateError, StateOpener};
use sha2::{Digest, Sha256};

use super::files::TakeoverRecord;
use super::wal::EtcdMember;
use crate::api::Member;
use crate::program::Options;
use crate::program::etcd_files::EtcdFiles;
use crate::server::{APP_VERSION, Url};
use crate::store::Store;

/// A store takes about this share of the size of etcd's database.
const STORE_PERCENT: u64 = 150;
/// What its log and its other files add to that.
const STORE_OVERHEAD_BYTES: u64 = 64 << 20;

/// What identifies a restored database.
pub(super) struct Identity {
    /// See [`TakeoverRecord::digest`].
    pub(super) digest: String,
    /// See [`TakeoverRecord::snapshot`].
    pub(super) snapshot: String,
    /// The cluster of raft-meta that saved the snapshot, and those that it had replaced. Empty if etcd saved it.
    pub(super) lineage: Vec<ClusterId>,
    pub(super) is_marked_corrupt: bool,
}

impl Identity {
    /// Reads the whole database, and blocks.
    pub(super) fn read(files: &EtcdFiles, members: &[EtcdMember]) -> Result<Self, StateError> {
        let mut import = files.open_database()?;
        Ok(Self {
            digest: digest(files, members)?,
            snapshot: hex(&import.fingerprint()?),
            lineage: import.saved_origin()?.map(|origin| origin.cluster_ids().to_vec()).unwrap_or_default(),
            is_marked_corrupt: import.is_marked_corrupt()?,
        })
    }
}

/// Two restores of one snapshot produce different files, so this hashes their logical content. A sole member
/// only compares with its own earlier start, so it hashes the file, which is faster.
fn digest(files: &EtcdFiles, members: &[EtcdMember]) -> Result<String, StateError> {
    let mut hash = HashWriter(Sha256::new());
    hash.write_all(&serde_json::to_vec(members)?)?;
    if members.len() == 1 {
        std::io::copy(&mut File::open(files.database())?, &mut hash)?;
    } else {
        files.open_database()?.write_for_digest(&mut hash)?;
    }
    Ok(hex(&hash.0.finalize()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Hashes what is written to it.
struct HashWriter(Sha256);

impl Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// etcd derives the same ids at every restore, so a takeover picks new ones. With 53 bits, they are exact in JavaScript.
pub(super) fn draw_ids(count: usize) -> std::io::Result<Vec<u64>> {
    (0..count).map(|_| Ok(u64::from_le_bytes(random()?) >> 11 | 1)).collect()
}

/// Creates the store of a new cluster, which expects the other members of `record`, and replaces the clusters in `replaced`.
pub(super) async fn convert(
    options: &Options,
    files: &EtcdFiles,
    record: &TakeoverRecord,
    replaced: &[ClusterId],
) -> Result<(), StateError> {
    let expected = expected_members(record, options.settings.peers_use_tls);
    let token_key = random::<32>()?.to_vec();
    let mut import = files.open_database()?;
    let elsewhere = BackupOrigin::elsewhere(&options.token, import.term()?, APP_VERSION);
    let origin = import.saved_origin()?.unwrap_or(elsewhere);

    let restore = Restore::new(&options.data, record.ids[0], &record.address).name(&options.token);
    let writing =
        restore.replacing(replaced).into_states(&opener(options)).write_state(&origin, move |out| {
            let found = import.write_expecting(expected, token_key.into(), out)?;
            tracing::info!(
                found.revision,
                found.versions,
                found.leases,
                found.users,
                "read the restored data"
            );
            Ok(())
        });
    match writing.await {
        Ok(_) => Ok(()),
        Err(error) => Err(StateError::new(format!("{error}{}", advice_on_space(options, files)))),
    }
}

fn expected_members(record: &TakeoverRecord, is_tls: bool) -> Vec<Member> {
    let mut expected = Vec::new();
    for ((_, address), id) in record.others.iter().zip(&record.ids[1..]) {
        let url = Url { is_tls, address: address.clone() };
        expected.push(Member { id: *id, peer_urls: vec![url.to_string()], ..Member::default() });
    }
    expected
}

fn opener(options: &Options) -> StateOpener {
    let cache_bytes = options.settings.cache_bytes;
    let opener = StateOpener::new(move |opening: &Opening| Store::open(opening, cache_bytes, None));
    match options.memory_bytes {
        Some(bytes) => opener.memory_limit(bytes),
        None => opener,
    }
}

/// What to add to the error of a failed conversion, if the disk is probably too small for it. It is only an estimate, so it
/// must not prevent an attempt: much of etcd's file may be free pages.
fn advice_on_space(options: &Options, files: &EtcdFiles) -> String {
    let database_bytes = File::open(files.database()).and_then(|database| database.len()).unwrap_or(0);
    let needed_bytes = database_bytes * STORE_PERCENT / 100 + STORE_OVERHEAD_BYTES;
    let free_bytes = fs::free_space(&options.data);
    if free_bytes >= needed_bytes {
        return String::new();
    }
    format!(
        ". The conversion may need {} MiB of free space, and the disk has {} MiB. If that is the cause, free some space, and \
         start the member again. etcd's files are unchanged",
        needed_bytes.div_ceil(1 << 20),
        free_bytes >> 20
    )
}
