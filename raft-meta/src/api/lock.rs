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
        /// Who answers, and at which revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Exists as long as it is held.
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
    }

    /// Gives up a lock.
    UnlockRequest {
        /// That of the [`LockResponse`].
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
        /// When that key was created. Each later leader has a greater one.
        #[prost(int64, tag = "3")] rev: i64,
        /// That of the key.
        #[prost(int64, tag = "4")] lease: i64,
    }

    /// The client leads.
    CampaignResponse {
        /// Who answers, and at which revision.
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
        /// Who answers, and at which revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Its key and value.
        #[prost(message, optional, tag = "2")] kv: Option<KeyValue>,
    }
}
