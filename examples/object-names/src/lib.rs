//! The namespace of an object store: which objects each bucket has, and where their bytes are.
//!
//! The bucket is the routing key. So one group holds all of a bucket's names in order, and the library can
//! move the bucket to another group.
#![allow(missing_docs, reason = "the fields of the messages are described with their variants")]

use futures::future::BoxFuture;
use openraft_node::tables::{SlottedTable, Store, Table, TableApp, View, Writer};
use openraft_node::{
    AppRequest, Key, Keys, ListedRow, LogId, Node, NodeBuilder, NodeTypes, OfApp, Operation, Protocol,
    StartError, StateError,
};
use serde::{Deserialize, Serialize};

/// The table that `Client::list` reads, for all buckets at once.
pub const TABLE: &str = "objects";
const OBJECTS: SlottedTable = Table::slotted(TABLE);
/// The maximum length of a bucket, name or location, in bytes.
pub const LONGEST: usize = 1_024;
/// The maximum number of objects in one answer.
pub const PAGE: u16 = 1_000;

/// The rules of the service.
#[derive(Debug)]
pub struct Namespace;

/// The state of one replica.
pub type Names = Store<Namespace>;

/// Starts a node. This is not generic, so the program and its tests share one compiled copy of the library.
pub fn start(
    builder: NodeBuilder<NodeTypes<Names>, OfApp<Names>>,
) -> BoxFuture<'static, Result<Node<Names>, StartError>> {
    Box::pin(builder.start())
}

/// The metadata of an object. Every put increases `version`, even after a delete or a move to another group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub version: u64,
    pub location: String,
}

/// The precondition of a command, like `If-None-Match` and `If-Match` in HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    Any,
    Absent,
    Version(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates or replaces an object.
    Put { bucket: String, name: String, location: String, expect: Expect },
    /// Deletes an object, if it exists.
    Delete { bucket: String, name: String, expect: Expect },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The object's new version.
    Put(u64),
    Deleted,
    /// The precondition failed, so nothing was changed. Holds the object's version, or `None` if it is absent.
    Conflict(Option<u64>),
    /// Nothing has changed: see [`LONGEST`].
    TooLong,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// One object.
    Get { bucket: String, name: String },
    /// Up to `limit` objects whose names begin with `prefix` and sort after `after`. The limit is clamped to
    /// between 1 and [`PAGE`].
    List { bucket: String, prefix: String, after: Option<String>, limit: u16 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Object(Option<Object>),
    /// Names in ascending order. If there are more, `next` is the `after` of the next query.
    Page {
        objects: Vec<(String, Object)>,
        next: Option<String>,
    },
}

impl Protocol for Namespace {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn keys() -> Option<Keys<Self>> {
        let keys = Keys::<Self>::new(
            |(Command::Put { bucket, .. } | Command::Delete { bucket, .. })| Some(Key::of(bucket)),
            |(Query::Get { bucket, .. } | Query::List { bucket, .. })| Some(Key::of(bucket)),
        );
        Some(keys.listed(&[TABLE]))
    }

    fn describe_request(request: AppRequest<'_, Command, Query>) -> Operation {
        match request {
            AppRequest::Command(Command::Put { bucket, name, .. }) => {
                Operation::new("put").key(path(bucket, name))
            }
            AppRequest::Command(Command::Delete { bucket, name, .. }) => {
                Operation::new("delete").key(path(bucket, name))
            }
            AppRequest::Query(Query::Get { bucket, name }) => Operation::new("get").key(path(bucket, name)),
            AppRequest::Query(Query::List { bucket, prefix, .. }) => {
                Operation::new("list").prefix(path(bucket, prefix))
            }
        }
    }
}

impl TableApp for Namespace {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Command) -> Result<Reply, StateError> {
        let (Command::Put { bucket, name, expect, .. } | Command::Delete { bucket, name, expect }) = command;
        let current = find(tables, bucket, name)?.map(|object| object.version);
        let is_expected = match *expect {
            Expect::Any => true,
            Expect::Absent => current.is_none(),
            Expect::Version(version) => current == Some(version),
        };
        Ok(match command {
            _ if !is_expected => Reply::Conflict(current),
            Command::Put { location, .. } if bucket.len().max(name.len()).max(location.len()) > LONGEST => {
                Reply::TooLong
            }
            Command::Put { location, .. } => {
                let object = Object { version: tables.version(), location: location.clone() };
                tables.put(OBJECTS.of(bucket), name, postcard::to_vec(&object)?);
                Reply::Put(object.version)
            }
            Command::Delete { .. } => {
                tables.delete(OBJECTS.of(bucket), name);
                Reply::Deleted
            }
        })
    }

    fn query(tables: &View, query: Query) -> Result<Answer, StateError> {
        let (bucket, prefix, after, limit) = match query {
            Query::Get { bucket, name } => return Ok(Answer::Object(find(tables, &bucket, &name)?)),
            Query::List { bucket, prefix, after, limit } => (bucket, prefix, after, limit.clamp(1, PAGE)),
        };
        // Appending a zero byte gives the smallest name that sorts after `after`.
        let first = after.map_or_else(String::new, |after| after + "\0").max(prefix.clone());
        let mut objects: Vec<(String, Object)> = Vec::new();
        let mut next = None;
        for row in tables.range(OBJECTS.of(&bucket), first..) {
            let (name, value) = row?;
            if !name.starts_with(prefix.as_bytes()) {
                break;
            }
            if objects.len() == usize::from(limit) {
                next = objects.last().map(|(name, _)| name.clone());
                break;
            }
            objects.push((String::from_utf8(name)?, postcard::from_bytes(&value)?));
        }
        Ok(Answer::Page { objects, next })
    }
}

/// What the logs call an object.
fn path(bucket: &str, name: &str) -> String {
    [bucket, "/", name].concat()
}

fn find(tables: &View, bucket: &str, name: &str) -> Result<Option<Object>, StateError> {
    Ok(tables.get(OBJECTS.of(bucket), name)?.map(|value| postcard::from_bytes(&value)).transpose()?)
}

/// The bucket, the name and the object in a row of [`TABLE`].
///
/// # Errors
/// If a different application wrote the row.
pub fn listed(row: ListedRow) -> Result<(String, String, Object), StateError> {
    Ok((String::from_utf8(row.routing_key)?, String::from_utf8(row.key)?, postcard::from_bytes(&row.value)?))
}
