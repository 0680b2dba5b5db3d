//! The commands in the log.
//!
//! They are stored as Protocol Buffers, so later releases can add fields and actions. This release stops at an
//! unknown action, but skips unknown fields. A field that changes the effect of a command therefore needs a new
//! application version (`NodeBuilder::app_version`).

use bytes::Bytes;
use openraft_node::Operation;
use prost::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{AccountCommand, Caller};
use crate::api::{AlarmRequest, Compare, Empty, LeaseGrantRequest, Member, Op, RequestOp, TxnRequest};

const COMPACTION_KEY: &str = "compact_rev_key";

/// One entry of the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Command {
    /// The process that waits for the answer, which picks a random id at each start. 0 marks a member's internal
    /// command, which needs no permission.
    #[prost(fixed64, tag = "1")]
    pub process: u64,
    /// The sequence number of the command within that process.
    #[prost(uint64, tag = "2")]
    pub request: u64,
    /// `None` if a later release wrote an action that this one does not know.
    #[prost(oneof = "Action", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 13, 14, 15, 16")]
    pub action: Option<Action>,
    /// The user, if the client has identified itself.
    #[prost(message, optional, tag = "12")]
    pub caller: Option<Caller>,
}

/// What a command does.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Action {
    /// A put, deletion or transaction that has passed [`check`](crate::api::check), or a *bundle* of them. A
    /// bundle is encoded as a transaction with a single empty comparison, which `check` would refuse.
    #[prost(message, tag = "3")]
    Keys(RequestOp),
    /// Compacts the history before this revision.
    #[prost(int64, tag = "4")]
    Compact(i64),
    /// Examines this many events of the compacted history, and deletes the versions that they replaced.
    #[prost(uint32, tag = "5")]
    Sweep(u32),
    /// Creates a lease, whose id has already been chosen.
    #[prost(message, tag = "6")]
    Grant(LeaseGrantRequest),
    /// Revokes this lease and deletes its keys.
    #[prost(int64, tag = "7")]
    Revoke(i64),
    /// Restarts the time to live of some leases.
    #[prost(message, tag = "8")]
    Renew(Renewal),
    /// Revokes leases that have expired.
    #[prost(message, tag = "9")]
    Expire(Expiry),
    /// Records the name and the client URLs of a member.
    #[prost(message, tag = "10")]
    Announce(Member),
    /// Raises or clears an alarm.
    #[prost(message, tag = "11")]
    Alarm(AlarmRequest),
    /// Changes users or roles.
    #[prost(message, tag = "13")]
    Accounts(AccountCommand),
    /// Records the peer URL of a member that has not started yet.
    #[prost(message, tag = "14")]
    Expect(Member),
    /// Removes a member that has not started yet.
    #[prost(uint64, tag = "15")]
    Forget(u64),
    /// Makes the proposing process shrink its file while later commands wait. Members of release 0.3.0 write
    /// this. Call `Node::shrink_state` instead.
    #[prost(message, tag = "16")]
    Defragment(Empty),
}

/// A batch of lease renewals from the clients of one node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Renewal {
    /// Their ids.
    #[prost(int64, repeated, tag = "1")]
    pub ids: Vec<i64>,
    /// The caller for each id, or the default for an anonymous one. Empty if all callers are anonymous.
    #[prost(message, repeated, tag = "2")]
    pub callers: Vec<Caller>,
}

/// The leases that have expired on the leader's clock.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Expiry {
    /// The leases as the leader saw them. One that has been renewed since then does not expire.
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<super::Lease>,
}

/// What clients have done to the data, in increasing order. Managing the members and alarms does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientActivity {
    #[default]
    None,
    Renewed,
    Wrote,
}

impl Action {
    /// What this action counts as, if a client has asked for it.
    pub(crate) fn client_activity(&self) -> ClientActivity {
        match self {
            Self::Keys(_) | Self::Compact(_) | Self::Grant(_) | Self::Revoke(_) | Self::Accounts(_) => {
                ClientActivity::Wrote
            }
            Self::Renew(_) => ClientActivity::Renewed,
            Self::Sweep(_)
            | Self::Expire(_)
            | Self::Announce(_)
            | Self::Alarm(_)
            | Self::Expect(_)
            | Self::Forget(_)
            | Self::Defragment(_) => ClientActivity::None,
        }
    }
}

impl Command {
    /// The application version that introduced bundles. Older members would mistake one for a transaction.
    pub(crate) const BUNDLES: u16 = 2;

    /// Combines several writes of one caller in one entry. Each is applied as a separate command, numbered from
    /// [`request`](Self::request) on. This is not a new [`Action`], because applications may match that
    /// exhaustively.
    pub(crate) fn bundle(writes: Vec<RequestOp>) -> Self {
        Action::Keys(
            TxnRequest { compare: vec![Compare::default()], success: writes, failure: Vec::new() }.into(),
        )
        .into()
    }

    /// Its writes, if it is a bundle.
    pub(super) fn bundled(&self) -> Option<&[RequestOp]> {
        let Some(Action::Keys(request)) = &self.action else { return None };
        match request.op()? {
            Op::Txn(TxnRequest { compare, success, .. }) if *compare == [Compare::default()] => Some(success),
            _ => None,
        }
    }

    /// Names the command for the library's request records. The server adds the keys of puts and deletions itself, because one
    /// command may have those of several calls.
    pub(super) fn describe(&self) -> Operation {
        match &self.action {
            Some(Action::Expire(Expiry { leases })) => {
                let ids: Vec<_> = leases.iter().map(|lease| format!("lease {:x}", lease.id)).collect();
                Operation::new("LeaseExpire").unknown_keys().detail(ids.join(", "))
            }
            _ => Operation::new("write"),
        }
    }

    pub(crate) fn needed_version(&self) -> u16 {
        if self.bundled().is_some() { Self::BUNDLES } else { 0 }
    }

    /// Whether the quota or a nearly full disk can refuse this command.
    pub(crate) fn is_held_to_quota(&self) -> bool {
        match &self.action {
            Some(Action::Keys(request)) => request.has(is_put_held_to_quota),
            _ => self.adds_data(),
        }
    }

    /// Estimates how many bytes this adds to the quota. A put with `ignore_value` counts without a value.
    pub(crate) fn added_bytes(&self) -> u64 {
        /// For a version's revisions, its lease and the lengths of its fields.
        const FIELD_BYTES: u64 = 24;
        fn of(request: &RequestOp) -> u64 {
            match request.op() {
                Some(Op::Put(put)) => (put.key.len() + put.value.len()) as u64 + FIELD_BYTES,
                Some(Op::Txn(txn)) => {
                    txn.success.iter().map(of).sum::<u64>().max(txn.failure.iter().map(of).sum())
                }
                _ => 0,
            }
        }
        if let Some(Action::Keys(request)) = &self.action { of(request) } else { 0 }
    }

    /// Whether a `NOSPACE` alarm refuses this command.
    pub fn adds_data(&self) -> bool {
        match &self.action {
            Some(Action::Keys(request)) => request.has_put(),
            action => matches!(action, Some(Action::Grant(_))),
        }
    }
}

/// Before each compaction, kube-apiserver records a revision in one small key. That put is exempt, because
/// kube-apiserver could otherwise never compact, and so never free any space.
fn is_put_held_to_quota(op: Op<'_>) -> bool {
    let Op::Put(put) = op else { return false };
    put.key != COMPACTION_KEY || put.value.len() > "-9223372036854775808".len()
}

/// Creates a command whose answer nobody waits for.
impl From<Action> for Command {
    fn from(action: Action) -> Self {
        Self { action: Some(action), ..Self::default() }
    }
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode_to_vec())
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(Bytes::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
