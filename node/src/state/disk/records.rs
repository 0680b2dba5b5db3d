//! The records that the library keeps in an application's database.
//!
//! | key | value |
//! |---|---|
//! | `h` | the [`Head`], which every batch writes |
//! | `m` | the membership in force at the last applied entry |
//! | `s`, and the id of a session in 16 bytes | the session |
//! | `p`, the kind of a row of the plan, and its number in 8 bytes | the row |
//!
//! A value is in postcard. A byte for the format comes before it, and the CRC-32 of key and value after it.

use openraft_adapters::{ClientSessions, PlanKey, PlanRow, RaftTypeConfig, codec};
use openraft_engine::{BasicNode, LogId, SnapshotMeta, StoredMembership};
use openraft_storage_sled::StateOwner;
use openraft_tables::Table;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::StateError;

/// Where the library's own tables keep them.
pub(crate) const RECORDS: Table = Table::local("records");

const FORMAT: u8 = 1;
pub(super) const HEAD: &[u8] = b"h";
const MEMBERSHIP: &[u8] = b"m";
const SESSION: u8 = b's';
const PLAN: u8 = b'p';

/// A key, and its value or `None` for a deletion.
pub(crate) type Record = (Vec<u8>, Option<Vec<u8>>);
pub(crate) type Meta = SnapshotMeta<u64, BasicNode>;

/// Whose state a database has, and how far it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) owner: StateOwner,
    pub(crate) applied: Option<LogId<u64>>,
    pub(crate) membership: StoredMembership<u64, BasicNode>,
}

/// It also describes the other records, so that a missing or old one is noticed. If there is a plan, the number of
/// its rows follows.
#[derive(Serialize, Deserialize)]
struct Head {
    owner: StateOwner,
    applied: Option<LogId<u64>>,
    membership: Option<LogId<u64>>,
    sessions: u64,
    session_time_ms: u64,
}

impl Position {
    /// The description of a snapshot or a checkpoint of this state.
    pub(crate) fn meta(&self) -> Meta {
        let snapshot_id = self.applied.map_or("empty".to_owned(), |id| id.to_string());
        Meta { last_log_id: self.applied, membership: self.membership.clone(), snapshot_id }
    }

    /// The records that have changed.
    pub(crate) fn records<C: RaftTypeConfig>(
        &self,
        sessions: &mut ClientSessions<C>,
        with_membership: bool,
    ) -> Vec<Record> {
        let head = Head {
            owner: self.owner,
            applied: self.applied,
            membership: self.membership.log_id,
            sessions: sessions.len() as u64,
            session_time_ms: sessions.time_ms(),
        };
        let head = match sessions.plan().rows().len() {
            0 => codec::encode_value(&head),
            rows => codec::encode_value(&(head, rows)),
        };
        let mut records = vec![(HEAD.to_vec(), Some(head))];
        records.extend(sessions.take_plan_rows().into_iter().map(|(key, row)| (key_of_row(key), row)));
        records.extend(
            with_membership.then(|| (MEMBERSHIP.to_vec(), Some(codec::encode_value(&self.membership)))),
        );
        let session = |(id, row): (u128, _)| ([&[SESSION], &id.to_be_bytes()[..]].concat(), row);
        records.extend(sessions.take_rows().into_iter().map(session));
        for (key, value) in &mut records {
            if let Some(value) = value {
                value.insert(0, FORMAT);
                value.extend(checksum(key, value));
            }
        }
        records
    }
}

/// The records of a database.
pub(crate) struct Stored {
    pub(crate) position: Position,
    session_time_ms: u64,
    sessions: Vec<Vec<u8>>,
    plan: Vec<Vec<u8>>,
}

impl Stored {
    /// `None` if there are no records.
    pub(crate) fn decode(records: Vec<(Vec<u8>, Vec<u8>)>) -> Result<Option<Self>, StateError> {
        if records.is_empty() {
            return Ok(None);
        }
        let (mut head, mut membership, mut sessions) =
            (None::<Head>, None::<StoredMembership<_, _>>, Vec::new());
        let (mut plan, mut plan_rows) = (Vec::new(), 0);
        for (key, value) in &records {
            let content = unseal(key, value)?;
            match &key[..] {
                HEAD => {
                    let (known, rows) = decode(content).map(|head| (head, 0)).or_else(|_| decode(content))?;
                    (head, plan_rows) = (Some(known), rows);
                }
                [PLAN, ..] => plan.push(content.to_vec()),
                MEMBERSHIP => membership = Some(decode(content)?),
                [SESSION, ..] => sessions.push(content.to_vec()),
                _ => return Err(of_newer_release()),
            }
        }
        let fit = |(head, membership): &(Head, StoredMembership<_, _>)| {
            head.membership == membership.log_id
                && head.sessions == sessions.len() as u64
                && plan_rows == plan.len()
        };
        let Some((Head { owner, applied, session_time_ms, .. }, membership)) =
            head.zip(membership).filter(fit)
        else {
            return Err(StateError::damaged(
                "the library's records are inconsistent; DiskApp::apply must store and delete all the \
                 records that it is given",
            ));
        };
        Ok(Some(Self { position: Position { owner, applied, membership }, session_time_ms, sessions, plan }))
    }

    pub(crate) fn sessions<C>(&self) -> Result<ClientSessions<C>, StateError>
    where
        C: RaftTypeConfig<R: Serialize + DeserializeOwned>,
    {
        let mut sessions = ClientSessions::new();
        let rows = self.sessions.iter().map(Vec::as_slice);
        sessions.read_rows(self.session_time_ms, rows).map_err(StateError::damaged)?;
        sessions.read_plan_rows(self.plan.iter().map(Vec::as_slice)).map_err(StateError::damaged)?;
        Ok(sessions)
    }
}

/// The key of the record for a row of the plan.
pub(crate) fn key_of_row((kind, number): PlanKey) -> Vec<u8> {
    [&[PLAN, kind], &number.to_be_bytes()[..]].concat()
}

/// The row in such a record.
pub(super) fn row_in(key: &[u8], value: &[u8]) -> Result<PlanRow, StateError> {
    decode(unseal(key, value)?)
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize().to_le_bytes()
}

fn unseal<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], StateError> {
    match value.split_last_chunk().filter(|(sealed, stated)| checksum(key, sealed) == **stated) {
        Some(([FORMAT, content @ ..], _)) => Ok(content),
        Some(([_, ..], _)) => Err(of_newer_release()),
        _ => Err(StateError::damaged("one of the library's records does not match its checksum")),
    }
}

fn decode<T: DeserializeOwned>(content: &[u8]) -> Result<T, StateError> {
    codec::decode_value(content).map_err(|_| of_newer_release())
}

fn of_newer_release() -> StateError {
    StateError::new("its records were written by a newer release of the library: run that release")
}

#[cfg(test)]
mod tests {
    use openraft_adapters::{ClientSession, Entry, EntryPayload, PlanEdit};
    use openraft_engine::StoreId;

    use super::*;
    use crate::base::any_types::AnyTypes;

    type Records = Vec<(Vec<u8>, Vec<u8>)>;

    fn sample() -> (Position, Records) {
        let (applied, mut sessions) = (LogId::new(2, 1, 9), ClientSessions::<AnyTypes>::new());
        let opened =
            Entry::new(applied, EntryPayload::Blank).in_session(ClientSession { client_id: 7, sequence: 0 });
        sessions.apply(&opened, |_| ());
        let edit = sessions.plan().edit((2, 5), Some(vec![1, 2]));
        sessions.apply(&Entry::changing_plan(applied, PlanEdit::encode(&[edit]).into()), |_| ());
        let owner = StateOwner { group: 3, store_id: StoreId(5) };
        let position = Position { owner, applied: Some(applied), membership: StoredMembership::default() };
        let records = position.records(&mut sessions, true).into_iter();
        (position, records.map(|(key, value)| (key, value.unwrap())).collect())
    }

    #[test]
    fn records_are_read_back_in_any_order() {
        let (position, mut records) = sample();
        records.reverse();
        let stored = Stored::decode(records).unwrap().unwrap();
        let sessions = stored.sessions::<AnyTypes>().unwrap();
        assert_eq!(
            (sessions.len(), sessions.plan().generation((2, 5)), stored.position),
            (1, Some(9), position)
        );
    }

    #[test]
    fn any_changed_bit_and_any_cut_or_missing_record_is_damage() {
        let (_, records) = sample();
        let is_damage = |change: &dyn Fn(&mut Records)| {
            let mut changed = records.clone();
            change(&mut changed);
            Stored::decode(changed).is_err_and(|error| error.is_damage())
        };
        for (at, (key, value)) in records.iter().enumerate() {
            assert!(is_damage(&|records| drop(records.remove(at))));
            assert!((0..value.len()).all(|length| is_damage(&|records| records[at].1.truncate(length))));
            assert!(
                (0..8 * key.len()).all(|bit| is_damage(&|records| records[at].0[bit / 8] ^= 1 << (bit % 8)))
            );
            assert!(
                (0..8 * value.len())
                    .all(|bit| is_damage(&|records| records[at].1[bit / 8] ^= 1 << (bit % 8)))
            );
        }
    }
}
