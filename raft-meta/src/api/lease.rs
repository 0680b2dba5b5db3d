//! The messages about leases. Times are in seconds.

use bytes::Bytes;

use super::ResponseHeader;

messages! {
    /// Grants a lease.
    LeaseGrantRequest {
        /// How long it lasts after each renewal. Less than 2 counts as 2.
        #[prost(int64, tag = "1")] ttl: i64 = "TTL",
        /// With 0, the server chooses.
        #[prost(int64, tag = "2")] id: i64 = "ID",
    }

    /// The answer to a grant and to a renewal.
    LeaseResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The lease.
        #[prost(int64, tag = "2")] id: i64 = "ID",
        /// How long it lasts from now on. 0 if it is gone.
        #[prost(int64, tag = "3")] ttl: i64 = "TTL",
    }

    /// Names a lease: to revoke it, to renew it, or in a list.
    LeaseId {
        /// The lease.
        #[prost(int64, tag = "1")] id: i64 = "ID",
    }

    /// Asks about a lease.
    LeaseTimeToLiveRequest {
        /// The lease.
        #[prost(int64, tag = "1")] id: i64 = "ID",
        /// Asks for its keys too.
        #[prost(bool, tag = "2")] keys: bool,
    }

    /// The status of a lease.
    LeaseTimeToLiveResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The lease.
        #[prost(int64, tag = "2")] id: i64 = "ID",
        /// The remaining time, or -1 if the lease does not exist.
        #[prost(int64, tag = "3")] ttl: i64 = "TTL",
        /// The time to live that was granted, which each renewal restores.
        #[prost(int64, tag = "4")] granted_ttl: i64 = "grantedTTL",
        /// The keys attached to it.
        #[prost(bytes = "bytes", repeated, tag = "5")] keys: Vec<Bytes>,
    }

    /// All leases.
    LeaseLeasesResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// In order of expiry.
        #[prost(message, repeated, tag = "2")] leases: Vec<LeaseId>,
    }
}
