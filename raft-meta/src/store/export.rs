//! Exports a view as an etcd database, step by step. `import` describes the buckets.
//!
//! etcd ignores our extra bucket `raft-meta`, whose key `origin` holds a [`BackupOrigin`] as text.

use bytes::Bytes;
use openraft_node::{BackupOrigin, StateError};
use prost::Message;

use super::bolt_writer::{BoltWriter, Element, Shape};
use super::rows::{self, LEASES, Place, ROLES, USERS, number_key};
use super::{Lease, User, View};
use crate::api::KeyValue;

pub(super) const OWN_BUCKET: &str = "raft-meta";
pub(super) const ORIGIN: &str = "origin";
/// etcd fills this bucket when it restores a file.
pub(super) const MEMBERS: &str = "members";
const BUCKETS: [&str; 11] = [
    "key",
    "lease",
    "authUsers",
    "authRoles",
    "auth",
    "meta",
    OWN_BUCKET,
    "alarm",
    "cluster",
    MEMBERS,
    "members_removed",
];
/// A step ends with the first node that brings its output to this size.
const STEP_BYTES: usize = 1 << 20;

type Elements<'a> = Box<dyn Iterator<Item = Result<Element, StateError>> + 'a>;

/// The file begins with its length and its root, so the view is read twice. The first pass only adds up lengths.
pub(crate) struct Export {
    origin: BackupOrigin,
    writer: BoltWriter,
    /// Known after the first pass.
    shape: Option<Shape>,
    /// The index in [`BUCKETS`] at which the next step starts.
    next_bucket: usize,
    /// The key at which it starts, or empty for the start of the bucket.
    next_key: Vec<u8>,
}

impl Export {
    pub(crate) fn new(origin: BackupOrigin) -> Self {
        Self { origin, writer: BoltWriter::measuring(), shape: None, next_bucket: 0, next_key: Vec::new() }
    }

    /// How many bytes later steps will return. It is known before the first byte.
    pub(crate) fn bytes_left(&self) -> Option<u64> {
        Some(self.shape?.bytes().saturating_sub(self.writer.taken_bytes()))
    }

    /// Returns the next bytes of the file, or nothing during the first pass. Every call must get the same view,
    /// and there must be no call after the last byte.
    pub(crate) fn step(&mut self, view: &View) -> Result<Vec<u8>, StateError> {
        let ended = self.advance(view)?;
        let written = self.writer.take();
        match (self.shape, ended) {
            (Some(first), Some(second)) if first != second => {
                Err(StateError::new("two passes over the same view found different rows"))
            }
            (Some(_), _) => Ok(written),
            (None, None) => Ok(Vec::new()),
            (None, Some(shape)) => {
                self.shape = Some(shape);
                self.writer = BoltWriter::new(shape);
                self.next_bucket = 0;
                self.next_key = Vec::new();
                Ok(Vec::new())
            }
        }
    }

    /// Returns the shape at the end of a pass.
    fn advance(&mut self, view: &View) -> Result<Option<Shape>, StateError> {
        while let Some(bucket) = BUCKETS.get(self.next_bucket) {
            for element in self.elements(view, bucket, &self.next_key)? {
                let (key, value) = element?;
                if self.writer.ready_bytes() >= STEP_BYTES {
                    self.next_key = key;
                    return Ok(None);
                }
                self.writer.put(key, value);
            }
            self.writer.end_bucket(bucket);
            self.next_bucket += 1;
            self.next_key = Vec::new();
        }
        Ok(Some(self.writer.end()))
    }

    /// The elements of a bucket, starting at the key `from`, or at the beginning if that is empty.
    fn elements<'a>(&self, view: &'a View, bucket: &str, from: &[u8]) -> Result<Elements<'a>, StateError> {
        let head = view.head();
        let last = self.origin.last_log_id();
        let pairs = match bucket {
            "key" => return events(view, from),
            "lease" => return Ok(leases(view, from)),
            "authUsers" => {
                return Ok(Box::new(view.tables.range(USERS, from.to_vec()..).map(|row| {
                    let (name, user) = row?;
                    Ok((name, User { password_set_at: 0, ..rows::decode(user)? }.encode_to_vec().into()))
                })));
            }
            "authRoles" => {
                return Ok(Box::new(
                    view.tables
                        .range(ROLES, from.to_vec()..)
                        .map(|row| Ok(row.map(|(name, role)| (name, role.into()))?)),
                ));
            }
            "auth" => vec![
                ("authEnabled", vec![u8::from(head.auth_enabled_at.is_some())]),
                ("authRevision", big_endian(head.auth_revision_of_etcd())),
            ],
            "meta" => {
                // etcd 3.6.0 to 3.6.4 detect the schema by this key. A restore takes the voters from its flags.
                let no_voters = br#"{"auto_leave":false}"#.to_vec();
                let mut pairs = vec![("confState", no_voters), ("consistent_index", big_endian(last.index))];
                // etcd deletes the versions that the sweep has not reached at its own next compaction.
                if head.compacted >= 0 {
                    let names = ["finishedCompactRev", "scheduledCompactRev"];
                    pairs.extend(names.map(|name| (name, name_of((head.compacted, 0)))));
                }
                pairs.push(("term", big_endian(last.leader_id.term)));
                pairs
            }
            OWN_BUCKET => vec![(ORIGIN, self.origin.to_string().into_bytes())],
            _ => Vec::new(),
        };
        let rest: Vec<_> = pairs.into_iter().filter(|(key, _)| key.as_bytes() >= from).collect();
        Ok(Box::new(rest.into_iter().map(|(key, value)| Ok((key.into(), value.into())))))
    }
}

fn big_endian(number: u64) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn name_of((revision, position): Place) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &u64::from(position).to_be_bytes()].concat()
}

fn events<'a>(view: &'a View, from: &[u8]) -> Result<Elements<'a>, StateError> {
    let from = match from {
        [] => (i64::MIN, 0),
        name => (i64::from_be_bytes(name[..8].try_into()?), u32::from_be_bytes(name[13..17].try_into()?)),
    };
    let events = view.keys().encoded_events(from).map(|event| {
        let (place, encoded) = event?;
        let kv = KeyValue::decode(encoded.clone())?;
        Ok(match kv.version {
            0 => (
                [&name_of(place)[..], b"t"].concat(),
                KeyValue { key: kv.key, ..KeyValue::default() }.encode_to_vec().into(),
            ),
            _ => (name_of(place), encoded),
        })
    });
    // etcd takes its revision from the last row. If the current revision has no event, add a row without a
    // value, as `--bump-revision` does.
    let last = (view.head().revision, 0);
    let is_bumped = last.0 > 1 && view.keys().events(last).next().transpose()?.is_none();
    Ok(Box::new(events.chain(is_bumped.then(|| Ok((name_of(last), Bytes::new()))))))
}

/// The leases in the order of their big-endian ids, which puts negative ids last.
fn leases<'a>(view: &'a View, from: &[u8]) -> Elements<'a> {
    let from = from.first_chunk().map_or(0, |id| i64::from_be_bytes(*id));
    let ranges = if from >= 0 { vec![(from, i64::MAX), (i64::MIN, -1)] } else { vec![(from, -1)] };
    let all = ranges
        .into_iter()
        .flat_map(|(first, last)| view.tables.range(LEASES, number_key(first)..=number_key(last)));
    Box::new(all.map(|row| {
        // etcd reads the third field as the remaining time. Without it, a lease gets its full time to live.
        let lease = Lease { renewed: 0, ..rows::decode(row?.1)? };
        Ok((lease.id.to_be_bytes().into(), lease.encode_to_vec().into()))
    }))
}
