//! `View`: the store at one moment.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;
use redb::{Key, ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition};

use super::accounts::{self, ROLE, USER};
use super::keyspace::Keyspace;
use super::list::Counts;
use super::plan::{Single, Step, conclude};
use super::rows::{self, Head, IndexKey, Lease, Place, Sealed, failed};
use super::{Caller, Fault, Rest, Rights, Role, Use, User};
use crate::api::{Error, KeyValue, Member, RangeRequest, RangeResponse, RequestOp, ResponseOp, Span};

/// The store at one moment. Its calls fail if the database does.
pub struct View {
    transaction: ReadTransaction,
    pub(super) keys: Keyspace<ReadOnlyTable<IndexKey, Sealed>, ReadOnlyTable<Place, Sealed>>,
    head: Head,
    file: Arc<File>,
    pub(super) counts: Arc<Counts>,
}

impl View {
    pub(super) fn open(
        transaction: ReadTransaction,
        file: Arc<File>,
        counts: Arc<Counts>,
    ) -> Result<Self, StateError> {
        let head = Head::read(&transaction.open_table(rows::HEAD).map_err(failed)?)?;
        let head = head.ok_or_else(|| StateError::damaged("the row with the revision is gone"))?;
        let (index, events) = (transaction.open_table(rows::INDEX), transaction.open_table(rows::EVENTS));
        let keys = Keyspace { index: index.map_err(failed)?, events: events.map_err(failed)? };
        Ok(Self { transaction, keys, head, file, counts })
    }

    pub(super) fn table<K: Key + 'static>(
        &self,
        table: TableDefinition<K, Sealed>,
    ) -> Result<ReadOnlyTable<K, Sealed>, StateError> {
        self.transaction.open_table(table).map_err(failed)
    }

    /// What a client may do. Fails if it must say who it is, and has not.
    pub fn rights(&self, caller: Option<&Caller>) -> Result<Rights, Fault> {
        match self.head.auth_enabled_at {
            Some(_) => Rights::of(caller, &self.head, &self.table(rows::ACCOUNTS)?),
            None => Ok(Rights::ALL),
        }
    }

    /// Answers a read. If the answer is long, this is its first piece, and [`list_on`](Self::list_on) gives the others.
    pub fn range(
        &self,
        request: &RangeRequest,
        rights: &Rights,
    ) -> Result<(RangeResponse, Option<Rest>), Fault> {
        rights.check(Use::Read, &request.span())?;
        self.head.check_alarms(|| false)?;
        Step::Single(Single::Range(request)).check_reads(&self.head)?;
        Ok(match request.is_in_key_order() {
            true => self.list(request)?,
            false => (self.keys.range(request, self.head.revision)?, None),
        })
    }

    /// Answers a read, or a transaction that has only reads, as a whole.
    pub fn answer(&self, request: &RequestOp, rights: &Rights) -> Result<ResponseOp, Fault> {
        rights.check_request(request, &self.table(rows::LEASE_KEYS)?)?;
        self.head.check_alarms(|| false)?;
        let step = self.keys.plan(request, self.head.revision)?;
        step.check_reads(&self.head)?;
        let response = step.run(&mut |single| match single {
            Single::Range(range) => self.keys.range(range, self.head.revision).map(Into::into),
            Single::Put(_) | Single::Delete(_) => Err(StateError::new("a query cannot write")),
        })?;
        Ok(conclude(response, self.head.revision))
    }

    /// What is true of the store as a whole.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The length of the database's file.
    pub fn file_bytes(&self) -> Result<u64, StateError> {
        Ok(self.file.metadata()?.len())
    }

    /// All leases, in the order of their ids.
    pub fn leases(&self) -> Result<Vec<Lease>, StateError> {
        rows::all(&self.table(rows::LEASES)?)
    }

    /// The lease with this id.
    pub fn lease(&self, id: i64) -> Result<Option<Lease>, StateError> {
        rows::get(&self.table(rows::LEASES)?, id)
    }

    /// The keys that end with a lease, in their order.
    pub fn keys_of(&self, lease: i64) -> Result<Vec<Bytes>, StateError> {
        rows::keys_of(&self.table(rows::LEASE_KEYS)?, lease)?.collect()
    }

    /// Fails unless the client may read each key of a lease.
    pub fn check_lease(&self, lease: i64, rights: &Rights) -> Result<(), Fault> {
        rights.check_lease(Use::Read, lease, &self.table(rows::LEASE_KEYS)?)
    }

    /// The user with this name.
    pub fn user(&self, name: &str) -> Result<Option<User>, StateError> {
        accounts::user(&self.table(rows::ACCOUNTS)?, name)
    }

    /// The role with this name.
    pub fn role(&self, name: &str) -> Result<Option<Role>, StateError> {
        accounts::role(&self.table(rows::ACCOUNTS)?, name)
    }

    /// All users, in the order of their names.
    pub fn users(&self) -> Result<Vec<User>, StateError> {
        accounts::all(&self.table(rows::ACCOUNTS)?, USER)
    }

    /// All roles, in the order of their names.
    pub fn roles(&self) -> Result<Vec<Role>, StateError> {
        accounts::all(&self.table(rows::ACCOUNTS)?, ROLE)
    }

    /// A hash of the keys at the compacted revision, and of the events from then on to `revision`. It does not depend on how
    /// far the sweep is. 0 is the last revision.
    pub fn hash_of_keys(&self, revision: i64) -> Result<u32, Fault> {
        let (compacted, mut hash) = (self.head.compacted, crc32fast::Hasher::new());
        let revision = if revision > 0 { revision } else { self.head.revision };
        if !(compacted..=self.head.revision).contains(&revision) {
            return Err(if revision < compacted { Error::COMPACTED } else { Error::FUTURE_REVISION }.into());
        }
        let zero = Bytes::from_static(&[0]);
        self.keys.scan(&Span::new(&zero, &zero), compacted, &mut |_, found| {
            hash.update(&self.keys.load(found.place)?.encode_length_delimited_to_vec());
            Ok(true)
        })?;
        for row in self.keys.events.range((compacted + 1, 0)..(revision + 1, 0)).map_err(failed)? {
            hash.update(&rows::entry::<_, KeyValue>(row)?.1.encode_length_delimited_to_vec());
        }
        Ok(hash.finalize())
    }

    /// What nodes have announced, who need not be members any more; and with their peer URLs, those who are expected.
    pub fn members(&self) -> Result<Vec<Member>, StateError> {
        rows::all(&self.table(rows::MEMBERS)?)
    }
}
