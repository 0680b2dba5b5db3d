//! The messages about members and their health.

use bytes::Bytes;

use super::ResponseHeader;

enumerations! {
    /// What to do with alarms.
    AlarmAction { Get = 0 "GET", Activate = 1 "ACTIVATE", Deactivate = 2 "DEACTIVATE", }
    /// `NOSPACE` refuses what adds data. `CORRUPT` refuses all reads and writes.
    AlarmType { None = 0 "NONE", NoSpace = 1 "NOSPACE", Corrupt = 2 "CORRUPT", }
    /// The status in the standard gRPC health check.
    ServingStatus { Unknown = 0 "UNKNOWN", Serving = 1 "SERVING", NotServing = 2 "NOT_SERVING", }
}

messages! {
    /// A node of the cluster. Its name and client URLs are empty until it has started.
    Member {
        /// Its node id.
        #[prost(uint64, tag = "1")] id: u64 = "ID",
        /// Its `--name`.
        #[prost(string, tag = "2")] name: String,
        /// Where other nodes and operators reach it.
        #[prost(string, repeated, tag = "3")] peer_urls: Vec<String> = "peerURLs",
        /// Where clients reach it.
        #[prost(string, repeated, tag = "4")] client_urls: Vec<String> = "clientURLs",
        /// Whether it is a learner, which does not vote.
        #[prost(bool, tag = "5")] is_learner: bool = "isLearner",
    }

    /// Asks for the members.
    MemberListRequest {
        /// Whether the node confirms the read with the leader first.
        #[prost(bool, tag = "1")] linearizable: bool,
    }

    /// Adds a member that has not started yet.
    MemberAddRequest {
        /// Its peer URL. There must be exactly one.
        #[prost(string, repeated, tag = "1")] peer_urls: Vec<String> = "peerURLs",
        /// Whether it joins as a learner, which does not vote until it is promoted.
        #[prost(bool, tag = "2")] is_learner: bool = "isLearner",
    }

    /// The response to adding a member, which may then be started.
    MemberAddResponse {
        /// The responding member.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The new member.
        #[prost(message, optional, tag = "2")] member: Option<Member>,
        /// All members, including the new one.
        #[prost(message, repeated, tag = "3")] members: Vec<Member>,
    }

    /// Names a member to remove or to promote, or changes its peer URL.
    MemberChangeRequest {
        /// The member.
        #[prost(uint64, tag = "1")] id: u64 = "ID",
        /// Its new peer URL.
        #[prost(string, repeated, tag = "2")] peer_urls: Vec<String> = "peerURLs",
    }

    /// The members.
    MemberListResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Sorted by id.
        #[prost(message, repeated, tag = "2")] members: Vec<Member>,
    }

    /// The status of a member.
    StatusResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// [`ETCD_VERSION`](super::ETCD_VERSION).
        #[prost(string, tag = "2")] version: String,
        /// The length of the database's file, in bytes.
        #[prost(int64, tag = "3")] db_size: i64 = "dbSize",
        /// The leader that it knows, or 0.
        #[prost(uint64, tag = "4")] leader: u64,
        /// The last entry that it knows to be committed.
        #[prost(uint64, tag = "5")] raft_index: u64 = "raftIndex",
        /// As in the header.
        #[prost(uint64, tag = "6")] raft_term: u64 = "raftTerm",
        /// The last entry that it has applied.
        #[prost(uint64, tag = "7")] raft_applied_index: u64 = "raftAppliedIndex",
        /// Alarms, and the lack of a leader.
        #[prost(string, repeated, tag = "8")] errors: Vec<String>,
        /// The part of the file that holds rows.
        #[prost(int64, tag = "9")] db_size_in_use: i64 = "dbSizeInUse",
        /// Whether it is a learner, which does not vote.
        #[prost(bool, tag = "10")] is_learner: bool = "isLearner",
    }

    /// The fields that etcd 3.6 adds to [`StatusResponse`].
    StatusAdditions {
        /// The first release with the same schema.
        #[prost(string, tag = "11")] storage_version: String = "storageVersion",
        /// The quota, or without one, the size at which the database would fill its disk.
        #[prost(int64, tag = "12")] db_size_quota: i64 = "dbSizeQuota",
        /// Always present.
        #[prost(message, optional, tag = "13")] downgrade_info: Option<DowngradeInfo> = "downgradeInfo",
    }

    /// A downgrade of etcd. This server never has one.
    DowngradeInfo {
        /// Whether a downgrade is in progress.
        #[prost(bool, tag = "1")] enabled: bool,
        /// The target release.
        #[prost(string, tag = "2")] target_version: String = "targetVersion",
    }

    /// The field that etcd 3.6 adds to [`HashKvResponse`].
    HashKvAdditions {
        /// The newest revision in the hash.
        #[prost(int64, tag = "4")] hash_revision: i64,
    }

    /// Lists, raises or clears alarms.
    AlarmRequest {
        /// The action to take.
        #[prost(enumeration = "AlarmAction", tag = "1")] action: i32 as AlarmAction,
        /// The member whose alarm is raised or cleared.
        #[prost(uint64, tag = "2")] member_id: u64 = "memberID",
        /// Its kind. `NONE` lists all kinds.
        #[prost(enumeration = "AlarmType", tag = "3")] alarm: i32 as AlarmType,
    }

    /// An alarm. It applies to the whole cluster.
    AlarmMember {
        /// The member that has caused it.
        #[prost(uint64, tag = "1")] member_id: u64 = "memberID",
        /// Its kind.
        #[prost(enumeration = "AlarmType", tag = "2")] alarm: i32 as AlarmType,
    }

    /// The alarms that were listed, raised or cleared.
    AlarmResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// In the order in which they were raised.
        #[prost(message, repeated, tag = "2")] alarms: Vec<AlarmMember>,
    }

    /// Asks the leader to transfer leadership.
    MoveLeaderRequest {
        /// The voter that should lead.
        #[prost(uint64, tag = "1")] target_id: u64 = "targetID",
    }

    /// Asks for a hash of the keys and their history.
    HashKvRequest {
        /// Up to this revision, if it is positive.
        #[prost(int64, tag = "1")] revision: i64,
    }

    /// Members with the same `compact_revision` have the same hash. It differs from etcd's hash.
    HashKvResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The hash.
        #[prost(uint32, tag = "2")] hash: u32,
        /// The oldest revision in it, or -1.
        #[prost(int64, tag = "3")] compact_revision: i64,
    }

    /// A piece of a backup.
    SnapshotResponse {
        /// How many bytes of the database follow, not counting the checksum. Always 0 in the old format.
        #[prost(uint64, tag = "2")] remaining_bytes: u64,
        /// Its bytes.
        #[prost(bytes = "bytes", tag = "3")] blob: Bytes,
    }

    /// The field that etcd 3.6 adds to [`SnapshotResponse`].
    SnapshotAdditions {
        /// The first release with the same schema.
        #[prost(string, tag = "4")] version: String,
    }

    /// The standard gRPC health check.
    HealthCheckRequest {
        /// Such as `etcdserverpb.KV`. Empty for the whole member.
        #[prost(string, tag = "1")] service: String,
    }

    /// The response to the standard gRPC health check.
    HealthCheckResponse {
        /// Whether the member is ready to serve.
        #[prost(enumeration = "ServingStatus", tag = "1")] status: i32 as ServingStatus,
    }
}

impl AlarmMember {
    /// The name of its kind.
    pub fn name(&self) -> &'static str {
        AlarmType::NAMES[self.alarm() as usize]
    }
}
