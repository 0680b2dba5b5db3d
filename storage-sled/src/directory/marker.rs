//! The marker: a small text file that says which node and cluster the directory belongs to. This crate reads
//! it before sled opens any file, and an operator can read it with `cat`.
//!
//! The marker of a new directory is written twice. `state: creating` is written before any other file: if the
//! creation is interrupted, the next start removes what is there and starts over. `state: complete` is written
//! once the identity is durable in the database. From then on, a database without this identity is corrupt, and
//! is not recreated. The last line is a checksum, because a corrupt marker that reads as `creating` would
//! destroy the data.
//!
//! `state: recovering` means that the directory is being turned into a new cluster (see `recovery`). No node
//! starts on it in that state, whether of this release or an earlier one.

use std::io::{self, ErrorKind};
use std::path::Path;

use openraft_adapters::engine::{ClusterId, ClusterVersion, StoreId};
use openraft_adapters::system::fs;

use super::disk::Disk;
use super::error::OpenError;
use super::files;
use super::names::{self, LOCK_FILE, MARKER, NEW_MARKER, RESTORE, SHARED};
use super::sharing::is_remnant_of_store;

/// The format of a directory as release 0.1.0 writes it.
pub(crate) const FIRST_FORMAT: u32 = 3;
/// The first format that keeps logs in segments. Format 4 keeps them in sled like format 3, but its memberships
/// can state the cluster version.
pub(crate) const SEGMENTS: u32 = 5;
/// The format in which the snapshots are in files, too. Release 0.2.0 writes it.
pub(crate) const SNAPSHOT_FILES: u32 = 6;
/// The first format in which sled and the log have high-water marks.
pub(crate) const HIGH_WATER_MARKS: u32 = 7;
/// The format of the fictitious next release, for upgrade tests.
#[cfg(feature = "next-release")]
const MADE_UP: u32 = 1000;

/// Whether this release can open a directory of this format. The caller checks that it is not too old.
fn is_known(format: u32) -> bool {
    format <= HIGH_WATER_MARKS || format == format_for(ClusterVersion::NEWEST)
}

/// The oldest format that a running node may have in a cluster of this version. Data that an earlier release
/// does not understand is written only when the cluster has reached this version. From then on, the marker
/// keeps the earlier release from opening the directory.
#[cfg_attr(
    not(feature = "next-release"),
    expect(unused_variables, reason = "all versions so far have one format")
)]
const fn format_for(version: ClusterVersion) -> u32 {
    #[cfg(feature = "next-release")]
    if version.0 >= ClusterVersion::MADE_UP.0 {
        return MADE_UP;
    }
    SNAPSHOT_FILES
}

const COMPLETE: &str = "complete";
const CREATING: &str = "creating";
const RECOVERING: &str = "recovering";
/// The prefix of the last line, before the checksum.
const CHECKSUM: &str = "checksum: ";
/// What a directory may hold and still count as empty. Some file systems have `lost+found` in the root of an
/// empty disk. `rejoin` is the marker file of a node that is being replaced.
pub(crate) const ALLOWED_WITHOUT_STORE: [&str; 6] =
    [LOCK_FILE, NEW_MARKER, names::BALLAST, "lost+found", "rejoin", "rejoin.new"];

/// `content`, followed by the line with its checksum.
pub(crate) fn sealed(content: &str) -> String {
    [content, CHECKSUM, &checksum(content)].concat()
}

/// The CRC-32 of `content` in hexadecimal, and the end of the line.
fn checksum(content: &str) -> String {
    format!("{:08x}\n", crc32fast::hash(content.as_bytes()))
}

fn matches_checksum(text: &str) -> bool {
    text.rsplit_once(CHECKSUM).is_some_and(|(content, stated)| stated == checksum(content))
}

/// Whether the format line is corrupt: `text` would match its checksum with a known format instead of `stated`.
fn has_changed_format(text: &str, stated: &str) -> bool {
    let stated = format!("format: {stated}\n");
    (FIRST_FORMAT..=HIGH_WATER_MARKS)
        .any(|known| matches_checksum(&text.replacen(&stated, &format!("format: {known}\n"), 1)))
}

/// The state of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The store is being created. No caller has used it yet.
    Creating,
    Complete,
    /// The directory is getting a new identity.
    Recovering(NextIdentity),
}

/// The new identity that a recovery gives a directory. The ids are random. The marker stores them, so that an
/// interrupted recovery resumes with the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextIdentity {
    pub(crate) store_id: StoreId,
    pub(crate) cluster_id: ClusterId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) format: u32,
    pub(crate) stage: Stage,
    /// The node id as text.
    pub(crate) node: String,
    /// The cluster's name, quoted and escaped.
    pub(crate) cluster: String,
    /// The store id in hexadecimal.
    pub(crate) store: String,
    /// sled's segment size in bytes, which cannot change once there is data.
    pub(crate) segment_size: usize,
}

/// Why a text is not a valid marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MarkerError {
    Damaged(String),
    /// It states this format, which is newer than this release knows.
    Newer(u32),
    /// It states this format, which is older than release 0.1.0.
    Older(u32),
}

impl MarkerError {
    fn into_open_error(self, dir: &Path) -> OpenError {
        let dir = dir.to_owned();
        match self {
            Self::Damaged(reason) => OpenError::damaged(&dir, reason),
            Self::Newer(found) => OpenError::Newer { dir, found, known: HIGH_WATER_MARKS },
            Self::Older(found) => OpenError::Older { dir, found, known: FIRST_FORMAT },
        }
    }
}

fn corrupt_marker(problem: &str) -> MarkerError {
    MarkerError::Damaged(format!("the file {MARKER} {problem}"))
}

/// The text of a marker file, read as `name: value` lines.
struct Fields<'a>(&'a str);

impl Fields<'_> {
    fn value(&self, name: &str) -> Result<String, MarkerError> {
        self.0
            .split('\n')
            .filter_map(|line| line.split_once(": "))
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value.to_owned())
            .ok_or_else(|| corrupt_marker(&format!("has no {name:?} line")))
    }

    fn number(&self, name: &str) -> Result<u32, MarkerError> {
        let value = self.value(name)?;
        value.parse().map_err(|_| corrupt_marker(&format!("has an invalid number in its {name:?} line")))
    }

    fn id(&self, name: &str) -> Result<u128, MarkerError> {
        u128::from_str_radix(&self.value(name)?, 16)
            .map_err(|_| corrupt_marker(&format!("has an invalid id in its {name:?} line")))
    }
}

impl Marker {
    /// Reads the marker of `dir`. Returns `None` if the directory holds no store and one may be created in it.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, OpenError> {
        let bytes = match fs::read_uncached(&dir.join(MARKER)) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == ErrorKind::NotFound => return Self::check_empty(dir),
            Err(e) => return Err(OpenError::io(dir, format!("reading {MARKER}"), e)),
        };
        // Invalid UTF-8 is corruption, which the checksum detects.
        Self::parse(&String::from_utf8_lossy(&bytes)).map(Some).map_err(|error| error.into_open_error(dir))
    }

    /// Like [`read`](Self::read), but also returns `None` if `dir` does not exist.
    pub(crate) fn read_if_dir_exists(dir: &Path) -> Result<Option<Self>, OpenError> {
        if fs::exists(dir) { Self::read(dir) } else { Ok(None) }
    }

    /// Reads the marker from the content of its file.
    pub(crate) fn parse(text: &str) -> Result<Self, MarkerError> {
        let fields = Fields(text);
        let format = fields.number("format")?;
        let whole = matches_checksum(text);
        // Another release may seal its marker differently, so a wrong checksum alone does not prove corruption.
        if whole || !has_changed_format(text, &fields.value("format")?) {
            if !is_known(format) {
                return Err(MarkerError::Newer(format));
            }
            if format < FIRST_FORMAT {
                return Err(MarkerError::Older(format));
            }
        }
        // A wrong state or segment size could destroy the database, so check the checksum before using them.
        if !whole {
            return Err(corrupt_marker("does not match its checksum"));
        }
        let stage = match fields.value("state")?.as_str() {
            CREATING => Stage::Creating,
            COMPLETE => Stage::Complete,
            RECOVERING => Stage::Recovering(NextIdentity {
                store_id: StoreId(fields.id("next-store")?),
                cluster_id: ClusterId(fields.id("next-cluster")?),
            }),
            state => return Err(corrupt_marker(&format!("has the unknown state {state:?}"))),
        };
        Ok(Self {
            format,
            stage,
            node: fields.value("node")?,
            cluster: fields.value("cluster")?,
            store: fields.value("store")?,
            segment_size: fields.number("segment-size")? as usize,
        })
    }

    fn check_empty(dir: &Path) -> Result<Option<Self>, OpenError> {
        Self::check_empty_ignoring(dir, None)
    }

    /// Returns `Ok(None)` if a store may be created in `dir`, disregarding the file `ignored`.
    pub(super) fn check_empty_ignoring(dir: &Path, ignored: Option<&str>) -> Result<Option<Self>, OpenError> {
        let listed = files::list(dir, |_| true).map_err(|e| OpenError::io(dir, "listing it", e))?;
        let names = listed.iter().filter_map(|path| Some(path.file_name()?.to_string_lossy()));
        let names: Vec<_> = names.filter(|name| Some(&**name) != ignored).collect();
        if names.iter().any(|name| names::is_being_set_aside(name)) {
            return Ok(None);
        }
        // If a store was set aside here, the application may have left its own files.
        let had_store = names.iter().any(|name| names::is_set_aside(name));
        let is_shared = names.iter().any(|name| name == SHARED);
        let foreign = names.iter().map(|name| name.as_ref()).filter(|&name| match (had_store, is_shared) {
            (true, _) => is_remnant_of_store(name) && name != names::FENCED_STATES,
            (false, true) => is_remnant_of_store(name),
            (false, false) => !ALLOWED_WITHOUT_STORE.contains(&name),
        });
        // The advice depends on the name, so prefer an unfinished restore, and then a file of a store.
        match foreign.min_by_key(|&name| (name != RESTORE, !names::belongs_to_store(name))) {
            Some(name) => Err(OpenError::Foreign { dir: dir.to_owned(), found: name.to_owned() }),
            None => Ok(None),
        }
    }

    /// The content of the file.
    pub(crate) fn text(&self) -> String {
        let (state, next) = match self.stage {
            Stage::Creating => (CREATING, String::new()),
            Stage::Complete => (COMPLETE, String::new()),
            Stage::Recovering(NextIdentity { store_id, cluster_id }) => {
                (RECOVERING, format!("next-store: {store_id}\nnext-cluster: {cluster_id}\n"))
            }
        };
        sealed(&format!(
            "This directory is the store of one Raft node. Do not edit or copy it while the node runs.\n\
             format: {}\nstate: {state}\nnode: {}\ncluster: {}\nstore: {}\nsegment-size: {}\n{next}",
            self.format, self.node, self.cluster, self.store, self.segment_size,
        ))
    }

    /// The marker that this directory needs before a node writes data of this cluster version, or `None` if the
    /// current marker is sufficient.
    pub(crate) fn raised_for(&self, version: ClusterVersion) -> Option<Self> {
        let format = format_for(version);
        (format > self.format).then(|| Self { format, ..self.clone() })
    }

    /// Replaces the marker atomically. The new one is durable when this returns.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
        self.write_and_rename(disk, dir).map_err(|e| OpenError::io(dir, format!("writing {MARKER}"), e))
    }

    fn write_and_rename(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let old = dir.join(MARKER);
        let new = dir.join(NEW_MARKER);
        let mut file = disk.create(&new, Some(&old))?;
        file.write_at(self.text().as_bytes(), 0)?;
        file.sync_all()?;
        disk.rename(&new, &old)?;
        disk.sync_dir(dir)
    }
}

#[cfg(test)]
impl Marker {
    /// The marker of node 1 in the cluster "shop".
    pub(crate) fn sample(segment_size: usize) -> Self {
        Self {
            format: FIRST_FORMAT,
            stage: Stage::Complete,
            node: "1".to_owned(),
            cluster: "\"shop\"".to_owned(),
            store: "0".to_owned(),
            segment_size,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_that_is_no_text_is_called_damage() {
        let (dir, text) = (tempfile::tempdir().unwrap(), Marker::sample(8 << 20).text());
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 0x80;
            std::fs::write(dir.path().join(MARKER), bytes).unwrap();
            let read = Marker::read(dir.path());
            assert!(matches!(read, Err(OpenError::Damaged { .. })), "byte {at}: {read:?}");
        }
    }

    #[test]
    fn a_changed_digit_of_the_format_is_damage_and_not_another_release() {
        let text = Marker::sample(8 << 20).text();
        for digit in (0..=9).filter(|digit| *digit != FIRST_FORMAT) {
            let parsed = Marker::parse(&text.replace("format: 3", &format!("format: {digit}")));
            assert!(matches!(parsed, Err(MarkerError::Damaged(_))), "{digit}: {parsed:?}");
        }
        assert_eq!(Marker::parse("format: 9\nsealed: in another way\n"), Err(MarkerError::Newer(9)));
    }

    #[test]
    fn without_a_marker_the_name_that_says_most_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a-note", names::BLOBS, RESTORE] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            let read = Marker::read(dir.path());
            assert!(matches!(&read, Err(OpenError::Foreign { found, .. }) if found == name), "{read:?}");
        }
    }

    #[test]
    fn an_unknown_state_is_damage_and_not_an_interrupted_creation() {
        let text = Marker::sample(8 << 20).text();
        let (content, _) = text.split_once(CHECKSUM).expect("its last line");
        let parsed = Marker::parse(&sealed(&content.replace("state: complete", "state: completed")));
        assert!(
            matches!(&parsed, Err(MarkerError::Damaged(what)) if what.contains("completed")),
            "{parsed:?}"
        );
    }
}
