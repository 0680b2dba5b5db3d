//! Applies one command to the tables.

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::Writer as Tables;
use prost::Message;

use super::plan::{Single, Step, with_revision};
use super::rows::{self, HEAD, LEASES, Lease, MEMBERS, number_key};
use super::versions::{Keyspace, Stored, Version};
use super::{
    Action, AnswerBudget, Caller, Changes, Command, Fault, Head, Outcome, Page, Renewal, Rights,
    UnreadVersion, Use, split_fault,
};
use crate::api::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmType, DeleteRangeRequest, DeleteRangeResponse, Error,
    KeyValue, LeaseGrantRequest, Member, PutRequest, PutResponse, RequestOp, ResponseHeader, ResponseOp,
    Span,
};

/// The bounds of a lease's time to live, in seconds.
const MIN_TTL: i64 = 2;
const MAX_TTL: i64 = 9_000_000_000;
/// How many alarms are kept. Clients can raise them for any member id.
const MAX_ALARMS: usize = 256;
/// A deletion looks up this many keys at a time. Its events stay in memory until the next flush.
const DELETE_BATCH_KEYS: usize = 1_024;

pub(super) struct Writer<'a> {
    pub(super) tables: &'a mut Tables,
    pub(super) head: Head,
    /// How many events the open revision, `head.revision + 1`, has so far.
    position: u32,
    /// The effects of the whole batch.
    pub(super) changes: &'a mut Changes,
}

fn from_later_release() -> StateError {
    StateError::new("this command was written by a later release of raft-meta: upgrade this node")
}

impl<'a> Writer<'a> {
    /// Runs `work`, and stores the head if that changed it.
    pub(super) fn run(
        tables: &'a mut Tables,
        changes: &'a mut Changes,
        work: impl FnOnce(&mut Self) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let head = Head::read(tables)?;
        let mut writer = Self { tables, head: head.clone(), position: 0, changes };
        work(&mut writer)?;
        if writer.head != head {
            writer.tables.put(HEAD, [], writer.head.encode_to_vec());
        }
        Ok(())
    }

    pub(super) fn keys(&self) -> Keyspace<'_> {
        Keyspace(self.tables)
    }

    /// Whether commands follow etcd 3.6 where release 0.5.0 did not. They see an application version only from cluster
    /// version 13 on, which no cluster with a member of that release reaches.
    pub(super) fn follows_etcd_3_6(&self) -> bool {
        self.tables.app_version() > 0
    }

    /// See [`Head::raise_revision`].
    pub(super) fn raise_revision(&mut self, by: i64) -> Result<(), StateError> {
        // The observer must skip the revisions in between.
        self.changes.events = None;
        self.head.raise_revision(by)
    }

    /// Applies the command at log index `index`.
    pub(super) fn execute(&mut self, index: u64, command: &Command) -> Result<(), StateError> {
        let is_awaited = self.changes.process == Some(command.process);
        let Some(writes) = command.bundled() else {
            let outcome = self.perform(index, command, is_awaited);
            self.record_activity(command, &outcome);
            return self.answer(is_awaited.then_some(command.request), outcome);
        };
        for (nth, write) in (0..).zip(writes) {
            let outcome = if self.tables.begin_bundled_write() {
                self.write_keys(command, write, is_awaited)
            } else {
                Err(Error::TIMED_OUT.because("the write has stopped the cluster, and was skipped").into())
            };
            self.record_activity(command, &outcome);
            self.answer(is_awaited.then_some(command.request.wrapping_add(nth)), outcome)?;
        }
        Ok(())
    }

    fn record_activity(&mut self, command: &Command, outcome: &Result<Outcome, Fault>) {
        // A write that has timed out may have taken effect.
        let is_refused =
            matches!(outcome, Err(Fault::Refused(error)) if error.message != Error::TIMED_OUT.message);
        if command.process != 0
            && !is_refused
            && let Some(action) = &command.action
        {
            self.changes.client_activity = self.changes.client_activity.max(action.client_activity());
        }
    }

    /// Keeps the outcome, if this process waits for `request`.
    fn answer(&mut self, request: Option<u64>, outcome: Result<Outcome, Fault>) -> Result<(), StateError> {
        let outcome =
            split_fault(outcome)?.map(|outcome| Outcome { revision: self.head.revision, ..outcome });
        if let Some(request) = request {
            self.changes.answers.push((request, outcome));
        }
        Ok(())
    }

    /// Applies `write`, which is the action of `command` or one write of its bundle.
    fn write_keys(
        &mut self,
        command: &Command,
        write: &RequestOp,
        is_awaited: bool,
    ) -> Result<Outcome, Fault> {
        if command.process != 0 {
            self.rights(command.caller.as_ref())?.check_request(write, self.tables)?;
        }
        self.head.check_alarms(|| write.has_put())?;
        Ok(Outcome { response: self.change_keys(write, is_awaited)?, ..Outcome::default() })
    }

    fn perform(&mut self, index: u64, command: &Command, is_awaited: bool) -> Result<Outcome, Fault> {
        let action = command.action.as_ref().ok_or_else(from_later_release)?;
        let mut outcome = Outcome::default();
        if command.process != 0 {
            self.check_rights(action, command.caller.as_ref())?;
        }
        if matches!(action, Action::Compact(_) | Action::Grant(_) | Action::Revoke(_)) {
            self.head.check_alarms(|| command.adds_data())?;
        }
        match action {
            Action::Keys(write) => outcome = self.write_keys(command, write, is_awaited)?,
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
                    outcome.ttls.push(split_fault(self.renew(*id, caller, index))?);
                }
            }
            Action::Expire(expiry) => {
                for seen in &expiry.leases {
                    if self.lease(seen.id)?.is_some_and(|lease| lease.renewed == seen.renewed) {
                        self.revoke(seen.id)?;
                    }
                }
            }
            Action::Announce(member) => self.put_member(member),
            Action::Alarm(request) => outcome.alarm = self.change_alarm(request),
            Action::Accounts(command) => {
                self.change_accounts(command.change.as_ref().ok_or_else(from_later_release)?)?
            }
            Action::Expect(member) => self.expect(member)?,
            Action::Forget(id) => {
                if rows::get::<Member>(self.tables, MEMBERS, id.to_be_bytes())?
                    .is_some_and(|row| !row.peer_urls.is_empty())
                {
                    self.tables.delete(MEMBERS, id.to_be_bytes());
                }
            }
            Action::Defragment(_) => self.changes.wants_defragmentation |= is_awaited,
        }
        Ok(outcome)
    }

    fn rights(&self, caller: Option<&Caller>) -> Result<Rights, Fault> {
        Rights::of(caller, &self.head, self.tables)
    }

    fn check_rights(&self, action: &Action, caller: Option<&Caller>) -> Result<(), Fault> {
        match action {
            Action::Grant(_) => self.rights(caller).map(drop),
            Action::Revoke(id) => self.rights(caller)?.check_lease(Use::Write, *id, self.tables),
            // Each of their writes and leases is checked separately.
            Action::Keys(_) | Action::Renew(_) => Ok(()),
            _ => Ok(self.rights(caller)?.check_root()?),
        }
    }

    /// Records a member that has not started yet. Its process finds its id by peer URL, so that mapping must be
    /// one-to-one.
    fn expect(&mut self, member: &Member) -> Result<(), Fault> {
        let rows: Vec<Member> = rows::all(self.tables, MEMBERS)?;
        if rows.iter().any(|row| row.id != member.id && row.peer_urls == member.peer_urls) {
            return Err(Error::URL_EXISTS.into());
        }
        if rows.iter().any(|row| row.id == member.id && row.peer_urls.is_empty()) {
            return Err(Error::MEMBER_NOT_FOUND.because("it has started meanwhile: ask again").into());
        }
        self.put_member(member);
        Ok(())
    }

    pub(super) fn put_member(&mut self, member: &Member) {
        self.changes.has_members = true;
        self.tables.put(MEMBERS, member.id.to_be_bytes(), member.encode_to_vec());
    }

    /// The revision that a read sees at this point in the command.
    fn present(&self) -> i64 {
        if self.position > 0 { self.head.revision + 1 } else { self.head.revision }
    }

    /// Ends the open revision, if it has events.
    fn end_revision(&mut self) {
        self.head.revision = self.present();
        self.position = 0;
    }

    fn change_keys(&mut self, request: &RequestOp, is_awaited: bool) -> Result<ResponseOp, Fault> {
        let step = self.keys().plan(request, self.head.revision)?;
        self.check_operations(&step)?;
        // Only one member builds the answer, so the budget may affect what is read, but never what is written.
        let mut budget = AnswerBudget::of(self.changes.room_for_answer);
        let response = step.run(&mut |single| {
            let answering = (is_awaited && !budget.is_exceeded()).then_some(&mut budget);
            match (single, answering) {
                (Single::Range(range), Some(budget)) => {
                    self.keys().range(range, self.present(), budget).map(Into::into)
                }
                (Single::Range(_), None) => Ok(ResponseOp::default()),
                (Single::Put(put), budget) => self.put(put, budget).map(Into::into),
                (Single::Delete(delete), budget) => self.delete(delete, budget).map(Into::into),
            }
        })?;
        self.end_revision();
        if budget.is_exceeded() {
            return Err(Error::TIMED_OUT
                .because("the write took effect, but its answer has grown too large meanwhile")
                .into());
        }
        Ok(with_revision(response, self.head.revision))
    }

    /// etcd 3.6 reports the first faulty operation. 3.5 reports a faulty put even if a faulty read precedes it.
    fn check_operations(&self, step: &Step<'_>) -> Result<(), Fault> {
        // Only an open-ended deletion can precede a put of one of its keys, because `check` refuses any other.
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
                            || self.keys().find(&put.key, i64::MAX)?.is_none());
                    // If both are missing, etcd reports the key in a transaction, and the lease otherwise.
                    match (lacks_key, lacks_lease, step) {
                        (false, false, _) => {}
                        (true, false, _) | (true, true, Step::Txn { .. }) => {
                            return Err(Error::KEY_NOT_FOUND.into());
                        }
                        (_, true, _) => return Err(Error::LEASE_NOT_FOUND.into()),
                    }
                }
                Single::Range(range) if self.follows_etcd_3_6() => step.check_read(range, &self.head)?,
                Single::Delete(_) | Single::Range(_) => {}
            }
        }
        Ok(step.check_reads(&self.head)?)
    }

    fn put(
        &mut self,
        request: &PutRequest,
        budget: Option<&mut AnswerBudget>,
    ) -> Result<PutResponse, StateError> {
        let revision = self.head.revision + 1;
        let last = self.keys().last(&request.key)?;
        let found = last.filter(Version::is_live);
        let returns_previous = match (budget, found) {
            (Some(budget), Some(found)) if request.prev_kv => budget.take(found.bytes),
            _ => false,
        };
        let previous = match found {
            Some(found) if returns_previous || request.ignore_value => Some(self.keys().load(&found)?),
            _ => None,
        };
        let value = match &previous {
            Some(previous) if request.ignore_value => previous.value.clone(),
            _ => request.value.clone(),
        };
        let lease = match found {
            Some(found) if request.ignore_lease => found.lease,
            _ => request.lease,
        };
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: found.map_or(revision, |found| found.create_revision),
            mod_revision: revision,
            version: found.map_or(1, |found| found.version + 1),
            value,
            lease,
        };
        self.add_event(kv, last)?;
        let prev_kv = if returns_previous { previous } else { None };
        Ok(PutResponse { header: ResponseHeader::at(revision), prev_kv })
    }

    fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        mut budget: Option<&mut AnswerBudget>,
    ) -> Result<DeleteRangeResponse, StateError> {
        let mut from = request.key.clone();
        let mut response = DeleteRangeResponse::default();
        loop {
            let mut batch = Vec::new();
            self.keys().scan(&Span::new(&from, &request.range_end), i64::MAX, &mut |key, found| {
                batch.push((Bytes::copy_from_slice(key), found));
                Ok(batch.len() < DELETE_BATCH_KEYS)
            })?;
            let is_last_batch = batch.len() < DELETE_BATCH_KEYS;
            for (key, found) in batch {
                if request.prev_kv && budget.as_mut().is_some_and(|budget| budget.take(found.bytes)) {
                    response.prev_kvs.push(self.keys().load(&found)?);
                }
                self.add_deletion(key.clone(), found)?;
                response.deleted += 1;
                from = key;
            }
            if is_last_batch {
                return Ok(DeleteRangeResponse { header: ResponseHeader::at(self.present()), ..response });
            }
        }
    }

    fn add_deletion(&mut self, key: Bytes, last: Version) -> Result<(), StateError> {
        self.add_event(
            KeyValue { key, mod_revision: self.head.revision + 1, ..KeyValue::default() },
            Some(last),
        )
    }

    /// Adds `kv` to the open revision, and keeps it for the observer. `last` is the version that it replaces.
    fn add_event(&mut self, kv: KeyValue, last: Option<Version>) -> Result<(), StateError> {
        let stored = Stored::new(self.position, kv, last.as_ref());
        self.store(&stored, last.as_ref());
        self.position += 1;
        self.changes.written += 1;
        if self.changes.room_for_events == 0 {
            self.changes.events = None;
        }
        if self.changes.events.is_some() {
            self.keep_for_observer(stored, last)?;
        }
        Ok(())
    }

    fn keep_for_observer(&mut self, mut stored: Stored, last: Option<Version>) -> Result<(), StateError> {
        // Copy the bytes, because slices of the request would keep the whole command in memory.
        stored.kv.key = Bytes::copy_from_slice(&stored.kv.key);
        stored.kv.value = Bytes::copy_from_slice(&stored.kv.value);
        let unread = match last {
            // If a revision writes a key twice, `last` is not the previous version. That is rare enough to read it here.
            Some(last) if last.is_live() && last.mod_revision < stored.kv.mod_revision => {
                let version = UnreadVersion { place: last.place(), bytes: last.bytes as usize };
                self.changes.reads_previous_versions_from.and(Some(version))
            }
            _ => None,
        };
        let event = self.keys().event(stored, unread.is_none())?;
        let weight = Page::weight_of(&event) + unread.map_or(0, |version| version.bytes);
        let Changes { events, unread_versions, room_for_events, .. } = self.changes;
        match (events.as_mut(), room_for_events.checked_sub(weight)) {
            (Some(kept), Some(left)) => {
                *room_for_events = left;
                kept.push(event);
                unread_versions.push(unread);
            }
            _ => *events = None,
        }
        Ok(())
    }

    fn lease(&self, id: i64) -> Result<Option<Lease>, StateError> {
        rows::get(self.tables, LEASES, number_key(id))
    }

    /// Stores a lease, and returns its time to live.
    pub(super) fn put_lease(&mut self, lease: Lease) -> i64 {
        self.changes.leases.push((lease.id, Some(lease)));
        self.tables.put(LEASES, number_key(lease.id), lease.encode_to_vec());
        lease.ttl
    }

    fn grant(&mut self, request: &LeaseGrantRequest, index: u64) -> Result<i64, Fault> {
        if request.ttl > MAX_TTL {
            return Err(Error::TTL_TOO_LARGE.into());
        }
        if self.lease(request.id)?.is_some() {
            return Err(Error::LEASE_EXISTS.into());
        }
        Ok(self.put_lease(Lease { id: request.id, ttl: request.ttl.max(MIN_TTL), renewed: index }))
    }

    /// Returns the time to live, or 0 if there is no such lease.
    fn renew(&mut self, id: i64, caller: Option<&Caller>, index: u64) -> Result<i64, Fault> {
        self.rights(caller)?.check_lease(Use::Write, id, self.tables)?;
        Ok(self.lease(id)?.map_or(0, |lease| self.put_lease(Lease { renewed: index, ..lease })))
    }

    /// Removes a lease, and deletes its keys in key order within one revision.
    fn revoke(&mut self, id: i64) -> Result<(), StateError> {
        let before = openraft_node::tables::View::clone(self.tables);
        for key in rows::keys_of(&before, id) {
            let key = key?;
            let last = self.keys().last(&key)?.filter(|last| last.lease == id);
            self.add_deletion(
                key,
                last.ok_or_else(|| StateError::new("a lease lists a key that is not attached to it"))?,
            )?;
        }
        self.end_revision();
        self.changes.leases.push((id, None));
        self.tables.delete(LEASES, number_key(id));
        Ok(())
    }

    fn change_alarm(&mut self, request: &AlarmRequest) -> Option<AlarmMember> {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let alarms = &mut self.head.alarms;
        match (request.action(), alarms.iter().position(|raised| *raised == alarm)) {
            (AlarmAction::Activate, Some(_)) => Some(alarm),
            (AlarmAction::Activate, None)
                if alarm.alarm() != AlarmType::None && alarms.len() < MAX_ALARMS =>
            {
                alarms.push(alarm.clone());
                Some(alarm)
            }
            (AlarmAction::Deactivate, Some(index)) => Some(alarms.remove(index)),
            _ => None,
        }
    }
}
