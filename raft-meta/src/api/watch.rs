//! The messages of a stream of watches.

use bytes::Bytes;

use super::{KeyValue, ResponseHeader};

enumerations! {
    /// What has happened to a key.
    EventType { Put = 0 "PUT", Delete = 1 "DELETE", }
    /// The events that a watcher does not want.
    Filter { NoPut = 0 "NOPUT", NoDelete = 1 "NODELETE", }
}

messages! {
    /// One change of one key.
    Event {
        /// Put or deletion.
        #[prost(enumeration = "EventType", tag = "1")] kind: i32 as EventType = "type",
        /// The new version.
        #[prost(message, optional, tag = "2")] kv: Option<KeyValue>,
        /// The version at the previous revision, if it was asked for and is not compacted.
        #[prost(message, optional, tag = "3")] prev_kv: Option<KeyValue>,
    }

    /// What a client sends on the stream. One field is set.
    WatchRequest {
        /// Adds a watcher.
        #[prost(message, optional, tag = "1")] create_request: Option<WatchCreateRequest>,
        /// Cancels a watcher.
        #[prost(message, optional, tag = "2")] cancel_request: Option<WatchCancelRequest>,
        /// Asks up to which revision the stream has had all events.
        #[prost(message, optional, tag = "3")] progress_request: Option<Empty>,
    } => one of [create_request, cancel_request, progress_request]

    /// A new watcher.
    WatchCreateRequest {
        /// The first key.
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        /// See [`Span`](super::Span).
        #[prost(bytes = "bytes", tag = "2")] range_end: Bytes,
        /// The first revision of interest. 0 is the next one.
        #[prost(int64, tag = "3")] start_revision: i64,
        /// Requests periodic progress notifications while there are no events.
        #[prost(bool, tag = "4")] progress_notify: bool,
        /// The kinds of events to omit.
        #[prost(enumeration = "Filter", repeated, tag = "5")] filters: Vec<i32> as Filter,
        /// Requests the previous version with each event.
        #[prost(bool, tag = "6")] prev_kv: bool,
        /// Its id on this stream. With 0, the server chooses.
        #[prost(int64, tag = "7")] watch_id: i64,
        /// Allows a large revision to come in several messages.
        #[prost(bool, tag = "8")] fragment: bool,
    }

    /// Cancels a watcher.
    WatchCancelRequest {
        /// The id of the watcher.
        #[prost(int64, tag = "1")] watch_id: i64,
    }

    /// What the server sends on the stream. Without events and flags, it reports progress.
    WatchResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The watcher. -1 stands for the whole stream, or for a watcher that was refused.
        #[prost(int64, tag = "2")] watch_id: i64,
        /// This answers a request for a new watcher.
        #[prost(bool, tag = "3")] created: bool,
        /// The watcher has ended.
        #[prost(bool, tag = "4")] canceled: bool,
        /// Set if it has ended because its next event is compacted.
        #[prost(int64, tag = "5")] compact_revision: i64,
        /// Why it was refused.
        #[prost(string, tag = "6")] cancel_reason: String,
        /// The next message continues this one.
        #[prost(bool, tag = "7")] fragment: bool,
        /// In the order in which they happened.
        #[prost(message, repeated, tag = "11")] events: Vec<Event>,
    }

    /// A message without fields.
    Empty {}
}
