//! The records that the library keeps in an application's database.
//!
//! | key | value |
//! |---|---|
//! | `h` | the [`Head`], which every batch writes |
//! | `m` | the membership in force at the last applied entry |
//! | `s`, then a session id in 16 bytes | the session |
//! | `p`, then the kind of a plan row, then its number in 8 bytes | the row |
//!
//! A stored value is a format byte, the content in postcard, and a CRC-32 of the key and all of that. A wrong
//! checksum or a missing record is corruption. An intact record with an unknown format byte is not: it comes from
//! a newer release, and must not get the state replaced.

use openraft_adapters::{ClientSessions, PlanKey, PlanRow, RaftTypeConfig, codec};
use openraft_engine::{BasicNode, LogId, SnapshotMeta, StoredMembership};
use openraft_storage_sled::StateOwner;
use openraft_tables::Table;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::StateError;

/// The table that has the records, if the state is in the library's tables.
pub(crate) const RECORDS: Table = Table::local(RECORDS_NAME);
pub(crate) const RECORDS_NAME: &str = "records";

const FORMAT: u8 = 1;
pub(super) const HEAD: &[u8] = b"h";
const MEMBERSHIP: &[u8] = b"m";
const SESSION: u8 = b's';
const PLAN: u8 = b'p';

/// A key, and its value or `None` for a deletion.
pub(crate) type Record = (Vec<u8>, Option<Vec<u8>>);
pub(crate) type Meta = SnapshotMeta<u64, BasicNode>;

/// Which replica a state belongs to, and what it has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) owner: StateOwner,
    pub(crate) applied: Option<LogId<u64>>,
    pub(crate) membership: StoredMembership<u64, BasicNode>,
}

/// The position, and a summary of the other records, which reveals a missing or outdated one. If there is a plan,
/// the encoded head is followed by the number of its rows.
#[derive(Serialize, Deserialize)]
struct Head {
    owner: StateOwner,
    applied: Option<LogId<u64>>,
    membership: Option<LogId<u64>>,
    /// How many session records there are.
    sessions: u64,
    session_time_ms: u64,
}

impl Position {
    /// The metadata for a snapshot or a checkpoint of this state.
    pub(crate) fn meta(&self) -> Meta {
        let snapshot_id = self.applied.map_or("empty".to_owned(), |id| id.to_string());
        Meta { last_log_id: self.applied, membership: self.membership.clone(), snapshot_id }
    }

    /// The records to write: the head, and the plan rows and sessions that have changed since the last call.
    pub(crate) fn records<C: RaftTypeConfig>(
        &self,
        sessions: &mut ClientSessions<C>,
        with_membership: bool,
    ) -> Vec<Record> {
        let mut records = vec![sealed(HEAD.to_vec(), Some(self.encode_head(sessions)))];
        let plan_rows = sessions.take_plan_rows().into_iter();
        records.extend(plan_rows.map(|(key, row)| sealed(key_of_row(key), row)));
        if with_membership {
            records.push(sealed(MEMBERSHIP.to_vec(), Some(codec::encode_value(&self.membership))));
        }
        let session_rows = sessions.take_rows().into_iter();
        records.extend(session_rows.map(|(id, row)| sealed(key_of_session(id), row)));
        records
    }

    fn encode_head<C: RaftTypeConfig>(&self, sessions: &ClientSessions<C>) -> Vec<u8> {
        let head = Head {
            owner: self.owner,
            applied: self.applied,
            membership: self.membership.log_id,
            sessions: sessions.len() as u64,
            session_time_ms: sessions.time_ms(),
        };
        match sessions.plan().rows().len() {
            0 => codec::encode_value(&head),
            plan_row_count => codec::encode_value(&(head, plan_row_count)),
        }
    }
}

/// Returns the head and the number of plan rows.
fn decode_head(content: &[u8]) -> Result<(Head, usize), StateError> {
    match decode::<Head>(content) {
        Ok(head) => Ok((head, 0)),
        // Decoding fails if bytes are left over, as they are when the number follows.
        Err(_) => decode(content),
    }
}

/// All records of a database, verified. The sessions and the plan rows are still encoded.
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
        let mut head = None;
        let mut membership: Option<StoredMembership<u64, BasicNode>> = None;
        let mut sessions = Vec::new();
        let mut plan = Vec::new();
        for (key, value) in &records {
            let content = unseal(key, value)?;
            match &key[..] {
                HEAD => head = Some(decode_head(content)?),
                MEMBERSHIP => membership = Some(decode(content)?),
                [SESSION, ..] => sessions.push(content.to_vec()),
                [PLAN, ..] => plan.push(content.to_vec()),
                _ => return Err(from_newer_release()),
            }
        }

        let (head, plan_row_count) = head.ok_or_else(inconsistent)?;
        let membership = membership.ok_or_else(inconsistent)?;
        let matches_head = head.membership == membership.log_id
            && head.sessions == sessions.len() as u64
            && plan_row_count == plan.len();
        if !matches_head {
            return Err(inconsistent());
        }
        let position = Position { owner: head.owner, applied: head.applied, membership };
        Ok(Some(Self { position, session_time_ms: head.session_time_ms, sessions, plan }))
    }

    /// Decodes the sessions, which also carry the plan.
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

/// The key of the record for a plan row.
pub(crate) fn key_of_row((kind, number): PlanKey) -> Vec<u8> {
    [&[PLAN, kind], &number.to_be_bytes()[..]].concat()
}

fn key_of_session(id: u128) -> Vec<u8> {
    [&[SESSION], &id.to_be_bytes()[..]].concat()
}

/// Verifies and decodes the record for a plan row.
pub(super) fn row_in(key: &[u8], value: &[u8]) -> Result<PlanRow, StateError> {
    decode(unseal(key, value)?)
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize().to_le_bytes()
}

/// Adds the format byte and the checksum to `content`, unless the record is a deletion.
fn sealed(key: Vec<u8>, mut content: Option<Vec<u8>>) -> Record {
    if let Some(value) = &mut content {
        value.insert(0, FORMAT);
        value.extend(checksum(&key, value));
    }
    (key, content)
}

/// Verifies the checksum and the format byte of `value`, and returns the content between them.
fn unseal<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], StateError> {
    let (body, stored_checksum) = value.split_last_chunk().ok_or_else(wrong_checksum)?;
    if checksum(key, body) != *stored_checksum {
        return Err(wrong_checksum());
    }
    match body {
        [FORMAT, content @ ..] => Ok(content),
        [_unknown_format, ..] => Err(from_newer_release()),
        [] => Err(wrong_checksum()),
    }
}

/// `content` has passed its checksum, so a failure is not corruption.
fn decode<T: DeserializeOwned>(content: &[u8]) -> Result<T, StateError> {
    codec::decode_value(content).map_err(|_| from_newer_release())
}

fn wrong_checksum() -> StateError {
    StateError::damaged("one of the library's records does not match its checksum")
}

fn inconsistent() -> StateError {
    StateError::damaged(
        "the library's records are inconsistent; DiskApp::apply must store and delete all the \
         records that it is given",
    )
}

fn from_newer_release() -> StateError {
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
        let applied = LogId::new(2, 1, 9);
        let mut sessions = ClientSessions::<AnyTypes>::new();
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
    fn a_flipped_bit_or_a_truncated_or_missing_record_is_corruption() {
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
