//! The gRPC service. `metastore.proto` describes the calls.

use std::future::ready;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use openraft_grpc::status;
use openraft_node::tables::{Store, TableError, View};
use openraft_node::{Changes, Consistency, FollowOptions, JsonText, Node};
use prost::Message;
use tonic::{Request, Response, Status};

use crate::proto::{
    DeleteRequest, Entries, Entry, Id, Key, ListRequest, PutRequest, WatchRequest, Written, meta_server,
};
use crate::state::{CHANGES, Command, Metadata, ROWS};

pub(crate) struct Service(pub(crate) Node<Store<Metadata>>);

/// With its framing, this stays below the 4 MiB that gRPC clients accept by default.
const MAX_PART_BYTES: usize = 256 << 10;
/// A page ends with the entry that reaches this.
const MAX_PAGE_BYTES: usize = 1 << 20;

type Answer<T> = Result<Response<T>, Status>;

fn entry(key: String, value: Option<JsonText>, revision: u64) -> Entry {
    Entry { key, json: value.map(|value| value.to_string()), revision }
}

fn entries_of(changes: Changes<(String, Option<JsonText>)>) -> Entries {
    let revision = changes.part_of.unwrap_or(changes.position);
    let entries = changes.events.into_iter().map(|(key, value)| entry(key, value, revision)).collect();
    Entries { entries, revision: changes.position, has_more: changes.part_of.is_some() }
}

/// The entries that `request` asks for, and whether more follow.
fn page_of(tables: &View, request: ListRequest) -> Result<(Vec<Entry>, bool), TableError> {
    let ListRequest { prefix, limit, after_key } = request;
    let start = match after_key {
        Some(key) => format!("{key}\0").max(prefix.clone()),
        None => prefix.clone(),
    };
    let mut entries = Vec::new();
    let mut bytes = 0;
    for row in ROWS.range(tables, start..) {
        let (key, (value, revision)) = row?;
        if !key.starts_with(&prefix) {
            break;
        }
        if limit > 0 && (entries.len() >= limit as usize || bytes >= MAX_PAGE_BYTES) {
            return Ok((entries, true));
        }
        let entry = entry(key, Some(value), revision);
        bytes += entry.encoded_len();
        entries.push(entry);
    }
    Ok((entries, false))
}

#[tonic::async_trait]
impl meta_server::Meta for Service {
    type WatchStream = BoxStream<'static, Result<Entries, Status>>;

    async fn put(&self, request: Request<PutRequest>) -> Answer<Written> {
        let PutRequest { key, json, ttl_ms, if_revision } = request.into_inner();
        let value: JsonText =
            json.parse().map_err(|cause| Status::invalid_argument(format!("json: {cause}")))?;
        if key.len() > 1 << 10 || value.to_string().len() > 1 << 20 {
            return Err(Status::invalid_argument("keys are limited to 1 KiB, and values to 1 MiB"));
        }
        let put = Command::Put { key, value, ttl: ttl_ms.map(Duration::from_millis), if_revision };
        Ok(Written { revision: self.0.write_once(put).await.map_err(status)? }.into())
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Answer<Written> {
        let DeleteRequest { key, is_prefix } = request.into_inner();
        let delete = if is_prefix { Command::DeletePrefix { prefix: key } } else { Command::Delete { key } };
        Ok(Written { revision: self.0.write_once(delete).await.map_err(status)? }.into())
    }

    async fn next_id(&self, request: Request<Key>) -> Answer<Id> {
        let id =
            self.0.write_once(Command::NextId { counter: request.into_inner().key }).await.map_err(status)?;
        Ok(Id { id: id.ok_or_else(|| Status::failed_precondition("the counter is exhausted"))? }.into())
    }

    async fn get(&self, request: Request<Key>) -> Answer<Entry> {
        let Key { key } = request.into_inner();
        let row = self.0.read(key.clone(), Consistency::Linearizable).await.map_err(status)?;
        let (value, revision) = row.ok_or_else(|| Status::not_found("there is no such key"))?;
        Ok(entry(key, Some(value), revision).into())
    }

    async fn list(&self, request: Request<ListRequest>) -> Answer<Entries> {
        let list = |tables: &View| {
            let (entries, has_more) = page_of(tables, request.into_inner())?;
            Ok(Entries { entries, revision: CHANGES.position(tables)?, has_more })
        };
        Ok(self.0.read_with(Consistency::Linearizable, list).await.map_err(status)?.into())
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Answer<Self::WatchStream> {
        let WatchRequest { prefix, after, reports_progress, allows_parts } = request.into_inner();
        let max_bytes = if allows_parts { MAX_PART_BYTES } else { usize::MAX };
        let options = FollowOptions::default().prefix(prefix).in_parts(max_bytes);
        let writes = self.0.follow_with(CHANGES, after, options).map_err(status).map_ok(entries_of);
        Ok(writes
            .try_filter(move |write| ready(reports_progress || !write.entries.is_empty()))
            .boxed()
            .into())
    }
}
