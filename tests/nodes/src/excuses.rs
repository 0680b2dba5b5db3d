//! What a run lets pass, and why. Only what the simulation itself has done to a node or a group is an excuse: no word
//! of a message, and no finding of `doctor`. Each excuse is counted, so that a check which hardly ever judges shows.
//!
//! A message or a finding may take an excuse away, though. These are the excuses:
//!
//! - A node may stop if, since it started, a disk call failed, or its disk was full and the cause is not a
//!   state on disk. It may also stop if its disk was corrupted or the operator gives it a new store. A
//!   replica may halt for the recovery of its group.
//! - A backup may fail if a node had a fault during it or in the 3 s before, if there is a duplicate group,
//!   or if a group was destroyed meanwhile. A dead node is no excuse once the plan has rebuilt its
//!   replicas, unless the groups were adopted. After a recovery, the only excuse is a planned group without
//!   a write. A resize is an excuse too.
//! - A group may be down after a blackout if bits flipped at random and most of its replicas are down or
//!   harmed. It must still serve if `doctor` finds each entry on a running majority.
//! - `recover` may report a loss if a survivor is corrupt, if there is a duplicate group, or if several
//!   groups are combined and a machine is lost.
//! - A promise need not be durable if that disk was corrupted.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::AddAssign;
use std::time::Duration;

use crate::application::Application;
use crate::scene::Scene;

/// How long after the end of a fault a group may still be electing its leader, or a node be dialling again.
pub(crate) const AFTERMATH: Duration = Duration::from_secs(3);

/// Something that must hold, unless there is an excuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Case {
    /// A node that was started goes on running.
    Life,
    Backup,
    /// A group serves after a blackout.
    Blackout,
    /// `recover` finds a way without a loss.
    Recovery,
    /// What a replica promises is durable.
    Promise,
}

impl Case {
    const ALL: [(Self, &str); 5] = [
        (Self::Life, "starts that ended in a stop"),
        (Self::Backup, "failed backups"),
        (Self::Blackout, "groups down after a blackout"),
        (Self::Recovery, "recoveries with a loss"),
        (Self::Promise, "promises that a disk would not keep"),
    ];
}

/// How often each check was excused, and how often it was due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Excuses(BTreeMap<Case, Counts>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    excused: u64,
    due: u64,
}

impl AddAssign<&Self> for Excuses {
    fn add_assign(&mut self, other: &Self) {
        for (case, Counts { excused, due }) in &other.0 {
            let sum = self.0.entry(*case).or_default();
            (sum.excused, sum.due) = (sum.excused + excused, sum.due + due);
        }
    }
}

impl Display for Excuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = Case::ALL.map(|(case, name)| {
            let Counts { excused, due } = self.0.get(&case).copied().unwrap_or_default();
            format!("{name} {excused} of {due}")
        });
        write!(f, "excused: {}", each.join("; "))
    }
}

impl<A: Application> Scene<A> {
    /// Counts a case that needs no excuse.
    pub(crate) fn judge(&self, case: Case) {
        self.book().excuses.0.entry(case).or_default().due += 1;
    }

    /// Fails the run with `what`, unless there is a `cause` for it.
    pub(crate) fn excuse_if(&self, cause: Option<impl Display>, case: Case, what: impl Display) {
        let Some(cause) = cause else { return self.fail(format!("{what}, and no fault has caused this")) };
        self.tell(format_args!("{what}; excused, because {cause}"));
        // A start was counted when it was made.
        (case != Case::Life).then(|| self.judge(case));
        self.book().excuses.0.entry(case).or_default().excused += 1;
    }

    /// Harm to node `id` is no excuse any more once its repair is durable.
    pub(crate) fn forget_repaired_harm(&self, id: u64) {
        let machine = self.cluster.machine(id);
        if self.is_harmed(id) && self.reader.is_intact(machine.disk()) {
            self.book().harmed.remove(&machine.address());
        }
    }

    /// Notes that node `id` suffers from a fault now.
    pub(crate) fn note_fault(&self, id: u64) {
        self.note_fault_until(id, self.now());
    }

    pub(crate) fn note_fault_until(&self, id: u64, end: Duration) {
        self.book().last_faults.entry(id).and_modify(|last| *last = end.max(*last)).or_insert(end);
    }

    /// A node that has suffered from a fault since `since`, or shortly before.
    pub(crate) fn node_with_fault(&self, since: Duration) -> Option<u64> {
        self.book().last_faults.iter().find(|(_, at)| **at + AFTERMATH >= since).map(|(id, _)| *id)
    }
}
