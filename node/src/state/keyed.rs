//! The typed layer of requests that are routed by key: it encodes and decodes the application's values.

use std::any::Any;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::ClientSession;
use openraft_adapters::codec::try_encode_value;
use openraft_client::shared::{one_slot, values};
use openraft_client::{AppRequest, Consistency, Key, Keys, Operation, Protocol, ReadError, WriteError};
use openraft_core::WriteReply;

use super::SharedState;
use super::following::{next_news, next_page, read_page};
use super::groups::GroupStates;
use crate::base::deadline;
use crate::base::types::NodeTypes;
use crate::host::replica::Replica;
use crate::plan::local::keyed::{Keyed, NAMES_NO_GROUP, check_key};
use crate::plan::local::{calls, once};
use crate::plan::stored::deletions::{Retained, Selection};
use crate::plan::stored::messages::{FeedAnswer, FeedNews, FeedRequest, FeedWatch, LogCursor, TableQuery};
use crate::records::calls::{record_read, record_write};
use crate::request::sessions::in_session;
use crate::request::submit::{self, EncodedWrite};
use crate::routing::Known;
use crate::routing::calls::Answered;

fn keys<A: Protocol>() -> Keys<A> {
    A::keys().expect("only an application with keys gets here")
}

pub(crate) fn describe_command<A: Protocol>(command: &A::Command) -> Operation {
    A::describe_request(AppRequest::Command(command))
}

pub(crate) fn describe_query<A: Protocol>(query: &A::Query) -> Operation {
    A::describe_request(AppRequest::Query(query))
}

/// Writes `command` in the group of `replica`, unless its key belongs to another.
pub(crate) async fn write_in<A: Protocol>(
    replica: &Replica,
    session: Option<ClientSession>,
    command: A::Command,
) -> Result<WriteReply<NodeTypes<A>>, WriteError> {
    let operation = describe_command::<A>(&command);
    let write = EncodedWrite::encode(replica, session, command)?;
    record_write(&replica.host.recorder, operation, check_and_submit::<A>(replica, write)).await
}

async fn check_and_submit<A: Protocol>(
    replica: &Replica,
    write: EncodedWrite<NodeTypes<A>>,
) -> Result<WriteReply<NodeTypes<A>>, WriteError> {
    if let Some(key) = A::keys().and_then(|keys| keys.of_command(write.command())) {
        Box::pin(check_key(replica, key)).await?;
    }
    write.submit(replica).await
}

/// Like [`write_in`], in one of the node's own sessions.
pub(crate) async fn write_once_in<A: Protocol>(
    replica: &Replica,
    command: A::Command,
) -> Result<A::Reply, WriteError> {
    let operation = describe_command::<A>(&command);
    // A command cannot be cloned, and another session may need it again.
    let encoded = encode_command::<A>(command)?;
    let write = |session| {
        let write = EncodedWrite::of(replica, Some(session), &encoded);
        async move { Ok(check_and_submit::<A>(replica, write?).await?.reply) }.boxed()
    };
    let host = &replica.host;
    let group = (replica.group().unwrap_or(0), replica.cluster_id());
    let writing = in_session(host, group, || submit::open_session(replica).boxed(), write);
    let writing =
        deadline::with_timeout(&host.env, Duration::from_millis(host.config.write_timeout_ms), writing);
    record_write(&host.recorder, operation, writing).await
}

/// Writes `command` in the group of its key, or else of the `named` slot.
pub(crate) async fn write_by_key<A: Protocol>(
    node: &Replica,
    named: Option<u16>,
    known: &Known,
    command: A::Command,
) -> Result<Answered<A::Reply>, WriteError> {
    let slot = slot_of_command::<A>(named, &command)?;
    let operation = describe_command::<A>(&command);
    let writing = calls::write(node, (slot, known), encode_command::<A>(command)?);
    record_write(&node.host.recorder, operation, writing).await?.try_map(|reply| decode_reply::<A>(&reply))
}

/// Like [`write_by_key`], in one of the node's own sessions.
pub(crate) async fn write_once_by_key<A: Protocol>(
    node: &Replica,
    command: A::Command,
) -> Result<A::Reply, WriteError> {
    let slot = slot_of_command::<A>(None, &command)?;
    let operation = describe_command::<A>(&command);
    let writing = once::write(node, slot, encode_command::<A>(command)?);
    decode_reply::<A>(&record_write(&node.host.recorder, operation, writing).await?)
}

/// Writes `command` in a `session` that the application has opened in `group`.
pub(crate) async fn write_in_group_session<A: Protocol>(
    node: &Replica,
    group: once::SessionGroup,
    session: ClientSession,
    command: A::Command,
) -> Result<A::Reply, WriteError> {
    let operation = describe_command::<A>(&command);
    let writing = once::write_in_session(node, group, session, encode_command::<A>(command)?);
    decode_reply::<A>(&record_write(&node.host.recorder, operation, writing).await?)
}

fn slot_of_command<A: Protocol>(named: Option<u16>, command: &A::Command) -> Result<u16, WriteError> {
    let slot = one_slot(named, keys::<A>().of_command(command));
    slot.and_then(|slot| slot.ok_or_else(|| NAMES_NO_GROUP.to_owned()))
        .map_err(|reason| WriteError::Refused { reason })
}

fn encode_command<A: Protocol>(command: A::Command) -> Result<Bytes, WriteError> {
    postcard::to_vec(&command)
        .map(Bytes::from)
        .map_err(|error| WriteError::Refused { reason: format!("the command cannot be encoded: {error}") })
}

fn decode_reply<A: Protocol>(reply: &[u8]) -> Result<A::Reply, WriteError> {
    values::decode(reply)
        .map_err(|cause| WriteError::OutcomeUnknown { reason: values::foreign_reply::<A::Reply>(&cause) })
}

fn read_refused(reason: String) -> ReadError {
    ReadError::Refused { reason }
}

/// Like [`write_by_key`], for a query.
pub(crate) async fn read_by_key<A: Protocol>(
    node: &Replica,
    named: Option<u16>,
    known: &Known,
    query: A::Query,
    consistency: Consistency,
) -> Result<Answered<A::Answer>, ReadError> {
    let keys = keys::<A>();
    let slot = one_slot(named, keys.of_query(&query)).map_err(read_refused)?;
    let slot = slot.ok_or_else(|| read_refused(NAMES_NO_GROUP.to_owned()))?;
    let encoded = (keys.codecs().0.encode)(&query).map_err(read_refused)?;
    let operation = describe_query::<A>(&query);
    let reading = calls::read(node, (slot, known), encoded.into(), consistency);
    let answer = record_read(&node.host.recorder, operation, reading).await?;
    let decoded = answer.try_map(|answer| (keys.codecs().1.decode)(&answer));
    decoded.map_err(|cause| read_refused(values::unreadable::<A::Answer>(&cause)))
}

impl<A: Protocol> GroupStates<A> {
    fn usable(&self, group: u64) -> Result<SharedState<A>, ReadError> {
        let state = self
            .get(group)
            .ok_or_else(|| ReadError::Unavailable { reason: "its replica has stopped".to_owned() })?;
        state.check().map(|()| state)
    }
}

#[async_trait]
impl<A: Protocol> Keyed for GroupStates<A> {
    async fn write(
        &self,
        replica: &Replica,
        session: Option<ClientSession>,
        command: &[u8],
    ) -> Result<Vec<u8>, WriteError> {
        let write = EncodedWrite::of(replica, session, command).map_err(|refusal| {
            match values::decode::<A::Command>(command) {
                Ok(_) => refusal,
                Err(cause) => WriteError::Refused { reason: values::foreign_command::<A::Command>(&cause) },
            }
        })?;
        let written = check_and_submit::<A>(replica, write).await?;
        try_encode_value(&written.reply).map_err(|error| WriteError::OutcomeUnknown {
            reason: format!("it took effect, but the reply cannot be encoded: {error}"),
        })
    }

    async fn read(
        &self,
        replica: &Replica,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Vec<u8>, ReadError> {
        let keys = keys::<A>();
        let state = self.usable(replica.group().unwrap_or(0))?;
        let query = (keys.codecs().0.decode)(query)
            .map_err(|cause| read_refused(values::unreadable::<A::Query>(&cause)))?;
        replica.confirmed(consistency).await?;
        let answer = state.query(query).await?;
        (keys.codecs().1.encode)(&answer).map_err(read_refused)
    }

    async fn follow(
        &self,
        replica: &Replica,
        request: &FeedRequest,
        timeout: Duration,
    ) -> Result<FeedAnswer, ReadError> {
        next_page(replica, &self.usable(replica.group().unwrap_or(0))?, request, timeout).await
    }

    async fn read_feed(
        &self,
        replica: &Replica,
        request: &FeedRequest,
        seen: Option<LogCursor>,
    ) -> Result<FeedAnswer, ReadError> {
        read_page(replica, &self.usable(replica.group().unwrap_or(0))?, request, seen).await
    }

    async fn watch_feeds(
        &self,
        replica: &Replica,
        watch: FeedWatch,
        timeout: Duration,
    ) -> Result<FeedNews, ReadError> {
        next_news(replica, &self.usable(replica.group().unwrap_or(0))?, watch, Some(timeout)).await
    }

    fn key_of(&self, command: &dyn Any) -> Option<Key> {
        keys::<A>().of_command(command.downcast_ref()?)
    }

    fn has_tables(&self, group: u64) -> bool {
        self.get(group).is_some_and(|state| state.has_tables())
    }

    #[cfg(feature = "sled")]
    fn is_usable(&self, group: u64) -> bool {
        self.usable(group).is_ok()
    }

    #[cfg(feature = "sled")]
    fn departures(&self) -> &crate::plan::local::departures::Departures {
        &self.departures
    }

    async fn query_tables(&self, group: u64, query: TableQuery) -> Result<Vec<u8>, ReadError> {
        self.usable(group)?.query_slots(query).await
    }

    async fn retained(&self, group: u64) -> Result<Vec<Retained>, ReadError> {
        self.usable(group)?.retained().await
    }

    #[cfg(feature = "sled")]
    async fn release(&self, group: u64, retained: Retained) -> Result<(), ReadError> {
        self.usable(group)?.release(retained).await
    }

    async fn set_aside(&self, group: u64, rows: Selection, dir: PathBuf) -> Result<(), ReadError> {
        self.usable(group)?.set_aside(rows, dir).await
    }

    #[cfg(feature = "sled")]
    async fn set_aside_entries(&self, group: u64, first: u64) -> Result<(), String> {
        // Go through group 0, because the replica of `group` may have failed to start.
        self.get(0).ok_or("the node has stopped")?.set_aside_entries(group, first).await
    }
}
