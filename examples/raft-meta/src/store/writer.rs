//! `Writer`: carries out the commands of one batch.

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;
use redb::{ReadableTableMetadata, Table, WriteTransaction};

use super::keyspace::{Found, Keyspace};
use super::plan::{Single, Step, conclude};
use super::rows::{self, AccountKey, Head, IndexKey, Lease, LeaseKey, Place, Sealed, Version, failed};
use super::{Action, Caller, Changes, Command, Fault, Observer, Outcome, Page, Renewal, Rights, Use, divide};
use crate::api::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmType, DeleteRangeRequest, DeleteRangeResponse, Error,
    KeyValue, LeaseGrantRequest, Member, PutRequest, PutResponse, RequestOp, ResponseHeader, ResponseOp,
    Span,
};

/// The bounds of a lease's time to live, in seconds.
const LEAST_TTL: i64 = 2;
const MOST_TTL: i64 = 9_000_000_000;
/// How many alarms are kept. Clients can raise them for any member id.
const MOST_ALARMS: usize = 256;
/// A deletion has this many keys in memory at a time.
const DELETED_AT_ONCE: usize = 1_024;

pub(super) struct Writer<'t> {
    pub(super) keys: Keyspace<Table<'t, IndexKey, Sealed>, Table<'t, Place, Sealed>>,
    pub(super) leases: Table<'t, i64, Sealed>,
    lease_keys: Table<'t, LeaseKey, Sealed>,
    pub(super) members: Table<'t, u64, Sealed>,
    pub(super) accounts: Table<'t, AccountKey, Sealed>,
    heads: Table<'t, (), Sealed>,
    records: Table<'t, &'static [u8], &'static [u8]>,
    pub(super) head: Head,
    /// How many events the revision after that of `head` has so far.
    position: u32,
    changes: Changes,
    /// That of the observer, if there is one.
    process: Option<u64>,
    room_for_events: usize,
}

impl<'t> Writer<'t> {
    pub(super) fn open(
        transaction: &'t WriteTransaction,
        observer: Option<&dyn Observer>,
    ) -> Result<Self, StateError> {
        let (heads, records) =
            (rows::open(transaction, rows::HEAD)?, rows::open(transaction, rows::RECORDS)?);
        let head = match Head::read(&heads)? {
            Some(head) => head,
            None if records.is_empty().map_err(failed)? => Head::first(),
            None => return Err(StateError::damaged("the row with the revision is gone")),
        };
        Ok(Self {
            keys: Keyspace {
                index: rows::open(transaction, rows::INDEX)?,
                events: rows::open(transaction, rows::EVENTS)?,
            },
            leases: rows::open(transaction, rows::LEASES)?,
            lease_keys: rows::open(transaction, rows::LEASE_KEYS)?,
            members: rows::open(transaction, rows::MEMBERS)?,
            accounts: rows::open(transaction, rows::ACCOUNTS)?,
            heads,
            records,
            head,
            position: 0,
            changes: Changes { events: observer.map(|_| Vec::new()), ..Changes::default() },
            process: observer.map(Observer::process),
            room_for_events: observer.map_or(0, Observer::room_for_events),
        })
    }

    pub(super) fn close(mut self) -> Result<(Head, Changes), StateError> {
        rows::insert(&mut self.heads, (), &self.head)?;
        Ok((self.head, self.changes))
    }

    pub(super) fn set_record(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StateError> {
        match value {
            Some(value) => self.records.insert(key, value).map(drop).map_err(failed),
            None => self.records.remove(key).map(drop).map_err(failed),
        }
    }

    /// See [`Head::raise_revision`].
    pub(super) fn raise_revision(&mut self, by: i64) -> Result<(), StateError> {
        // The observer must skip the revisions between.
        self.changes.events = None;
        self.head.raise_revision(by)
    }

    /// `index` is that of the command in the log.
    pub(super) fn execute(&mut self, index: u64, command: &Command) -> Result<(), StateError> {
        let is_awaited = self.process == Some(command.process);
        let outcome = divide(self.carry_out(index, command, is_awaited))?;
        if is_awaited {
            let outcome = outcome.map(|outcome| Outcome { revision: self.head.revision, ..outcome });
            self.changes.answers.push((command.request, outcome));
        }
        Ok(())
    }

    fn carry_out(&mut self, index: u64, command: &Command, is_awaited: bool) -> Result<Outcome, Fault> {
        let later =
            || StateError::new("a later release of raft-meta has written this command: upgrade this node");
        let (action, mut outcome) = (command.action.as_ref().ok_or_else(later)?, Outcome::default());
        if command.process != 0 {
            self.check_rights(action, command.caller.as_ref())?;
        }
        if matches!(action, Action::Keys(_) | Action::Compact(_) | Action::Grant(_) | Action::Revoke(_)) {
            self.head.check_alarms(|| command.adds_data())?;
        }
        match action {
            Action::Keys(request) => outcome.response = self.change_keys(request, is_awaited)?,
            Action::Compact(revision) => self.compact(*revision)?,
            Action::Sweep(events) => self.sweep(*events)?,
            Action::Grant(request) => outcome.ttls.push(Ok(self.grant(request, index)?)),
            Action::Revoke(id) => {
                self.lease(*id)?.ok_or(Error::LEASE_NOT_FOUND)?;
                self.revoke(*id)?;
            }
            Action::Renew(Renewal { ids, callers }) => {
                for (number, id) in ids.iter().enumerate() {
                    let caller = callers.get(number).filter(|caller| **caller != Caller::default());
                    outcome.ttls.push(divide(self.renew(*id, caller, index))?);
                }
            }
            Action::Expire(expiry) => {
                for seen in &expiry.leases {
                    if self.lease(seen.id)?.is_some_and(|lease| lease.renewed == seen.renewed) {
                        self.revoke(seen.id)?;
                    }
                }
            }
            Action::Announce(member) => drop(rows::insert(&mut self.members, member.id, member)?),
            Action::Alarm(request) => outcome.alarm = self.change_alarm(request),
            Action::Accounts(command) => self.change_accounts(command.change.as_ref().ok_or_else(later)?)?,
            Action::Expect(member) => self.expect(member)?,
            Action::Forget(id) => {
                if rows::get::<_, Member>(&self.members, *id)?.is_some_and(|row| !row.peer_urls.is_empty()) {
                    rows::remove(&mut self.members, *id)?;
                }
            }
            Action::Defragment(_) => self.changes.wants_defragmentation |= is_awaited,
        }
        Ok(outcome)
    }

    fn rights(&self, caller: Option<&Caller>) -> Result<Rights, Fault> {
        Rights::of(caller, &self.head, &self.accounts)
    }

    fn check_rights(&self, action: &Action, caller: Option<&Caller>) -> Result<(), Fault> {
        match action {
            Action::Keys(request) => self.rights(caller)?.check_request(request, &self.lease_keys),
            Action::Grant(_) => self.rights(caller).map(drop),
            Action::Revoke(id) => self.rights(caller)?.check_lease(Use::Write, *id, &self.lease_keys),
            // Each of its leases has a caller of its own.
            Action::Renew(_) => Ok(()),
            _ => Ok(self.rights(caller)?.check_root()?),
        }
    }

    /// Two processes must not find one id by their URL, nor one process two.
    fn expect(&mut self, member: &Member) -> Result<(), Fault> {
        let rows: Vec<Member> = rows::all(&self.members)?;
        if rows.iter().any(|row| row.id != member.id && row.peer_urls == member.peer_urls) {
            return Err(Error::URL_EXISTS.into());
        }
        if rows.iter().any(|row| row.id == member.id && row.peer_urls.is_empty()) {
            return Err(Error::MEMBER_NOT_FOUND.because("it has started meanwhile: ask again").into());
        }
        Ok(rows::insert(&mut self.members, member.id, member).map(drop)?)
    }

    /// The revision that a read sees now.
    fn present(&self) -> i64 {
        self.head.revision + i64::from(self.position > 0)
    }

    /// Ends the open revision, if it has events.
    fn end_revision(&mut self) {
        (self.head.revision, self.position) = (self.present(), 0);
    }

    fn change_keys(&mut self, request: &RequestOp, is_awaited: bool) -> Result<ResponseOp, Fault> {
        let step = self.keys.plan(request, self.head.revision)?;
        self.check_puts(&step)?;
        step.check_reads(&self.head)?;
        let response = step.run(&mut |single| match single {
            Single::Range(range) if is_awaited => self.keys.range(range, self.present()).map(Into::into),
            Single::Range(_) => Ok(ResponseOp::default()),
            Single::Put(put) => self.put(put).map(Into::into),
            Single::Delete(delete) => self.delete(delete, is_awaited).map(Into::into),
        })?;
        self.end_revision();
        Ok(conclude(response, self.head.revision))
    }

    fn check_puts(&self, step: &Step<'_>) -> Result<(), Fault> {
        // No other deletion can come before a put of its keys: `check` has refused that.
        let mut deleted_from: Option<&Bytes> = None;
        for single in step.singles() {
            match single {
                Single::Delete(delete) if Span::new(&delete.key, &delete.range_end).is_open() => {
                    deleted_from = Some(deleted_from.map_or(&delete.key, |from| from.min(&delete.key)));
                }
                Single::Put(put) => {
                    let lacks_lease = put.lease != 0 && self.lease(put.lease)?.is_none();
                    let lacks_key = (put.ignore_value || put.ignore_lease)
                        && (deleted_from.is_some_and(|from| *from <= put.key)
                            || self.keys.find(&put.key, i64::MAX)?.is_none());
                    // If it lacks both, etcd names the key in a transaction, and otherwise the lease.
                    match (lacks_key, lacks_lease, step) {
                        (false, false, _) => {}
                        (true, false, _) | (true, true, Step::Txn { .. }) => {
                            return Err(Error::KEY_NOT_FOUND.into());
                        }
                        (_, true, _) => return Err(Error::LEASE_NOT_FOUND.into()),
                    }
                }
                Single::Delete(_) | Single::Range(_) => {}
            }
        }
        Ok(())
    }

    fn put(&mut self, request: &PutRequest) -> Result<PutResponse, StateError> {
        let (revision, found) = (self.head.revision + 1, self.keys.find(&request.key, i64::MAX)?);
        let is_needed = request.prev_kv || request.ignore_value;
        let before = found.filter(|_| is_needed).map(|found| self.keys.load(found.place)).transpose()?;
        let kept_value = before.as_ref().filter(|_| request.ignore_value).map(|before| before.value.clone());
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: found.map_or(revision, |found| found.version.create_revision),
            mod_revision: revision,
            version: found.map_or(1, |found| found.version.version + 1),
            value: kept_value.unwrap_or_else(|| request.value.clone()),
            lease: found.filter(|_| request.ignore_lease).map_or(request.lease, |found| found.version.lease),
        };
        self.add_event(&kv, found)?;
        Ok(PutResponse { header: ResponseHeader::at(revision), prev_kv: before.filter(|_| request.prev_kv) })
    }

    fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        is_awaited: bool,
    ) -> Result<DeleteRangeResponse, StateError> {
        let (mut from, mut response) = (request.key.clone(), DeleteRangeResponse::default());
        loop {
            let mut doomed = Vec::new();
            self.keys.scan(&Span::new(&from, &request.range_end), i64::MAX, &mut |key, found| {
                doomed.push((Bytes::copy_from_slice(key), found));
                Ok(doomed.len() < DELETED_AT_ONCE)
            })?;
            let is_all = doomed.len() < DELETED_AT_ONCE;
            for (key, found) in doomed {
                if request.prev_kv && is_awaited {
                    response.prev_kvs.push(self.keys.load(found.place)?);
                }
                self.add_deletion(key.clone(), Some(found))?;
                response.deleted += 1;
                from = key;
            }
            if is_all {
                return Ok(DeleteRangeResponse { header: ResponseHeader::at(self.present()), ..response });
            }
        }
    }

    fn add_deletion(&mut self, key: Bytes, before: Option<Found>) -> Result<(), StateError> {
        self.add_event(&KeyValue { key, mod_revision: self.head.revision + 1, ..KeyValue::default() }, before)
    }

    /// Adds `kv` to the open revision, and keeps it for the observer.
    fn add_event(&mut self, kv: &KeyValue, before: Option<Found>) -> Result<(), StateError> {
        self.store(self.position, kv, before)?;
        self.position += 1;
        self.changes.events.take_if(|_| self.room_for_events == 0);
        if let Some(events) = &mut self.changes.events {
            // The bytes of the request would keep its whole command in memory.
            let own = KeyValue {
                key: Bytes::copy_from_slice(&kv.key),
                value: Bytes::copy_from_slice(&kv.value),
                ..*kv
            };
            let event = self.keys.event(own, true)?;
            match self.room_for_events.checked_sub(Page::weight_of(&event)) {
                Some(left) => {
                    self.room_for_events = left;
                    events.push(event);
                }
                None => self.changes.events = None,
            }
        }
        Ok(())
    }

    /// Writes a version of a key into all tables. `before` is its last version so far.
    pub(super) fn store(
        &mut self,
        position: u32,
        kv: &KeyValue,
        before: Option<Found>,
    ) -> Result<(), StateError> {
        let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
        let version = Version { create_revision, version, lease, bytes: kv.encoded_len() as u64 };
        let checksum = rows::insert(&mut self.keys.events, (mod_revision, position), kv)?;
        rows::insert(&mut self.keys.index, (&kv.key[..], mod_revision, position), &version)?;
        let lease_before = before.map_or(0, |before| before.version.lease);
        if lease_before != lease && lease_before != 0 {
            rows::remove(&mut self.lease_keys, (lease_before, &kv.key[..]))?;
        }
        if lease_before != lease && lease != 0 {
            rows::insert(&mut self.lease_keys, (lease, &kv.key[..]), &())?;
        }
        self.head.used_bytes += version.bytes;
        self.head.absorb(checksum);
        Ok(())
    }

    fn lease(&self, id: i64) -> Result<Option<Lease>, StateError> {
        rows::get(&self.leases, id)
    }

    /// Stores a lease, and returns its time to live.
    fn keep(&mut self, lease: Lease) -> Result<i64, StateError> {
        self.changes.leases.push((lease.id, Some(lease)));
        rows::insert(&mut self.leases, lease.id, &lease).map(|_| lease.ttl)
    }

    fn grant(&mut self, request: &LeaseGrantRequest, index: u64) -> Result<i64, Fault> {
        if request.ttl > MOST_TTL {
            return Err(Error::TTL_TOO_LARGE.into());
        }
        if self.lease(request.id)?.is_some() {
            return Err(Error::LEASE_EXISTS.into());
        }
        Ok(self.keep(Lease { id: request.id, ttl: request.ttl.max(LEAST_TTL), renewed: index })?)
    }

    /// Returns the time to live, or 0 if there is no such lease.
    fn renew(&mut self, id: i64, caller: Option<&Caller>, index: u64) -> Result<i64, Fault> {
        self.rights(caller)?.check_lease(Use::Write, id, &self.lease_keys)?;
        Ok(self.lease(id)?.map_or(Ok(0), |lease| self.keep(Lease { renewed: index, ..lease }))?)
    }

    /// Its keys go in one revision, in their order.
    fn revoke(&mut self, id: i64) -> Result<(), StateError> {
        let first_keys = |writer: &Self| {
            rows::keys_of(&writer.lease_keys, id)?.take(DELETED_AT_ONCE).collect::<Result<Vec<_>, _>>()
        };
        while let keys = first_keys(self)?
            && !keys.is_empty()
        {
            for key in keys {
                let found = self.keys.find(&key, i64::MAX)?.filter(|found| found.version.lease == id);
                self.add_deletion(
                    key,
                    Some(
                        found
                            .ok_or_else(|| StateError::damaged("a lease has a key that does not name it"))?,
                    ),
                )?;
            }
        }
        self.end_revision();
        self.changes.leases.push((id, None));
        rows::remove(&mut self.leases, id)
    }

    fn change_alarm(&mut self, request: &AlarmRequest) -> Option<AlarmMember> {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let alarms = &mut self.head.alarms;
        match (request.action(), alarms.iter().position(|raised| *raised == alarm)) {
            (AlarmAction::Activate, Some(_)) => Some(alarm),
            (AlarmAction::Activate, None)
                if alarm.alarm() != AlarmType::None && alarms.len() < MOST_ALARMS =>
            {
                alarms.push(alarm.clone());
                Some(alarm)
            }
            (AlarmAction::Deactivate, Some(at)) => Some(alarms.remove(at)),
            _ => None,
        }
    }
}
