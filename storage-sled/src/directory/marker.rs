//! The marker: a small text file that says which node and cluster the directory belongs to. This crate reads
//! it before sled opens any file, and an operator can read it with `cat`.
//!
//! A new directory gets the marker twice. `state: creating` is written before any other file: if the creation
//! is interrupted, the next start removes what is there and begins again. `state: complete` is written when
//! the identity is durable in the database. From then on, a database without this identity is damaged (corrupt), and is
//! not created again. The last line is a checksum, because a damaged marker that reads as `creating` would
//! cost the data.
//!
//! `state: recovering` means that the directory is being turned into a new cluster (`recovery`). No node
//! starts on it then, neither of this release nor of an earlier one.

use std::io::ErrorKind;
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
/// The format in which the logs are in segments. Format 4, between the two, had them in sled as format 3, and
/// memberships could state the version of the cluster.
pub(crate) const SEGMENTS: u32 = 5;
/// The format in which the snapshots are in files, too. Release 0.2.0 writes it.
pub(crate) const SNAPSHOT_FILES: u32 = 6;
/// The format in which sled and the log have evidence of how far they have come.
pub(crate) const HIGH_WATER_MARKS: u32 = 7;
/// The format of the made-up release after this one.
#[cfg(feature = "next-release")]
const MADE_UP: u32 = 1000;

/// Whether this release opens a directory of this format, which is not older than the first one.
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
/// The beginning of the last line, before the checksum.
const CHECKSUM: &str = "checksum: ";
/// What a directory may hold and still count as empty. Some file systems have `lost+found` in the root of an
/// empty disk. `rejoin` is the note of a node that is being replaced.
pub(crate) const ALLOWED_WITHOUT_STORE: [&str; 5] =
    [LOCK_FILE, NEW_MARKER, "lost+found", "rejoin", "rejoin.new"];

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

/// Whether `text` matches its checksum with a known format in the place of the `stated` one.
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

/// The new identity that a recovery gives to a directory. The ids are random. The marker keeps them, so that
/// a recovery that was interrupted continues with the same ones.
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
    fn of(self, dir: &Path) -> OpenError {
        let dir = dir.to_owned();
        match self {
            Self::Damaged(reason) => OpenError::damaged(&dir, reason),
            Self::Newer(found) => OpenError::Newer { dir, found, known: HIGH_WATER_MARKS },
            Self::Older(found) => OpenError::Older { dir, found, known: FIRST_FORMAT },
        }
    }
}

impl Marker {
    /// The marker of `dir`; `None` if the directory holds no store, and one may be created in it.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, OpenError> {
        let bytes = match fs::read_uncached(&dir.join(MARKER)) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == ErrorKind::NotFound => return Self::check_empty(dir),
            Err(e) => return Err(OpenError::io(dir, format!("reading {MARKER}"), e)),
        };
        // Bytes that are no text are damage, which the checksum shows.
        Self::parse(&String::from_utf8_lossy(&bytes)).map(Some).map_err(|error| error.of(dir))
    }

    /// Reads the marker from the content of its file.
    pub(crate) fn parse(text: &str) -> Result<Self, MarkerError> {
        let damaged = |what: String| MarkerError::Damaged(format!("the file {MARKER} {what}"));
        let value = |name: &str| {
            text.split('\n')
                .filter_map(|line| line.split_once(": "))
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.to_owned())
                .ok_or_else(|| damaged(format!("has no {name:?} line")))
        };
        let number = |name: &str| {
            value(name)?
                .parse::<u32>()
                .map_err(|_| damaged(format!("has an invalid number in its {name:?} line")))
        };
        let format = number("format")?;
        let whole = matches_checksum(text);
        // Another release may seal its marker in another way, so a wrong checksum alone shows no damage.
        if whole || !has_changed_format(text, &value("format")?) {
            if !is_known(format) {
                return Err(MarkerError::Newer(format));
            }
            if format < FIRST_FORMAT {
                return Err(MarkerError::Older(format));
            }
        }
        // A wrong state or segment size could destroy the database, so check the checksum before using them.
        if !whole {
            return Err(damaged("does not match its checksum".to_owned()));
        }
        let id = |name: &str| {
            u128::from_str_radix(&value(name)?, 16)
                .map_err(|_| damaged(format!("has an invalid id in its {name:?} line")))
        };
        let stage = match value("state")?.as_str() {
            CREATING => Stage::Creating,
            COMPLETE => Stage::Complete,
            RECOVERING => Stage::Recovering(NextIdentity {
                store_id: StoreId(id("next-store")?),
                cluster_id: ClusterId(id("next-cluster")?),
            }),
            state => return Err(damaged(format!("has the unknown state {state:?}"))),
        };
        Ok(Self {
            format,
            stage,
            node: value("node")?,
            cluster: value("cluster")?,
            store: value("store")?,
            segment_size: number("segment-size")? as usize,
        })
    }

    fn check_empty(dir: &Path) -> Result<Option<Self>, OpenError> {
        Self::check_empty_ignoring(dir, None)
    }

    /// Fails unless a store may be created in `dir`, apart from the file `ignored`.
    pub(super) fn check_empty_ignoring(dir: &Path, ignored: Option<&str>) -> Result<Option<Self>, OpenError> {
        let listed = files::list(dir, |_| true).map_err(|e| OpenError::io(dir, "listing it", e))?;
        let names = listed.iter().filter_map(|path| Some(path.file_name()?.to_string_lossy()));
        let names: Vec<_> = names.filter(|name| Some(&**name) != ignored).collect();
        if names.iter().any(|name| names::is_being_set_aside(name)) {
            return Ok(None);
        }
        // Where a store was set aside, the application may have left its own files.
        let had_store = names.iter().any(|name| names::is_set_aside(name));
        let is_shared = names.iter().any(|name| name == SHARED);
        let is_foreign = |name: &str| match (had_store, is_shared) {
            (true, _) => is_remnant_of_store(name) && name != names::FENCED_STATES,
            (false, true) => is_remnant_of_store(name),
            (false, false) => !ALLOWED_WITHOUT_STORE.contains(&name),
        };
        // The advice depends on the name. `false` comes before `true`.
        let foreign = names.iter().filter(|name| is_foreign(name));
        match foreign.min_by_key(|name| (**name != RESTORE, !names::belongs_to_store(name))) {
            Some(name) => Err(OpenError::Foreign { dir: dir.to_owned(), found: name.to_string() }),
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

    /// The marker that this directory needs before a node writes data of a cluster with this version; `None`
    /// if the present marker is enough.
    pub(crate) fn raised_for(&self, version: ClusterVersion) -> Option<Self> {
        let format = format_for(version);
        (format > self.format).then(|| Self { format, ..self.clone() })
    }

    /// Replaces the marker atomically. The new one is durable when this returns.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
        let (old, new) = (dir.join(MARKER), dir.join(NEW_MARKER));
        let write = || {
            let mut file = disk.create(&new, Some(&old))?;
            file.write_at(self.text().as_bytes(), 0)?;
            file.sync_all()?;
            disk.rename(&new, &old)?;
            disk.sync_dir(dir)
        };
        write().map_err(|e| OpenError::io(dir, format!("writing {MARKER}"), e))
    }
}

#[cfg(test)]
impl Marker {
    /// The marker of node 1 in the cluster "shop".
    pub(crate) fn sample(segment_size: usize) -> Self {
        let (node, cluster, store) = ("1".to_owned(), "\"shop\"".to_owned(), "0".to_owned());
        Self { format: FIRST_FORMAT, stage: Stage::Complete, node, cluster, store, segment_size }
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
