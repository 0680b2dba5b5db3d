//! `Record`: what the clients were told, and whether a register agrees with it.

use std::collections::BTreeMap;

use openraft_node::WriteError;
use openraft_node::api::Effect;
use openraft_simulation::history::{self, Op, Operation, Outcome};

use super::Checked;
use super::registers::{Done, Register, Set};

/// The client that listings have in the history.
const LISTER: u64 = 99;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Unknown,
    /// It was refused, or a restore or a recovery has lost it.
    Never,
    /// That was known from this instant on. The reply may have been dropped.
    Applied {
        since: u64,
        version: Option<u64>,
    },
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) history: Vec<Operation>,
    /// By key and name.
    fates: BTreeMap<String, BTreeMap<u64, Fate>>,
    /// The last value that a client has seen, by key.
    seen: BTreeMap<String, Option<u64>>,
    /// For some keys, the version of an acknowledged write that a cut has lost.
    pub(super) lost: BTreeMap<String, u64>,
    pub(super) acknowledged: u64,
    instant: u64,
}

fn text(name: Option<u64>) -> Option<String> {
    name.map(|name| name.to_string())
}

impl Record {
    /// A number that is greater than all earlier ones. The checks need only the order of events.
    pub(super) fn instant(&mut self) -> u64 {
        self.instant += 1;
        self.instant
    }

    fn call(&mut self, client: u64, op: Op, key: &str) -> usize {
        let call_ns = self.instant();
        self.history.push(Operation {
            client,
            op,
            key: key.to_owned(),
            value: None,
            expect: None,
            call_ns,
            return_ns: None,
            outcome: Outcome::Unknown,
            read: None,
        });
        self.history.len() - 1
    }

    fn finish(&mut self, at: usize, outcome: Outcome) {
        let now = self.instant();
        (self.history[at].return_ns, self.history[at].outcome) = (Some(now), outcome);
    }

    fn finish_as_read(&mut self, at: usize, value: Option<u64>) {
        self.finish(at, Outcome::Ok);
        let operation = &mut self.history[at];
        (operation.op, operation.value, operation.expect) = (Op::Get, None, None);
        operation.read = text(value);
        self.seen.insert(operation.key.clone(), value);
    }

    fn note(&mut self, key: &str, name: u64, fate: Fate) {
        self.fates.entry(key.to_owned()).or_default().insert(name, fate);
    }

    /// A new write, whose name is its place in the history.
    pub(super) fn begin_write(&mut self, client: u64, key: &str, has_condition: bool) -> Set {
        let at = self.call(client, if has_condition { Op::Cas } else { Op::Put }, key);
        let (name, expect) = (at as u64, has_condition.then(|| self.seen.get(key).copied().flatten()));
        (self.history[at].value, self.history[at].expect) = (text(Some(name)), text(expect.flatten()));
        self.note(key, name, Fate::Unknown);
        Set { expect, ..Set::of(key, name) }
    }

    pub(super) fn end_write(&mut self, set: &Set, result: &Result<Done, WriteError>) {
        let at = set.name as usize;
        let key = self.history[at].key.clone();
        match result.as_ref().map_err(|error| error.code().effect()) {
            Ok(done) if set.expect.is_some_and(|expected| expected != done.found) => {
                self.finish_as_read(at, done.found);
            }
            // Without the reply, it is not known whether the condition has held.
            Err(Effect::Done) if set.expect.is_some() => {}
            Ok(_) | Err(Effect::Done) => {
                self.finish(at, Outcome::Ok);
                self.seen.insert(key.clone(), Some(set.name));
            }
            Err(Effect::NotTaken | Effect::Overloaded | Effect::Refused) => {
                self.finish(at, Outcome::Fail);
                return self.note(&key, set.name, Fate::Never);
            }
            Err(_) => return,
        }
        let (since, version) = (self.instant(), result.as_ref().ok().map(|done| done.version));
        self.note(&key, set.name, Fate::Applied { since, version });
        self.acknowledged += 1;
    }

    /// Returns its place in the history.
    pub(super) fn begin_read(&mut self, client: u64, key: &str) -> usize {
        self.call(client, Op::Get, key)
    }

    /// A page that was asked for at the instant `begun` had this `value`.
    pub(super) fn note_listed(&mut self, begun: u64, key: &str, value: Option<u64>) {
        let at = self.call(LISTER, Op::Get, key);
        self.history[at].call_ns = begun;
        self.finish_as_read(at, value);
    }

    pub(super) fn end_read(&mut self, at: usize, register: Option<&Register>) -> Checked {
        let Some(register) = register else {
            self.finish(at, Outcome::Fail);
            return Ok(());
        };
        self.finish_as_read(at, register.value);
        self.check(&self.history[at].key, register, self.history[at].call_ns)
    }

    /// The register must have each write that was acknowledged before the instant `due`.
    pub(super) fn check(&self, key: &str, register: &Register, due: u64) -> Checked {
        let wrong = |what: String| -> Checked { Err(format!("{key} {what}: {:?}", register.writes)) };
        let (none, mut counts) = (BTreeMap::new(), BTreeMap::<u64, u32>::new());
        let fates = self.fates.get(key).unwrap_or(&none);
        for (name, version) in &register.writes {
            *counts.entry(*name).or_default() += 1;
            match fates.get(name) {
                _ if counts[name] > 1 => return wrong(format!("has the write {name} twice")),
                None => return wrong(format!("has the write {name}, which was for another key")),
                Some(Fate::Never) => {
                    return wrong(format!("has the write {name}, which was refused or lost"));
                }
                Some(Fate::Applied { version: Some(told), .. }) if told != version => {
                    return wrong(format!("has the write {name}, whose reply had the version {told}"));
                }
                Some(_) => {}
            }
        }
        if !register.writes.is_sorted_by(|earlier, later| earlier.1 < later.1) {
            return wrong("has versions that do not rise".to_owned());
        }
        if register.value.is_none() && !register.writes.is_empty() {
            return wrong("has writes and no value".to_owned());
        }
        for (name, fate) in fates {
            if matches!(fate, Fate::Applied { since, .. } if *since < due) && !counts.contains_key(name) {
                return wrong(format!("lacks the acknowledged write {name}"));
            }
        }
        Ok(())
    }

    /// What the register has now must stay, and an acknowledged write that it has lost must not come back.
    pub(super) fn go_on_from(&mut self, key: &str, register: &Register) {
        let fates = self.fates.entry(key.to_owned()).or_default();
        for (name, fate) in &*fates {
            if let Fate::Applied { version: Some(version), .. } = fate
                && !register.writes.contains(&(*name, *version))
            {
                self.lost.entry(key.to_owned()).or_insert(*version);
            }
        }
        fates.values_mut().filter(|fate| **fate != Fate::Unknown).for_each(|fate| *fate = Fate::Never);
        for (name, version) in &register.writes {
            fates.insert(*name, Fate::Applied { since: 0, version: Some(*version) });
        }
    }

    pub(super) fn check_history(&self) -> Checked {
        match history::check(&self.history) {
            Ok(summary) if summary.is_decided() => Ok(()),
            Ok(summary) => Err(format!("whether the history is linearizable is not decided: {summary}")),
            Err(violation) => Err(format!("the history is not linearizable: {violation}")),
        }
    }
}
