//! `View`: the store at one moment.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use openraft_node::StateError;
use redb::{Key, ReadOnlyTable, ReadTransaction, TableDefinition};

use super::Fault;
use super::keyspace::Keyspace;
use super::plan::{Single, conclude};
use super::rows::{self, Head, IndexKey, Lease, Place, Sealed, failed};
use crate::api::{Member, RequestOp, ResponseOp};

/// The store at one moment. Its calls fail if the database does.
pub struct View {
    transaction: ReadTransaction,
    pub(super) keys: Keyspace<ReadOnlyTable<IndexKey, Sealed>, ReadOnlyTable<Place, Sealed>>,
    head: Head,
    file: Arc<File>,
}

impl View {
    pub(super) fn open(transaction: ReadTransaction, file: Arc<File>) -> Result<Self, StateError> {
        let head = Head::read(&transaction.open_table(rows::HEAD).map_err(failed)?)?;
        let head = head.ok_or_else(|| StateError::damaged("the row with the revision is gone"))?;
        let (index, events) = (transaction.open_table(rows::INDEX), transaction.open_table(rows::EVENTS));
        let keys = Keyspace { index: index.map_err(failed)?, events: events.map_err(failed)? };
        Ok(Self { transaction, keys, head, file })
    }

    pub(super) fn table<K: Key + 'static>(
        &self,
        table: TableDefinition<K, Sealed>,
    ) -> Result<ReadOnlyTable<K, Sealed>, StateError> {
        self.transaction.open_table(table).map_err(failed)
    }

    /// Answers a read, or a transaction that has only reads.
    pub(super) fn answer(&self, request: &RequestOp) -> Result<ResponseOp, Fault> {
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
        rows::keys_of(&self.table(rows::LEASE_KEYS)?, lease, usize::MAX)
    }

    /// What nodes have announced. They need not be members any more.
    pub fn members(&self) -> Result<Vec<Member>, StateError> {
        rows::all(&self.table(rows::MEMBERS)?)
    }
}
