//! Converts an etcd database to a snapshot of this store, preserving revisions, leases, users and roles.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | a revision, `_`, the position in it, and `t` for a deletion | a `KeyValue`; of a deletion only its key |
//! | `lease` | the id | id and time to live |
//! | `authUsers`, `authRoles` | the name | a `User`, a `Role` |
//! | `auth` | `authEnabled`, `authRevision` | one byte; a number |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev`, `term` | a revision with its position; a number |
//! | `meta` | `storageVersion` | such as `3.6.0`; earlier releases have none |
//!
//! Numbers have eight bytes, and are big-endian. Members and alarms belong to the old cluster, and are left out.

use std::io::{Read, Seek, Write};

use bytes::Bytes;
use openraft_node::{BackupOrigin, StateError};
use prost::Message;
use sha2::{Digest, Sha256};

use super::bolt::{Bolt, is_bolt};
use super::export::{MEMBERS, ORIGIN, OWN_BUCKET};
use super::head::FORMAT_WITH_ACCOUNTS;
use super::rows::Place;
use super::snapshot::{Content, Row, write_rows};
use super::{Head, Lease, Role, User};
use crate::api::{AlarmMember, AlarmType, KeyValue, Member};

const STORAGE_VERSIONS: [&str; 3] = ["3.5.", "3.6.", "3.7."];

/// An open etcd database.
pub struct Import<R> {
    bolt: Bolt<R>,
}

/// A summary of an imported database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Imported {
    pub revision: i64,
    /// The oldest revision that can be read, or -1.
    pub compacted: i64,
    pub versions: u64,
    pub leases: usize,
    pub users: usize,
    pub roles: usize,
    pub has_authentication: bool,
    /// Whether etcd had raised the `CORRUPT` alarm because its members diverged.
    pub is_marked_corrupt: bool,
}

fn invalid(what: &str) -> StateError {
    StateError::new(format!("it is not a valid etcd v3 database: {what}"))
}

fn number(bytes: &[u8]) -> Result<i64, StateError> {
    let number = bytes.first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
    number.filter(|number| (0..i64::MAX / 2).contains(number)).ok_or_else(|| invalid("a number is not valid"))
}

fn event(name: &[u8], value: Bytes) -> Result<(Place, KeyValue), StateError> {
    let revision = number(name)?;
    let kv = KeyValue::decode(value)?;
    let (position, kv) = match &name[8..] {
        [b'_', position @ .., b't'] if position.len() == 8 => {
            (position, KeyValue { key: kv.key, mod_revision: revision, ..KeyValue::default() })
        }
        [b'_', position @ ..] if position.len() == 8 && kv.mod_revision == revision && kv.version > 0 => {
            (position, kv)
        }
        _ => return Err(invalid("a key version does not match its revision")),
    };
    let position = u32::try_from(number(position)?).ok().filter(|position| *position < u32::MAX);
    Ok(((revision, position.ok_or_else(|| invalid("a revision has too many events"))?), kv))
}

/// `etcdutl snapshot restore --bump-revision` writes a row without a value, which only carries the revision.
/// Returns that revision if this is such a row.
fn bumped_revision(name: &[u8], value: &[u8]) -> Option<i64> {
    if value.is_empty() { number(name).ok() } else { None }
}

impl Import<std::fs::File> {
    /// Whether a file that starts with these 20 bytes is a bbolt database, as etcd's are.
    pub fn recognizes(first: &[u8]) -> bool {
        is_bolt(first)
    }
}

/// Whether the first `bytes` of `file` are a database to which etcd has never applied an entry.
pub(crate) fn is_blank_database(file: impl Read + Seek, bytes: u64) -> Result<bool, StateError> {
    let mut import = Import { bolt: Bolt::open(file, bytes)? };
    let has_keys = import.bolt.bucket("key")?.is_some_and(|mut keys| keys.next().is_some());
    Ok(!has_keys && import.applied_index()? == 0)
}

impl<R: Read + Seek> Import<R> {
    /// Opens the database in the first `bytes` of `file`.
    ///
    /// # Errors
    /// If it is corrupt, or was written by another program or an unknown release of etcd.
    pub fn open(file: R, bytes: u64) -> Result<Self, StateError> {
        let mut bolt = Bolt::open(file, bytes)?;
        for name in ["key", "meta"] {
            bolt.bucket(name)?.ok_or_else(|| invalid(&format!("it has no bucket `{name}`")))?;
        }
        let mut import = Self { bolt };
        match import.value("meta", "storageVersion")? {
            Some(version) if !STORAGE_VERSIONS.iter().any(|known| version.starts_with(known.as_bytes())) => {
                Err(StateError::new(format!(
                    "it has the storage version {:?}, and raft-meta reads only those of etcd 3.7 and earlier. Upgrade raft-meta, or \
                     restore the file and convert it with `etcdutl migrate --target-version 3.7`",
                    String::from_utf8_lossy(&version)
                )))
            }
            _ => Ok(import),
        }
    }

    fn all(&mut self, bucket: &str) -> Result<Vec<(Bytes, Bytes)>, StateError> {
        self.bolt.bucket(bucket)?.into_iter().flatten().collect()
    }

    fn messages<M: Message + Default>(&mut self, bucket: &str) -> Result<Vec<M>, StateError> {
        self.all(bucket)?.into_iter().map(|(_, value)| Ok(M::decode(value)?)).collect()
    }

    fn value(&mut self, bucket: &str, name: &str) -> Result<Option<Bytes>, StateError> {
        Ok(self.all(bucket)?.into_iter().find(|(key, _)| key == name).map(|(_, value)| value))
    }

    fn number(&mut self, bucket: &str, name: &str) -> Result<Option<i64>, StateError> {
        self.value(bucket, name)?.map(|value| number(&value)).transpose()
    }

    /// The term of the last entry that etcd applied, or 0 for releases before 3.5, which do not record it.
    ///
    /// # Errors
    /// If the file is corrupt.
    pub fn term(&mut self) -> Result<u64, StateError> {
        Ok(self.number("meta", "term")?.unwrap_or(0).unsigned_abs())
    }

    /// The origin of a file that raft-meta saved. `None` if etcd saved it, even if that etcd was restored from
    /// one of our files and kept our bucket.
    ///
    /// # Errors
    /// If the file is corrupt, or comes from a cluster that is too new.
    pub fn origin(&mut self) -> Result<Option<BackupOrigin>, StateError> {
        if !self.all(MEMBERS)?.is_empty() {
            return Ok(None);
        }
        self.saved_origin()
    }

    /// The index of the last entry that etcd had applied.
    pub(crate) fn applied_index(&mut self) -> Result<u64, StateError> {
        Ok(self.number("meta", "consistent_index")?.unwrap_or(0).unsigned_abs())
    }

    /// The origin that raft-meta recorded in this file, or in the file from which etcd derived it.
    pub(crate) fn saved_origin(&mut self) -> Result<Option<BackupOrigin>, StateError> {
        self.value(OWN_BUCKET, ORIGIN)?.map(|text| String::from_utf8_lossy(&text).parse()).transpose()
    }

    /// Whether etcd had raised the `CORRUPT` alarm.
    pub(crate) fn is_marked_corrupt(&mut self) -> Result<bool, StateError> {
        let mut alarms =
            self.all("alarm")?.into_iter().filter_map(|(alarm, _)| AlarmMember::decode(alarm).ok());
        Ok(alarms.any(|alarm| alarm.alarm() == AlarmType::Corrupt))
    }

    /// A hash that is the same for all restores of one snapshot, whatever their members and their `--bump-revision`.
    pub(crate) fn fingerprint(&mut self) -> Result<[u8; 32], StateError> {
        let mut hash = Sha256::new();
        for bucket in ["key", "lease", "authUsers", "authRoles", OWN_BUCKET] {
            hash.update(bucket);
            for element in self.bolt.bucket(bucket)?.into_iter().flatten() {
                let (name, value) = element?;
                if bucket == "key" && bumped_revision(&name, &value).is_some() {
                    continue;
                }
                for part in [name, value] {
                    hash.update((part.len() as u64).to_le_bytes());
                    hash.update(part);
                }
            }
        }
        Ok(hash.finalize().into())
    }

    /// Writes the snapshot. If authentication is enabled, `token_key` signs the tokens.
    ///
    /// # Errors
    /// If the file is corrupt, or writing to `out` fails.
    pub fn write(self, token_key: Bytes, out: &mut dyn Write) -> Result<Imported, StateError> {
        self.write_expecting(Vec::new(), token_key, out)
    }

    /// Like [`write`](Self::write), with `members` that were added and have not started yet.
    pub(crate) fn write_expecting(
        mut self,
        members: Vec<Member>,
        token_key: Bytes,
        out: &mut dyn Write,
    ) -> Result<Imported, StateError> {
        // The file has etcd's own count. But one of raft-meta keeps its cluster version, at which a member of release 0.5.0
        // may join, and that would drop the offset.
        let auth_revision_offset = if self.value(OWN_BUCKET, ORIGIN)?.is_none() { 1 } else { 0 };
        let head = Head { token_key, auth_revision_offset, ..Head::first() };
        self.write_with(members, head, out)
    }

    /// Writes the bytes from which restored members compute their digests. These must be the same in every release.
    pub(crate) fn write_for_digest(self, out: &mut dyn Write) -> Result<(), StateError> {
        self.write_with(Vec::new(), Head::first(), out).map(drop)
    }

    /// `base` has the fields of the head that do not come from the file.
    fn write_with(
        mut self,
        members: Vec<Member>,
        base: Head,
        out: &mut dyn Write,
    ) -> Result<Imported, StateError> {
        // The sweep completes a compaction that etcd did not finish.
        let compacted =
            self.number("meta", "scheduledCompactRev")?.max(self.number("meta", "finishedCompactRev")?);
        let auth_revision = self.number("auth", "authRevision")?.unwrap_or(1).unsigned_abs();
        let has_authentication = self.value("auth", "authEnabled")?.is_some_and(|value| value[..] == [1]);
        let mut users: Vec<User> = self.messages("authUsers")?;
        let roles: Vec<Role> = self.messages("authRoles")?;
        for user in &mut users {
            user.roles.sort();
        }
        // The third field is the remaining time at some earlier moment. Each lease gets its full time to
        // live, as after a restart.
        let leases = self.messages::<Lease>("lease")?.into_iter().map(|lease| Lease { renewed: 0, ..lease });
        let mut found = Imported {
            revision: compacted.unwrap_or(1).max(1),
            compacted: compacted.unwrap_or(-1),
            versions: 0,
            leases: leases.len(),
            users: users.len(),
            roles: roles.len(),
            has_authentication,
            is_marked_corrupt: self.is_marked_corrupt()?,
        };
        let mut key_rows = self.bolt.bucket("key")?.into_iter().flatten();
        let mut other_rows = leases
            .map(Content::Lease)
            .chain(members.into_iter().map(Content::Member))
            .chain(users.into_iter().map(Content::User))
            .chain(roles.into_iter().map(Content::Role));
        let mut bumped_to = 0;
        let mut used_bytes = 0;
        let mut head = Some(Head {
            format: FORMAT_WITH_ACCOUNTS,
            compacted: found.compacted,
            auth_revision,
            auth_enabled_at: has_authentication.then_some(auth_revision),
            token_key: if has_authentication { base.token_key } else { Bytes::new() },
            ..base
        });
        let mut rows = std::iter::from_fn(|| {
            for element in key_rows.by_ref() {
                if let Ok((name, value)) = &element
                    && let Some(revision) = bumped_revision(name, value)
                {
                    bumped_to = revision;
                    continue;
                }
                let ((revision, position), kv) = match element.and_then(|(name, value)| event(&name, value)) {
                    Ok(event) => event,
                    Err(error) => return Some(Err(error)),
                };
                found.revision = found.revision.max(revision);
                found.versions += 1;
                used_bytes += kv.encoded_len() as u64;
                return Some(Ok(Row { position, content: Some(Content::Event(kv)) }));
            }
            found.revision = found.revision.max(bumped_to);
            let content = match other_rows.next() {
                Some(content) => content,
                None => Content::Head(Head { revision: found.revision, used_bytes, ..head.take()? }),
            };
            Some(Ok(content.into()))
        });
        write_rows(&mut rows, out)?;
        Ok(found)
    }
}
