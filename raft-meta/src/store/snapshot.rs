//! The whole state as a stream, for a peer or a backup.
//!
//! The stream starts with one byte for the format. Rows follow, each with a four-byte length prefix: the events
//! in order, the leases, the members, the users, the roles, and finally the head. The other tables are rebuilt
//! from the events.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::Writer as Tables;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::head::FORMAT;
use super::versions::Stored;
use super::writer::Writer;
use super::{Changes, Head, Lease, Role, User, View};
use crate::api::{KeyValue, Member};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    /// For an event, its index within its revision.
    #[prost(uint32, tag = "1")]
    pub(super) position: u32,
    #[prost(oneof = "Content", tags = "2, 3, 4, 5, 6, 7")]
    pub(super) content: Option<Content>,
}

/// The field number of [`Content::Event`].
const EVENT_TAG: u32 = 2;

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Content {
    #[prost(message, tag = "2")]
    Event(KeyValue),
    #[prost(message, tag = "3")]
    Lease(Lease),
    #[prost(message, tag = "4")]
    Member(Member),
    #[prost(message, tag = "5")]
    Head(Head),
    #[prost(message, tag = "6")]
    User(User),
    #[prost(message, tag = "7")]
    Role(Role),
}

impl From<Content> for Row {
    fn from(content: Content) -> Self {
        Self { position: 0, content: Some(content) }
    }
}

fn from_later_release() -> StateError {
    StateError::new("this snapshot was written by a later release of raft-meta")
}

pub(crate) fn write_rows(
    rows: &mut dyn Iterator<Item = Result<Row, StateError>>,
    out: &mut dyn Write,
) -> Result<(), StateError> {
    out.write_all(&[FORMAT as u8])?;
    let mut buffer = Vec::new();
    for row in rows {
        buffer.clear();
        row?.encode_raw(&mut buffer);
        write_row(&buffer, &[], out)?;
    }
    Ok(())
}

/// Writes the row whose encoding is `start` followed by `rest`.
fn write_row(start: &[u8], rest: &[u8], out: &mut dyn Write) -> Result<(), StateError> {
    out.write_all(&u32::try_from(start.len() + rest.len())?.to_le_bytes())?;
    out.write_all(start)?;
    Ok(out.write_all(rest)?)
}

/// The rows up to the head, or to the first error.
pub(crate) fn read_rows(
    input: &mut dyn Read,
) -> Result<impl Iterator<Item = Result<Row, StateError>>, StateError> {
    let mut format = [0];
    input.read_exact(&mut format)?;
    if u32::from(format[0]) != FORMAT {
        return Err(from_later_release());
    }
    let mut has_ended = false;
    Ok(std::iter::from_fn(move || {
        if has_ended {
            return None;
        }
        let row = read_row(input);
        has_ended = matches!(row, Err(_) | Ok(Row { content: Some(Content::Head(_)), .. }));
        Some(row)
    }))
}

fn read_row(input: &mut dyn Read) -> Result<Row, StateError> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u64::from(u32::from_le_bytes(length));
    // Limit the allocation, because the length may be corrupt.
    let mut bytes = Vec::with_capacity(length.min(16 << 10) as usize);
    if input.take(length).read_to_end(&mut bytes)? as u64 != length {
        return Err(StateError::new("the snapshot ends inside a row"));
    }
    Ok(Row::decode(Bytes::from(bytes))?)
}

pub(super) fn write(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
    out.write_all(&[FORMAT as u8])?;
    let mut start = Vec::new();
    // Events are most of the data, so they are passed on without being decoded.
    for event in view.keys().encoded_events((i64::MIN, 0)) {
        let ((_, position), kv) = event?;
        start.clear();
        Row { position, content: None }.encode_raw(&mut start);
        encode_key(EVENT_TAG, WireType::LengthDelimited, &mut start);
        encode_varint(kv.len() as u64, &mut start);
        write_row(&start, &kv, out)?;
    }
    let leases = view.leases()?.into_iter().map(Content::Lease);
    leases
        .chain(view.members()?.into_iter().map(Content::Member))
        .chain(view.users()?.into_iter().map(Content::User))
        .chain(view.roles()?.into_iter().map(Content::Role))
        .chain([Content::Head(view.head().clone())])
        .try_for_each(|content| write_row(&Row::from(content).encode_to_vec(), &[], out))
}

/// Copies a snapshot, adds `by` to its revision, and marks all earlier revisions as compacted, which forces
/// clients that know one of them to list again. Returns the new revision.
///
/// # Errors
/// If `input` is not a snapshot, or writing to `out` fails.
pub fn raise_revision(input: &mut dyn Read, out: &mut dyn Write, by: i64) -> Result<i64, StateError> {
    let mut revision = 0;
    write_rows(&mut read_rows(input)?.map(|row| raise_head(row?, by, &mut revision)), out)?;
    Ok(revision)
}

/// If `row` is the head, raises its revision and stores the result in `revision`.
fn raise_head(mut row: Row, by: i64, revision: &mut i64) -> Result<Row, StateError> {
    if let Content::Head(head) = row.content.as_mut().ok_or_else(from_later_release)? {
        head.raise_revision(by)?;
        *revision = head.revision;
    }
    Ok(row)
}

/// What changes when a snapshot becomes the state of a new cluster.
#[derive(Debug, Default)]
pub(crate) struct Amendment {
    /// [Raises the revision](raise_revision) by this much.
    pub(crate) bump: Option<i64>,
    /// The revision after that, once the snapshot is restored.
    pub(crate) revision: AtomicI64,
}

impl Amendment {
    /// Returns `None` for a member that was added and has never started, because it belongs to the old cluster.
    pub(super) fn apply(&self, mut row: Row) -> Result<Option<Row>, StateError> {
        match &mut row.content {
            Some(Content::Head(head)) => {
                if let Some(by) = self.bump {
                    head.raise_revision(by)?;
                }
                self.revision.store(head.revision, Relaxed);
            }
            Some(Content::Member(member)) if !member.peer_urls.is_empty() => return Ok(None),
            _ => {}
        }
        Ok(Some(row))
    }
}

/// Fills empty tables with the rows of a snapshot. Returns the total size of their events.
pub(super) fn restore(
    tables: &mut Tables,
    rows: &mut dyn Iterator<Item = Result<Row, StateError>>,
) -> Result<u64, StateError> {
    let mut used_bytes = 0;
    let mut previous_place = None;
    Writer::run(tables, &mut Changes::default(), |writer| {
        for row in rows {
            let row = row?;
            match row.content.ok_or_else(from_later_release)? {
                Content::Event(kv) => {
                    let place = (kv.mod_revision, row.position);
                    // Without this check, a version could be its own predecessor.
                    if previous_place.is_some_and(|previous| previous >= place) {
                        return Err(StateError::new(format!(
                            "the events of revision {} are not in order",
                            kv.mod_revision
                        )));
                    }
                    previous_place = Some(place);
                    let last = writer.keys().last(&kv.key)?;
                    writer.store(&Stored::new(row.position, kv, last.as_ref()), last.as_ref());
                }
                Content::Lease(lease) => _ = writer.put_lease(lease),
                Content::Member(member) => writer.put_member(&member),
                Content::User(user) => writer.put_user(&user),
                Content::Role(role) => writer.put_role(&role),
                Content::Head(head) => {
                    used_bytes = std::mem::replace(&mut writer.head, head.known()?).used_bytes
                }
            }
        }
        Ok(())
    })?;
    Ok(used_bytes)
}

#[cfg(test)]
mod tests {
    use openraft_node::tables::Writer as Tables;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::super::{Action, Command};
    use super::*;
    use crate::api::{DeleteRangeRequest, LeaseGrantRequest, PutRequest};

    /// Overwrites, deletions and leases, and then a compaction whose sweep stops halfway.
    fn write_history(tables: &mut Tables) -> Result<(), StateError> {
        let mut dice = SmallRng::seed_from_u64(1);
        let grants = (1..4).map(|id| Action::Grant(LeaseGrantRequest { id, ttl: 60 }));
        let writes = (0..1_500).map(|_| {
            let most = [5, 400][dice.random_range(0..2)];
            let key = Bytes::from(format!("key-{}", dice.random_range(0..most)));
            Action::Keys(match dice.random_range(0..6) {
                0 => DeleteRangeRequest { key, ..Default::default() }.into(),
                kind => PutRequest { key, value: vec![7; 90].into(), lease: kind % 4, ..Default::default() }
                    .into(),
            })
        });
        let actions = grants.chain(writes).chain([Action::Compact(700), Action::Sweep(350)]);
        (1..).zip(actions).try_for_each(|(index, action)| {
            Writer::run(tables, &mut Changes::default(), |writer| {
                writer.execute(index, &Command::from(action))
            })
        })
    }

    #[test]
    fn a_restore_gives_the_same_rows_however_much_of_its_index_fits_into_memory() {
        let with_store = |load_bytes, work: &mut dyn FnMut(&openraft_tables::Store)| {
            let (dir, pool) = (tempfile::tempdir().unwrap(), openraft_tables::Pool::new(1 << 17));
            let store = openraft_tables::Store::open(dir.path(), &pool.with_load_memory(load_bytes), 1 << 20)
                .unwrap();
            work(&store);
            store.sync().unwrap();
            let mut rows = Vec::new();
            store.view().export(&mut rows).unwrap();
            // The hash of the writes comes first, and a load has none.
            (rows.split_off(10), store.view().sizes().data)
        };
        let mut stream = Vec::new();
        with_store(0, &mut |store| {
            store.write(write_history).unwrap();
            let view = View::of(store.view(), Default::default()).unwrap();
            assert!(!view.head().is_swept_to(700) && view.head().sweep_revision > 100);
            write(&view, &mut stream).unwrap();
        });
        let mut recoded = Vec::new();
        write_rows(&mut read_rows(&mut &stream[..]).unwrap(), &mut recoded).unwrap();
        assert!(recoded == stream);
        let fill = |tables: &mut Tables| restore(tables, &mut read_rows(&mut &stream[..])?);
        let in_one_batch = with_store(0, &mut |store| _ = store.write(fill).unwrap());
        for load_bytes in [0, 50_000, 1 << 30] {
            assert!(
                with_store(load_bytes, &mut |store| _ = store.load(fill).unwrap()) == in_one_batch,
                "{load_bytes}"
            );
        }
    }
}
