//! Checks the files that a member's directory may contain besides its store.
//!
//! Installers keep files there, and etcd's may remain after an import. But a member that started empty where
//! data was expected would serve an empty cluster, or vote as if it had never voted. So a directory without a
//! store is refused if it shows any sign of such data.

use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use openraft_ctl::exit::Failure;
use openraft_node::adapters::IdentityStore;
use openraft_node::adapters::system::fs::{self, Entry, File};
use openraft_node::storage_sled::{OpenError, SledStore, is_remnant_of_store, owner_of, share_directory};
use openraft_node::{ClusterId, NodeTypes};
use sha2::{Digest, Sha256};

use super::etcd_files::EtcdFiles;
use super::takeover::Takeover;
use crate::store::Store;

// The next four names are defined by the library.
/// The file that makes a directory a store.
const MARKER: &str = "openraft-store";
/// Where a restore builds a store.
const UNFINISHED_RESTORE: &str = "unfinished-restore";
/// Marks a member that is being replaced.
const REJOIN: &str = "rejoin";
/// The name prefix of a store that has been set aside.
const SET_ASIDE: &str = "set-aside-";
/// Marker files that describe a store without being part of it. They remain when it is set aside.
const SIDE_FILES: [&str; 3] = ["twin", "bump-revision", "replaced-by"];
/// A digest of etcd's database at the time when the store replaced it. If etcd is still running, an import
/// leaves this file empty, and the first start fills it.
const ETCD_LEFT: &str = "etcd-left";
/// Every etcd commit changes one of the first two pages, and no system has pages larger than 64 KiB.
const META_PAGES_BYTES: u64 = 2 << 16;

/// The sorted names in a directory.
struct Listing(Vec<String>);

impl Listing {
    /// Empty if there is no such directory.
    fn of(data: &Path) -> Result<Self, Failure> {
        let listed = if_found(fs::list(data))
            .map_err(|error| Failure::error(format!("{} cannot be listed: {error}", data.display())))?;
        let names = listed.iter().flatten().filter_map(|path| path.file_name());
        Ok(Self(names.map(|name| name.to_string_lossy().into_owned()).collect()))
    }

    fn find(&self, matches: impl Fn(&str) -> bool) -> Option<&str> {
        self.0.iter().map(String::as_str).find(|name| matches(name))
    }

    fn has(&self, wanted: &str) -> bool {
        self.find(|name| name == wanted).is_some()
    }

    /// Whether the member stopped between setting its old store aside and creating a new one. The library
    /// resumes from there.
    fn is_being_replaced(&self) -> bool {
        self.find(|name| name.starts_with(SET_ASIDE) && (self.has(REJOIN) || name.ends_with(".part")))
            .is_some()
    }
}

fn refuse(data: &Path, problem: &str) -> Result<(), Failure> {
    Err(Failure::error(format!("{} {problem}. Nothing was changed", data.display())))
}

fn unusable(data: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("{} cannot be used: {error}", data.display()))
}

/// Checks `data` before a member starts on it, and allows a store to be created among an installer's files.
/// If it refuses the directory, it has written nothing.
pub(super) fn prepare(data: &Path, takeover: Option<&Takeover>, omits_marker: bool) -> Result<(), Failure> {
    let listing = Listing::of(data)?;
    let shown = data.display();
    let etcd_files = EtcdFiles::of(data);
    if takeover.is_some_and(|takeover| {
        listing.has(MARKER) || listing.has(UNFINISHED_RESTORE) && takeover.is_converting()
    }) {
        return Ok(());
    }
    if listing.has(MARKER) {
        return match is_newer_than_etcd(data) {
            Ok(true) => etcd_files.supersede(),
            Ok(false) if etcd_files.is_fresh_restore() => refuse(
                data,
                "has a store, and a restore of etcd in member/. To start from that restore, move everything except \
                 member/ out of the directory. To keep the store, move member/ away",
            ),
            Ok(false) => Err(Failure::error(format!(
                "{shown} has a store, but etcd has since written to member/, so the store may be missing \
                 writes. To keep etcd's data, save an etcd snapshot, move the other files aside on every \
                 member, and repeat `raft-meta import` on one of them. To keep the store, move member/ away. \
                 Nothing was changed"
            ))),
            Err(error) => {
                Err(Failure::error(format!("{shown} cannot be compared with etcd's data in it: {error}")))
            }
        };
    }
    if listing.is_being_replaced() {
        return Ok(());
    }
    if listing.has(UNFINISHED_RESTORE) {
        return refuse(data, "has an unfinished restore: repeat `raft-meta import` or `raft-meta restore`");
    }
    let had_store = listing.find(|name| name.starts_with(SET_ASIDE)).is_some();
    if let Some(name) =
        listing.find(|name| is_remnant_of_store(name) || !had_store && SIDE_FILES.contains(&name))
    {
        return refuse(
            data,
            &format!(
                "is not empty: it has remains of a store (found {name:?}), but the file {MARKER} is missing. \
                 Move them aside, then join a running cluster or create one with `raft-meta import` or \
                 `raft-meta restore`"
            ),
        );
    }
    let has_etcd_member = is_dir(etcd_files.path()) && !etcd_files.is_made_by_member(omits_marker);
    if takeover.is_none() && (has_etcd_member || is_dir(&data.join("proxy"))) {
        return refuse(
            data,
            "is an etcd data directory, and not one that `etcdutl snapshot restore` has just finished: newer \
             writes may be in its log, or elsewhere. Save an etcd snapshot and pass it to `raft-meta import`, which can \
             write into this directory. To join a running cluster, move etcd's files aside or use another --data-dir",
        );
    }
    if let Some(name) = listing.find(|name| !name.starts_with(SET_ASIDE) && has_store(&data.join(name))) {
        return refuse(
            data,
            &format!(
                "has no store, but its subdirectory {name:?} has one. Use that as --data-dir, or move it away to \
                 start empty. `raft-meta import` and `raft-meta restore` write the store directly into the \
                 directory that you pass them"
            ),
        );
    }
    share_if_used(data)
}

/// Whether a member that starts on `data` has yet to bootstrap or join its first cluster. If the store cannot
/// be read, the start reports that instead.
pub(super) fn is_new(data: &Path) -> bool {
    !fs::exists(&data.join(REJOIN)) && (!has_store(data) || matches!(cluster_of(data), Ok(None)))
}

pub(super) fn has_store(data: &Path) -> bool {
    fs::exists(&data.join(MARKER))
}

fn is_dir(path: &Path) -> bool {
    matches!(fs::entry(path), Ok(Entry::Dir))
}

/// Whether raft-meta has a store in `data`, or any sign of an earlier one.
pub(super) fn has_had_store(data: &Path) -> bool {
    let Ok(listing) = Listing::of(data) else { return false };
    let signs = [MARKER, ETCD_LEFT, REJOIN, super::origin::FILE];
    listing.find(|name| signs.contains(&name) || name.starts_with(SET_ASIDE)).is_some()
}

/// How many members the store in `data` knows.
pub(super) async fn member_count(data: &Path) -> Option<usize> {
    let store = SledStore::<NodeTypes<Store>>::open_read_only(data).ok()?;
    Some(store.membership(0).await.ok()?.membership.nodes().len())
}

/// Removes what an interrupted conversion has left in a directory without a store.
pub(super) fn remove_unfinished_restore(data: &Path) -> Result<(), Failure> {
    let listing = Listing::of(data)?;
    if !listing.has(UNFINISHED_RESTORE) {
        return Ok(());
    }
    let moved = listing.0.iter().filter(|name| is_remnant_of_store(name) && *name != UNFINISHED_RESTORE);
    for name in moved.map(String::as_str).chain([UNFINISHED_RESTORE]) {
        let path = data.join(name);
        let removed = if is_dir(&path) { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(|error| unusable(data, &error))?;
    }
    Ok(())
}

/// Fails if `former`, where release 0.4.0 kept this member's data, has a store that a start on `data` would
/// abandon.
pub(super) fn check_former(data: &Path, former: &Path) -> Result<(), Failure> {
    let is_same =
        data.canonicalize().is_ok_and(|data| former.canonicalize().is_ok_and(|former| data == former));
    if is_same || ![MARKER, REJOIN].iter().any(|name| former.join(name).exists()) {
        return Ok(());
    }
    let [data, former] =
        [data, former].map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()));
    let data = data.display();
    let former = former.display();
    Err(Failure::error(format!(
        "the configuration file puts the data in {data}, but there is a store in {former}, which release 0.4.0 used \
         because it ignored how data-dir or name is written. To keep that store, set `data-dir: {former}`. To use \
         {data} instead, move {former} there or aside. Nothing was changed"
    )))
}

/// The cluster that the store in `data` belongs to, if it has bootstrapped or joined one.
pub(super) fn cluster_of(data: &Path) -> Result<Option<ClusterId>, OpenError> {
    SledStore::<NodeTypes<Store>>::open_read_only(data).map(|store| store.identity().cluster_id)
}

/// Whether etcd has not run in `data` since raft-meta replaced it.
fn is_newer_than_etcd(data: &Path) -> io::Result<bool> {
    let marker = data.join(ETCD_LEFT);
    let files = EtcdFiles::of(data);
    if !files.has_database() {
        // Any database that appears later is newer than the store.
        if fs::exists(&marker) {
            fs::remove_file(&marker)?;
        }
        return Ok(true);
    }
    let digest = digest_of(&files)?;
    match if_found(fs::read(&marker))? {
        Some(recorded) if recorded.is_empty() => write_atomically(data, ETCD_LEFT, &digest)?,
        Some(recorded) if recorded == digest => {}
        _ => return Ok(false),
    }
    tracing::warn!(
        "{} still contains etcd's data in member/, which is neither used nor updated",
        data.display()
    );
    Ok(true)
}

fn digest_of(files: &EtcdFiles) -> io::Result<Vec<u8>> {
    let mut beginning = Vec::new();
    File::open(files.database())?.take(META_PAGES_BYTES).read_to_end(&mut beginning)?;
    Ok(Sha256::digest(beginning).to_vec())
}

pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

/// Replaces the file `name` in `data`, atomically and durably.
pub(super) fn write_atomically(data: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let path = data.join(name);
    let unfinished = path.with_extension("part");
    let mut file = File::create(&unfinished)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&unfinished, &path)?;
    fs::sync_dir(data)
}

/// Runs `restore` after preparing `data` so that the new store replaces etcd's data there. If it fails, the
/// marker files that were added are removed again. Call this after [`check_target`].
pub(super) async fn taking_over<T>(
    data: &Path,
    restore: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let before = Listing::of(data)?;
    take_over(data)?;
    let mut markers = Listing::of(data)?.0;
    markers.retain(|name| !before.has(name));
    let restored = restore.await;
    if restored.is_err() && !has_store(data) {
        for name in &markers {
            // Without a store, a leftover marker has no effect.
            drop(fs::remove_file(&data.join(name)));
        }
    }
    restored
}

fn take_over(data: &Path) -> Result<(), Failure> {
    record_etcd_digest(data).map_err(|error| unusable(data, &error))?;
    share_if_used(data)
}

/// Writes [`ETCD_LEFT`] if `data` contains an etcd database.
fn record_etcd_digest(data: &Path) -> io::Result<()> {
    let files = EtcdFiles::of(data);
    if !files.has_database() {
        return Ok(());
    }
    let digest = if files.is_in_use() { Vec::new() } else { digest_of(&files)? };
    write_atomically(data, ETCD_LEFT, &digest)
}

/// Creates `data` if it is missing, and allows a store to be created there beside other files. Call this after
/// [`prepare`], and before writing such a file.
pub(super) fn share(data: &Path) -> Result<(), Failure> {
    share_directory(data).map_err(|error| Failure::error(error.to_string()))
}

/// Shares `data` if the library would refuse it because of its files. The library reports any other error later.
fn share_if_used(data: &Path) -> Result<(), Failure> {
    if matches!(owner_of(data), Err(OpenError::Foreign { .. })) { share(data) } else { Ok(()) }
}

/// Fails if `data` has a store or remains of one, so that nothing can be restored there. It writes nothing.
pub(super) fn check_target(data: &Path) -> Result<(), Failure> {
    let listing = Listing::of(data)?;
    // The library knows which files an interrupted restore has left, and removes them.
    let is_retry = listing.has(UNFINISHED_RESTORE);
    let obstacle = listing.find(|name| name == MARKER).or_else(|| {
        listing.find(|name| SIDE_FILES.contains(&name) || !is_retry && is_remnant_of_store(name))
    });
    match obstacle {
        None => Ok(()),
        Some(name) => Err(Failure::error(format!(
            "{} is not empty: it has a store, or remains of one (found {name:?}). Move the old files aside \
             first, or use another directory",
            data.display()
        ))),
    }
}
