//! A consistent, read-only view of the store.

use std::sync::Arc;

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::View as Tables;
use prost::Message;

use super::list::Counts;
use super::plan::{Single, Step, with_revision};
use super::rows::{self, LEASES, Lease, MEMBERS, ROLES, USERS, number_key};
use super::versions::Keyspace;
use super::{AnswerBudget, Caller, Fault, Head, Rest, Rights, Role, Use, User, accounts};
use crate::api::{Error, Member, RangeRequest, RangeResponse, RequestOp, ResponseOp, Span};

/// A consistent, read-only view of the store. Its methods fail if the tables cannot be read.
pub struct View {
    pub(super) tables: Tables,
    head: Head,
    pub(super) counts: Arc<Counts>,
}

impl View {
    pub(super) fn of(tables: Tables, counts: Arc<Counts>) -> Result<Self, StateError> {
        Ok(Self { head: Head::read(&tables)?, tables, counts })
    }

    pub(super) fn keys(&self) -> Keyspace<'_> {
        Keyspace(&self.tables)
    }

    /// Runs `look`.
    ///
    /// # Errors
    /// Those of `look`.
    #[deprecated = "every read notices damage by itself: call `look` directly"]
    pub fn guarded<T>(&self, look: impl FnOnce(&Self) -> Result<T, StateError>) -> Result<T, StateError> {
        look(self)
    }

    /// Looks up what a client may do. Fails if authentication is enabled and the client has not authenticated.
    pub fn rights(&self, caller: Option<&Caller>) -> Result<Rights, Fault> {
        Rights::of(caller, &self.head, &self.tables)
    }

    /// Answers a read. For a long answer, this returns the first piece and [`list_on`](Self::list_on) the
    /// others.
    pub fn range(
        &self,
        request: &RangeRequest,
        rights: &Rights,
    ) -> Result<(RangeResponse, Option<Rest>), Fault> {
        self.range_within(request, rights, AnswerBudget::of(u64::MAX))
    }

    pub(crate) fn range_within(
        &self,
        request: &RangeRequest,
        rights: &Rights,
        mut budget: AnswerBudget,
    ) -> Result<(RangeResponse, Option<Rest>), Fault> {
        rights.check(Use::Read, &request.span())?;
        self.head.check_alarms(|| false)?;
        Step::Single(Single::Range(request)).check_reads(&self.head)?;
        let answer = match request.is_in_key_order() {
            true => self.list(request)?,
            false => (self.keys().range(request, self.head.revision, &mut budget)?, None),
        };
        Ok(budget.check().map(|_| answer)?)
    }

    /// Answers a read or a read-only transaction in one piece.
    pub fn answer(&self, request: &RequestOp, rights: &Rights) -> Result<ResponseOp, Fault> {
        self.answer_within(request, rights, AnswerBudget::of(u64::MAX))
    }

    pub(crate) fn answer_within(
        &self,
        request: &RequestOp,
        rights: &Rights,
        mut budget: AnswerBudget,
    ) -> Result<ResponseOp, Fault> {
        rights.check_request(request, &self.tables)?;
        self.head.check_alarms(|| false)?;
        let step = self.keys().plan(request, self.head.revision)?;
        step.check_reads(&self.head)?;
        let response = step.run(&mut |single| match single {
            Single::Range(range) => self.keys().range(range, self.head.revision, &mut budget).map(Into::into),
            Single::Put(_) | Single::Delete(_) => Err(StateError::new("a query cannot write")),
        })?;
        Ok(budget.check().map(|_| with_revision(response, self.head.revision))?)
    }

    /// Estimates the size that the answer to a write would have in this view. The inner error means that it
    /// exceeds `budget`.
    pub(crate) fn weigh_answer(
        &self,
        request: &RequestOp,
        rights: &Rights,
        mut budget: AnswerBudget,
    ) -> Result<Result<u64, Error>, Fault> {
        rights.check_request(request, &self.tables)?;
        for single in self.keys().plan(request, self.head.revision)?.singles() {
            let before = match single {
                Single::Range(range) => {
                    self.keys().select(range, self.head.revision, &mut budget)?;
                    continue;
                }
                Single::Put(put) if put.prev_kv => Span::of(put.key.clone()),
                Single::Delete(delete) if delete.prev_kv => Span::new(&delete.key, &delete.range_end),
                Single::Put(_) | Single::Delete(_) => continue,
            };
            self.keys().scan(&before, i64::MAX, &mut |_, found| Ok(budget.take(found.bytes)))?;
        }
        Ok(budget.check())
    }

    /// The metadata of the whole store.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The disk space that the file occupies. This and [`bytes_in_use`](Self::bytes_in_use) lag behind the
    /// writes by up to five seconds.
    pub fn file_bytes(&self) -> Result<u64, StateError> {
        Ok(self.tables.sizes().allocated)
    }

    /// The part of the file that holds rows.
    pub fn bytes_in_use(&self) -> u64 {
        self.tables.sizes().in_use
    }

    /// All leases, in the order of their ids.
    pub fn leases(&self) -> Result<Vec<Lease>, StateError> {
        rows::all(&self.tables, LEASES)
    }

    /// The lease with this id.
    pub fn lease(&self, id: i64) -> Result<Option<Lease>, StateError> {
        rows::get(&self.tables, LEASES, number_key(id))
    }

    /// The keys attached to a lease, in key order.
    pub fn keys_of(&self, lease: i64) -> Result<Vec<Bytes>, StateError> {
        rows::keys_of(&self.tables, lease).collect()
    }

    pub(crate) fn keys_within(&self, lease: i64, mut budget: AnswerBudget) -> Result<Vec<Bytes>, Fault> {
        let keys = rows::keys_of(&self.tables, lease)
            .take_while(|key| budget.take(key.as_ref().map_or(0, |key| key.len() as u64)))
            .collect::<Result<_, _>>()?;
        Ok(budget.check().map(|_| keys)?)
    }

    /// Fails unless the client may read each key of a lease.
    pub fn check_lease(&self, lease: i64, rights: &Rights) -> Result<(), Fault> {
        rights.check_lease(Use::Read, lease, &self.tables)
    }

    /// The user with this name.
    pub fn user(&self, name: &str) -> Result<Option<User>, StateError> {
        accounts::user(&self.tables, name)
    }

    /// The role with this name.
    pub fn role(&self, name: &str) -> Result<Option<Role>, StateError> {
        accounts::role(&self.tables, name)
    }

    /// All users, in the order of their names.
    pub fn users(&self) -> Result<Vec<User>, StateError> {
        rows::all(&self.tables, USERS)
    }

    /// All roles, in the order of their names.
    pub fn roles(&self) -> Result<Vec<Role>, StateError> {
        rows::all(&self.tables, ROLES)
    }

    /// Hashes the keys at the compacted revision and the later events up to `revision`, where 0 means the
    /// latest. The result does not depend on the progress of the sweep.
    pub fn hash_of_keys(&self, revision: i64) -> Result<u32, Fault> {
        let compacted = self.head.compacted;
        let mut hash = crc32fast::Hasher::new();
        let revision = if revision > 0 { revision } else { self.head.revision };
        if !(compacted..=self.head.revision).contains(&revision) {
            return Err(if revision < compacted { Error::COMPACTED } else { Error::FUTURE_REVISION }.into());
        }
        let zero = Bytes::from_static(&[0]);
        self.keys().scan(&Span::new(&zero, &zero), compacted, &mut |_, found| {
            hash.update(&self.keys().load(&found)?.encode_length_delimited_to_vec());
            Ok(true)
        })?;
        let events = self.keys().events((compacted + 1, 0));
        for event in events.take_while(|event| !event.as_ref().is_ok_and(|event| event.place.0 > revision)) {
            hash.update(&event?.kv.encode_length_delimited_to_vec());
        }
        Ok(hash.finalize())
    }

    /// The member rows: what each current or former member announced, and the peer URLs of expected members.
    pub fn members(&self) -> Result<Vec<Member>, StateError> {
        rows::all(&self.tables, MEMBERS)
    }
}
