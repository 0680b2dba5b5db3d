//! The whole state as a stream, for a peer or a backup.
//!
//! It is the format as one byte, and then rows, each behind its length of four bytes: the events in their order, the leases,
//! the members, the users, the roles, and last the head. The other tables are made again from the events.

use std::io::{Read, Write};

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::Writer as Tables;
use prost::Message;

use super::head::FORMAT;
use super::versions::Stored;
use super::writer::Writer;
use super::{Changes, Head, Lease, Role, User, View};
use crate::api::{KeyValue, Member};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    /// Of an event, in its revision.
    #[prost(uint32, tag = "1")]
    pub(super) position: u32,
    #[prost(oneof = "Content", tags = "2, 3, 4, 5, 6, 7")]
    pub(super) content: Option<Content>,
}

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

fn later() -> StateError {
    StateError::new("this snapshot was written by a later release of raft-meta")
}

pub(crate) fn write_rows(
    rows: &mut dyn Iterator<Item = Result<Row, StateError>>,
    out: &mut dyn Write,
) -> Result<(), StateError> {
    out.write_all(&[FORMAT as u8])?;
    for row in rows {
        let row = row?.encode_to_vec();
        out.write_all(&u32::try_from(row.len())?.to_le_bytes())?;
        out.write_all(&row)?;
    }
    Ok(())
}

/// The rows up to the head, or to the first error.
pub(crate) fn read_rows(
    input: &mut dyn Read,
) -> Result<impl Iterator<Item = Result<Row, StateError>>, StateError> {
    let mut format = [0];
    input.read_exact(&mut format)?;
    if u32::from(format[0]) != FORMAT {
        return Err(later());
    }
    let mut has_ended = false;
    Ok(std::iter::from_fn(move || {
        let row = (!has_ended).then(|| read_row(input))?;
        has_ended = matches!(row, Err(_) | Ok(Row { content: Some(Content::Head(_)), .. }));
        Some(row)
    }))
}

fn read_row(input: &mut dyn Read) -> Result<Row, StateError> {
    let (mut length, mut bytes) = ([0; 4], Vec::new());
    input.read_exact(&mut length)?;
    let length = u64::from(u32::from_le_bytes(length));
    if input.take(length).read_to_end(&mut bytes)? as u64 != length {
        return Err(StateError::new("the snapshot ends inside a row"));
    }
    Ok(Row::decode(Bytes::from(bytes))?)
}

pub(super) fn write(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
    let events = view.keys().events((i64::MIN, 0)).map(|event| {
        event.map(|Stored { place, kv, .. }| Row { position: place.1, content: Some(Content::Event(kv)) })
    });
    let leases = view.leases()?.into_iter().map(Content::Lease);
    let rest = leases
        .chain(view.members()?.into_iter().map(Content::Member))
        .chain(view.users()?.into_iter().map(Content::User))
        .chain(view.roles()?.into_iter().map(Content::Role))
        .chain([Content::Head(view.head().clone())]);
    write_rows(&mut events.chain(rest.map(|content| Ok(content.into()))), out)
}

/// Copies a snapshot, adds `by` to its revision, and marks all earlier ones as compacted. So each client that knows a revision
/// up to the new one must list again. Returns the new revision.
///
/// # Errors
/// If `input` is no snapshot, or `out` fails.
pub fn raise_revision(input: &mut dyn Read, out: &mut dyn Write, by: i64) -> Result<i64, StateError> {
    amend(input, out, Some(by), |_| true).map(|amended| amended.revision)
}

/// What [`amend`] has done.
#[derive(Default)]
pub(crate) struct Amended {
    pub(crate) revision: i64,
    pub(crate) dropped_members: usize,
}

/// Copies a snapshot with the members that `stays` accepts. `bump` [raises its revision](raise_revision).
pub(crate) fn amend(
    input: &mut dyn Read,
    out: &mut dyn Write,
    bump: Option<i64>,
    stays: fn(&Member) -> bool,
) -> Result<Amended, StateError> {
    let mut amended = Amended::default();
    let mut change = |mut row: Row| {
        match row.content.as_mut().ok_or_else(later)? {
            Content::Head(head) => {
                bump.map_or(Ok(()), |by| head.raise_revision(by))?;
                amended.revision = head.revision;
            }
            Content::Member(member) if !stays(member) => {
                amended.dropped_members += 1;
                return Ok(None);
            }
            _ => {}
        }
        Ok(Some(row))
    };
    write_rows(&mut read_rows(input)?.filter_map(|row| row.and_then(&mut change).transpose()), out)?;
    Ok(amended)
}

/// Fills empty tables with the rows of a snapshot. Returns what their events weigh.
pub(super) fn restore(
    tables: &mut Tables,
    rows: &mut dyn Iterator<Item = Result<Row, StateError>>,
) -> Result<u64, StateError> {
    let (mut used_bytes, mut place) = (0, None);
    Writer::run(tables, &mut Changes::default(), |writer| {
        for row in rows {
            let row = row?;
            match row.content.ok_or_else(later)? {
                Content::Event(kv) => {
                    // Otherwise a version could be its own predecessor.
                    if place.replace((kv.mod_revision, row.position)) >= place {
                        return Err(StateError::new(format!(
                            "the events of revision {} are not in order",
                            kv.mod_revision
                        )));
                    }
                    let last = writer.keys().last(&kv.key)?;
                    writer.store(&Stored::new(row.position, kv, last.as_ref()), last.as_ref());
                }
                Content::Lease(lease) => _ = writer.keep_lease(lease),
                Content::Member(member) => writer.keep_member(&member),
                Content::User(user) => writer.keep_user(&user),
                Content::Role(role) => writer.keep_role(&role),
                Content::Head(head) => {
                    used_bytes = std::mem::replace(&mut writer.head, head.known()?).used_bytes
                }
            }
        }
        Ok(())
    })?;
    Ok(used_bytes)
}
