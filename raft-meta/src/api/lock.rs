//! The messages of locks and elections.

use bytes::Bytes;

use super::{KeyValue, ResponseHeader};

messages! {
    /// Waits for a lock.
    LockRequest {
        /// The lock. Its waiters are the keys that begin with this and a slash.
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        /// The lock is held as long as this lasts. With 0, the server grants one for 60 seconds.
        #[prost(int64, tag = "2")] lease: i64,
    }

    /// The lock is held.
    LockResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Exists as long as it is held.
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
    }

    /// Releases a lock.
    UnlockRequest {
        /// The key from the [`LockResponse`].
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
    }

    /// Waits until the client leads an election.
    CampaignRequest {
        /// The election.
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        /// As for a lock.
        #[prost(int64, tag = "2")] lease: i64,
        /// What observers see while it leads.
        #[prost(bytes = "bytes", tag = "3")] value: Bytes,
    }

    /// The proof that a client leads.
    LeaderKey {
        /// The election.
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        /// Exists as long as it leads.
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
        /// The key's creation revision. Each later leader has a higher one.
        #[prost(int64, tag = "3")] rev: i64,
        /// The lease of that key.
        #[prost(int64, tag = "4")] lease: i64,
    }

    /// The client leads.
    CampaignResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The proof.
        #[prost(message, optional, tag = "2")] leader: Option<LeaderKey>,
    }

    /// A leader resigns, or changes its value.
    ProclaimRequest {
        /// Its proof.
        #[prost(message, optional, tag = "1")] leader: Option<LeaderKey>,
        /// The new value.
        #[prost(bytes = "bytes", tag = "2")] value: Bytes,
    }

    /// Asks who leads.
    LeaderRequest {
        /// The election.
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
    }

    /// Who leads.
    LeaderResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Its key and value.
        #[prost(message, optional, tag = "2")] kv: Option<KeyValue>,
    }
}
