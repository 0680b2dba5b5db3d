//! *Plain* messages: those of the gateway, with numbers as numbers, and bytes as text of one letter for each.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use raft_meta::api::*;
use serde_json::Value;

/// How messages travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Grpc,
    Json,
}

type Encode = fn(Value) -> Vec<u8>;
type Decode = fn(Bytes) -> Value;

/// The types of the call that has this path in the gateway.
fn types(path: &str) -> (Encode, Decode) {
    fn of<Q: Message + Json, A: Message + Json + Default>() -> (Encode, Decode) {
        let decode = |bytes: Bytes| {
            let answer = A::decode(bytes.clone()).unwrap();
            assert_eq!(answer.encoded_len(), bytes.len(), "a field is not known: {bytes:?}");
            serde_json::from_str(&answer.to_json()).unwrap()
        };
        (|request| Q::from_json(request).unwrap().encode_to_vec(), decode)
    }
    /// An answer that has further fields from etcd 3.6 on.
    fn extended<Q: Message + Json, A: Message + Json + Default, M: Message + Json + Default>()
    -> (Encode, Decode) {
        let decode = |bytes: Bytes| {
            let (answer, more) = (A::decode(bytes.clone()).unwrap(), M::decode(bytes.clone()).unwrap());
            assert_eq!(
                answer.encoded_len() + more.encoded_len(),
                bytes.len(),
                "a field is not known: {bytes:?}"
            );
            let fields = [answer.to_json(), more.to_json()]
                .map(|part| serde_json::from_str::<serde_json::Map<_, _>>(&part).unwrap());
            Value::Object(fields.into_iter().flatten().collect())
        };
        (of::<Q, A>().0, decode)
    }
    match path {
        "/etcdserverpb.KV/RangeStream" => of::<RangeRequest, RangeStreamResponse>(),
        "kv/range" => of::<RangeRequest, RangeResponse>(),
        "kv/put" => of::<PutRequest, PutResponse>(),
        "kv/deleterange" => of::<DeleteRangeRequest, DeleteRangeResponse>(),
        "kv/txn" => of::<TxnRequest, TxnResponse>(),
        "kv/compaction" => of::<CompactionRequest, HeaderOnly>(),
        "watch" => of::<WatchRequest, WatchResponse>(),
        "lease/grant" => of::<LeaseGrantRequest, LeaseResponse>(),
        "lease/revoke" => of::<LeaseId, HeaderOnly>(),
        "lease/keepalive" => of::<LeaseId, LeaseResponse>(),
        "lease/timetolive" => of::<LeaseTimeToLiveRequest, LeaseTimeToLiveResponse>(),
        "lease/leases" => of::<Empty, LeaseLeasesResponse>(),
        "cluster/member/list" => of::<MemberListRequest, MemberListResponse>(),
        "maintenance/status" => extended::<Empty, StatusResponse, StatusAdditions>(),
        "maintenance/alarm" => of::<AlarmRequest, AlarmResponse>(),
        "maintenance/transfer-leadership" => of::<MoveLeaderRequest, Empty>(),
        "maintenance/hash" => of::<HashKvRequest, HashKvResponse>(),
        "maintenance/hashkv" => extended::<HashKvRequest, HashKvResponse, HashKvAdditions>(),
        "maintenance/snapshot" => extended::<Empty, SnapshotResponse, SnapshotAdditions>(),
        "maintenance/defragment" | "auth/enable" | "auth/disable" => of::<Empty, HeaderOnly>(),
        "cluster/member/add" => of::<MemberAddRequest, MemberAddResponse>(),
        "cluster/member/remove" | "cluster/member/update" | "cluster/member/promote" => {
            of::<MemberChangeRequest, MemberListResponse>()
        }
        "auth/status" => of::<Empty, AuthStatusResponse>(),
        "auth/authenticate" => of::<AuthenticateRequest, AuthenticateResponse>(),
        "auth/user/add" => of::<UserAddRequest, HeaderOnly>(),
        "auth/user/changepw" => of::<UserChangePasswordRequest, HeaderOnly>(),
        "auth/user/get" => of::<Name, RolesResponse>(),
        "auth/user/list" => of::<Empty, UsersResponse>(),
        "auth/user/delete" | "auth/role/add" => of::<Name, HeaderOnly>(),
        "auth/user/grant" => of::<UserGrantRoleRequest, HeaderOnly>(),
        "auth/user/revoke" => of::<UserRevokeRoleRequest, HeaderOnly>(),
        "auth/role/get" => of::<RoleName, RoleGetResponse>(),
        "auth/role/list" => of::<Empty, RolesResponse>(),
        "auth/role/delete" => of::<RoleName, HeaderOnly>(),
        "auth/role/grant" => of::<RoleGrantPermissionRequest, HeaderOnly>(),
        "auth/role/revoke" => of::<RoleRevokePermissionRequest, HeaderOnly>(),
        "lock/lock" => of::<LockRequest, LockResponse>(),
        "lock/unlock" => of::<UnlockRequest, HeaderOnly>(),
        "election/campaign" => of::<CampaignRequest, CampaignResponse>(),
        "election/proclaim" | "election/resign" => of::<ProclaimRequest, HeaderOnly>(),
        "election/leader" | "election/observe" => of::<LeaderRequest, LeaderResponse>(),
        _ => panic!("{path} is no call"),
    }
}

impl Form {
    pub(crate) fn encode(self, path: &str, mut request: Value) -> Bytes {
        visit(&mut request, "", &mut |name, value| {
            if let Some(text) = value.as_str().filter(|_| has_bytes(path, name)) {
                let bytes: Vec<u8> = text.chars().map(|letter| letter.try_into().unwrap()).collect();
                *value = STANDARD.encode(bytes).into();
            }
        });
        match self {
            Self::Grpc => types(path).0(request).into(),
            Self::Json => request.to_string().into(),
        }
    }

    pub(crate) fn decode(self, path: &str, bytes: Bytes) -> Value {
        let mut answer = match self {
            Self::Grpc => types(path).1(bytes),
            Self::Json => serde_json::from_slice(&bytes).unwrap(),
        };
        visit(&mut answer, "", &mut |name, value| match value.as_str() {
            Some(text) if has_bytes(path, name) => {
                *value =
                    STANDARD.decode(text).unwrap().into_iter().map(char::from).collect::<String>().into();
            }
            Some(text) => *value = text.parse().map_or_else(|_| value.clone(), Value::Number),
            None => assert!(!value.is_number() || name == "hash", "the gateway writes {name} as a string"),
        });
        answer
    }
}

fn has_bytes(path: &str, name: &str) -> bool {
    let is_of_a_lock = path.starts_with("lock/") || path.starts_with("election/");
    matches!(name, "key" | "keys" | "range_end" | "value" | "blob") || name == "name" && is_of_a_lock
}

/// Calls `look` with each value and the name of its field, the inner ones first.
pub(crate) fn visit(value: &mut Value, name: &str, look: &mut dyn FnMut(&str, &mut Value)) {
    match value {
        Value::Object(fields) => fields.iter_mut().for_each(|(name, inner)| visit(inner, name, look)),
        Value::Array(items) => items.iter_mut().for_each(|inner| visit(inner, name, look)),
        _ => {}
    }
    look(name, value);
}

/// A number that is left out is 0.
pub(crate) fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// A list that is left out is empty.
pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The revision in the header of an answer.
pub(crate) fn revision(answer: &Value) -> i64 {
    number(&answer["header"]["revision"])
}

/// The revision of an event.
pub(crate) fn written(event: &Value) -> i64 {
    number(&event["kv"]["mod_revision"])
}
