//! `Record`: what the clients were told, and whether a register agrees with it.

use std::collections::{BTreeMap, BTreeSet};

use openraft_node::api::Effect;
use openraft_simulation::history::{self, Op, Operation, Outcome};

use super::Checked;
use super::registers::{Done, Register, Set};

/// The error of a call through any entry point.
pub(super) struct Failed {
    pub(super) effect: Effect,
    pub(super) reason: String,
}

impl Failed {
    pub(super) fn unknown(reason: String) -> Self {
        Self { effect: Effect::Unknown, reason }
    }
}

impl From<Failed> for String {
    fn from(failed: Failed) -> Self {
        failed.reason
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Unknown,
    /// It was refused, or a restore or a recovery has lost it.
    Never,
    /// That was known from this instant on.
    Applied(u64),
    /// It was acknowledged before a cut whose losses are not known yet.
    AtRisk,
}

struct Write {
    fate: Fate,
    expect: Option<Option<u64>>,
    reply: Option<Done>,
    /// The highest version of its key that had been acknowledged when it began.
    above: Option<u64>,
}

impl Write {
    /// A recovery may lose the acknowledged attempt of a retried write, and keep one that a deposed leader never committed.
    fn is_other_attempt(&self, version: u64) -> bool {
        self.fate == Fate::AtRisk && self.reply.is_some_and(|reply| reply.version != version)
    }
}

#[derive(Default)]
pub(super) struct Record {
    pub(super) history: Vec<Operation>,
    /// The length of the history at the cut, if there was one.
    cut: Option<usize>,
    /// By key and name.
    writes: BTreeMap<String, BTreeMap<u64, Write>>,
    /// The last value that a client has seen, by key.
    seen: BTreeMap<String, Option<u64>>,
    /// For some keys, the version of an acknowledged write that a cut has lost.
    pub(super) lost: BTreeMap<String, u64>,
    /// The writes with lower names began before the last recovery.
    first_after_recovery: u64,
    /// The refused writes that a recovery may revive.
    reopened: BTreeSet<u64>,
    pub(super) acknowledged: BTreeSet<u64>,
    instant: u64,
}

/// How many writes of one key a restore or a recovery has treated in each way.
pub(super) struct CutEffects {
    pub(super) lost: usize,
    /// Another attempt of the write was kept.
    pub(super) replaced: usize,
    /// The write had been refused.
    pub(super) revived: usize,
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

    fn call(&mut self, op: Op, key: &str) -> usize {
        let call_ns = self.instant();
        // Calls overlap freely, so each counts as a client of its own.
        self.history.push(Operation {
            client: call_ns,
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

    fn write(&mut self, key: &str, name: u64) -> &mut Write {
        self.writes.get_mut(key).and_then(|writes| writes.get_mut(&name)).expect("the write has begun")
    }

    /// A new write, whose name is its place in the history.
    pub(super) fn begin_write(&mut self, key: &str, has_condition: bool) -> Set {
        // JSON cannot tell the condition "has no value" from no condition.
        let expect = self.seen.get(key).copied().filter(|seen| has_condition && seen.is_some());
        let at = self.call(if expect.is_some() { Op::Cas } else { Op::Put }, key);
        let name = at as u64;
        (self.history[at].value, self.history[at].expect) = (text(Some(name)), text(expect.flatten()));
        let writes = self.writes.entry(key.to_owned()).or_default();
        let above = writes.values().filter_map(|write| Some(write.reply?.version)).max();
        writes.insert(name, Write { fate: Fate::Unknown, expect, reply: None, above });
        Set { expect, ..Set::of(key, name) }
    }

    pub(super) fn end_write(&mut self, set: &Set, result: &Result<Done, Failed>) -> Checked {
        let (at, name) = (set.name as usize, set.name);
        let key = self.history[at].key.clone();
        match result.as_ref().map_err(|failed| failed.effect) {
            Ok(_) if set.stray.is_some() => {
                return Err(format!("the write {name} to {key} has changed another slot"));
            }
            Ok(done) if set.expect.is_some_and(|expected| expected != done.found) => {
                self.finish_as_read(at, done.found)
            }
            // Without the reply, it is not known whether the condition has held.
            Err(Effect::Done) if set.expect.is_some() => {}
            Ok(_) | Err(Effect::Done) => {
                self.finish(at, Outcome::Ok);
                self.seen.insert(key.clone(), Some(name));
            }
            Err(Effect::NotTaken | Effect::Overloaded | Effect::Refused) => {
                self.finish(at, Outcome::Fail);
                self.write(&key, name).fate = Fate::Never;
                return Ok(());
            }
            Err(_) => return Ok(()),
        }
        self.acknowledged.insert(name);
        let (now, write) = (self.instant(), self.write(&key, name));
        (write.fate, write.reply) = (Fate::Applied(now), result.as_ref().ok().copied());
        match write.reply.zip(write.above) {
            Some((Done { version, .. }, above)) if version <= above => {
                Err(format!("the write {name} to {key} has the version {version}, after {above}"))
            }
            _ => Ok(()),
        }
    }

    /// A read or a listing that began at the instant `begun` has found `value`.
    pub(super) fn note_read(&mut self, begun: u64, key: &str, value: Option<u64>) {
        let at = self.call(Op::Get, key);
        self.history[at].call_ns = begun;
        self.finish_as_read(at, value);
    }

    /// The register must have each write that was acknowledged before the instant `due`. Replaying its writes must give their
    /// replies and its value.
    pub(super) fn check(&self, key: &str, register: &Register, due: u64) -> Checked {
        let wrong = |what: String| -> Checked { Err(format!("{key} {what}: {:?}", register.writes)) };
        if let Some(flaw) = &register.flaw {
            return wrong(format!("has {flaw}"));
        }
        let (writes, mut names, mut value) = (&self.writes[key], BTreeSet::new(), None);
        for &(name, version) in &register.writes {
            match writes.get(&name) {
                _ if !names.insert(name) => return wrong(format!("has the write {name} twice")),
                None => return wrong(format!("has the write {name}, which was for another key")),
                Some(Write { fate: Fate::Never, .. }) => {
                    return wrong(format!("has the write {name}, which was refused or lost"));
                }
                Some(write @ Write { reply: Some(reply), .. })
                    if *reply != (Done { found: value, version }) && !write.is_other_attempt(version) =>
                {
                    return wrong(format!("has the write {name}, whose reply was {reply:?}"));
                }
                Some(write) if write.expect.is_none_or(|expected| expected == value) => value = Some(name),
                Some(_) => {}
            }
        }
        if !register.writes.is_sorted_by(|earlier, later| earlier.1 < later.1) {
            return wrong("has versions that do not rise".to_owned());
        }
        if register.value != value {
            return wrong(format!("has the value {:?} instead of {value:?}", register.value));
        }
        let lacking = writes.iter().find(|(name, write)| {
            matches!(write.fate, Fate::Applied(since) if since < due) && !names.contains(name)
        });
        lacking.map_or(Ok(()), |(name, _)| wrong(format!("lacks the acknowledged write {name}")))
    }

    /// A restore or a recovery may lose what was acknowledged from the instant `from` until now. No call may be under way.
    pub(super) fn cut(&mut self, from: u64) {
        self.cut = Some(self.history.len());
        for write in self.writes.values_mut().flat_map(BTreeMap::values_mut) {
            if matches!(write.fate, Fate::Applied(since) if since >= from) {
                write.fate = Fate::AtRisk;
            }
        }
    }

    /// Call this once a recovery has chosen the logs that it keeps.
    pub(super) fn note_recovery(&mut self) {
        self.first_after_recovery = self.history.len() as u64;
    }

    /// Whether a recovery may have kept the write `name` without knowing that it was committed.
    pub(super) fn precedes_a_recovery(&self, name: u64) -> bool {
        name < self.first_after_recovery
    }

    /// A recovery commits the whole log of a deposed leader, including attempts whose retries its successor has refused. A refused
    /// write that was `executed` before the cut remains a violation.
    pub(super) fn reopen_refusals(&mut self, executed: &BTreeSet<u64>) {
        for (name, write) in self.writes.values_mut().flatten() {
            if write.fate == Fate::Never && !executed.contains(name) {
                write.fate = Fate::Unknown;
                self.reopened.insert(*name);
            }
        }
    }

    /// The acknowledged writes that the cut has cost `register`.
    pub(super) fn losses(&self, key: &str, register: &Register) -> Vec<u64> {
        let at_risk =
            self.writes[key].iter().filter(|(_, write)| write.fate == Fate::AtRisk).map(|(name, _)| *name);
        at_risk
            .filter(|name| {
                register
                    .writes
                    .iter()
                    .all(|(kept, version)| kept != name || self.writes[key][name].is_other_attempt(*version))
            })
            .collect()
    }

    pub(super) fn has_lost_all(&self, register: &Register) -> bool {
        self.cut.is_some_and(|cut| register.writes.iter().all(|(name, _)| *name >= cut as u64))
    }

    /// Settles the fate of the writes that the cut has put at risk.
    pub(super) fn continue_from(&mut self, key: &str, register: &Register) -> CutEffects {
        let revived = register.writes.iter().filter(|(name, _)| self.reopened.contains(name)).count();
        let mut effects = CutEffects { lost: 0, replaced: 0, revived };
        for name in self.losses(key, register) {
            let write = self.write(key, name);
            write.fate = Fate::Never;
            let is_replaced = register.writes.iter().any(|(kept, _)| *kept == name);
            let reply = if is_replaced {
                effects.replaced += 1;
                write.reply.take()
            } else {
                effects.lost += 1;
                write.reply
            };
            if let Some(Done { version, .. }) = reply {
                self.lost.entry(key.to_owned()).or_insert(version);
            }
        }
        register.writes.iter().for_each(|(name, _)| self.write(key, *name).fate = Fate::Applied(0));
        effects
    }

    /// The history must be linearizable up to the cut.
    pub(super) fn check_history(&self) -> Checked {
        match history::check(&self.history[..self.cut.unwrap_or(self.history.len())]) {
            Ok(summary) if summary.is_decided() => Ok(()),
            Ok(summary) => Err(format!("whether the history is linearizable is not decided: {summary}")),
            Err(violation) => Err(format!("the history is not linearizable: {violation}")),
        }
    }
}
