//! Counts each fault and each path of the protocol, to notice simulations that no longer test what they
//! should.

use std::fmt;
use std::ops::AddAssign;

macro_rules! reached {
    ($($name:ident, $words:literal, $minimum:literal;)*) => {
        /// A fault that happened, or a path of the protocol that was taken.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Reached {
            $(#[doc = $words] $name,)*
        }

        /// All of them, with their description and the least count in 100 seeds of 20,000 steps.
        const ALL: &[(Reached, &str, u64)] = &[$((Reached::$name, $words, $minimum),)*];
    };
}

// The least counts are about a third of what 100 seeds reached.
reached! {
    MessageLost, "message lost", 12_000;
    MessageTwice, "message delivered twice", 3_000;
    MessageLate, "message delayed by 100 ms or more", 900;
    LinkCutOneWay, "link cut one way", 500;
    LinkCut, "link cut both ways", 300;
    Partition, "partition", 700;
    PartitionOneWay, "partition, one way", 130;
    Forsaken, "leader that loses first a minority, then everybody", 110;
    SlowLink, "slow link", 200;
    SlowLine, "message that takes a slow line longer than a timeout", 100;
    StreamBroken, "append stream broken mid-frame", 6_000;
    SnapshotBroken, "snapshot stream broken", 50;
    SnapshotResumed, "transfer of a snapshot resumed after a break", 20;
    Crash, "crash between two steps of a process", 800;
    CrashAnywhere, "crash in the midst of a process's work", 400;
    CrashLosesWrites, "crash that loses unflushed writes", 130;
    CrashTearsRecord, "crash that tears the record being written", 5;
    Pause, "process paused", 400;
    Suspend, "machine suspended, its clock too", 30;
    RollingRestart, "rolling restart", 50;
    DiskStall, "disk stands still for seconds", 140;
    WriteError, "write that failed", 120;
    FullDisk, "full disk", 180;
    ReadError, "read error", 30;
    BitRot, "bit rot in a stored record", 50;
    CorruptRecordMet, "corrupt record met", 20;
    RotRepaired, "corrupt record repaired from another node", 5;
    RotPurged, "corrupt record that another node has purged", 1;
    RotEverywhere, "corrupt records on all members at once", 2;
    SnapshotDamaged, "damaged snapshot", 20;
    SnapshotRestored, "node started with the snapshot of another one in place of its damaged one", 5;
    VoteLost, "node restarted with a vote that is lost", 5;
    SetBack, "store that has lost what it had acknowledged", 30;
    Wipe, "disk of a voter wiped", 90;
    WipeIdle, "disk of a node that is no member wiped", 110;
    WipedDiskRefused, "wiped disk refused", 2_000;
    Readmitted, "node removed and admitted again on another store", 35;
    Election, "leader elected", 600;
    VoteRefused, "vote refused", 1_500;
    PreVoteRefused, "pre-vote refused", 3_000;
    PromiseExpired, "vote granted after a promise to another had ended", 1_100;
    Rest, "follower of an idle leader that rests", 130;
    Sleep, "node at rest without a task", 50_000;
    CheckQuorum, "leader steps down for want of a quorum", 170;
    StallStepDown, "leader steps down for want of progress", 6;
    RemovedLeader, "removed leader steps down", 4;
    SevenVoters, "seven voters", 4;
    ConflictRepaired, "conflicting entries truncated", 40;
    SnapshotCaughtUp, "follower caught up by a snapshot", 200;
    SnapshotBuilt, "snapshot built", 4_000;
    Purged, "log purged", 4_000;
    ChangeFinished, "change of membership finished", 400;
    JointByAnother, "joint change finished by another leader", 9;
    LearnerPromoted, "learner promoted by itself", 120;
    VersionRaised, "version of the cluster raised", 2;
    Transferred, "leadership handed over", 60;
    TransferFailed, "leadership not handed over in time", 14;
    WriteAcknowledged, "write acknowledged", 20_000;
    WriteRefused, "write refused, certainly not proposed", 40_000;
    WriteOverloaded, "write refused for want of memory", 300;
    FollowerBusy, "entries refused for want of memory", 20;
    WriteUnknown, "write of unknown outcome", 8_000;
    WriteInherited, "write acknowledged that the next leader has committed", 100;
    WriteRepeated, "write repeated in a session until its outcome was known", 1_500;
    ReadIndexRead, "read by ReadIndex served", 5_000;
    LeaseRead, "read by lease served", 3_000;
    FollowerRead, "read by a follower served", 6_000;
    DeposedAsked, "deposed leader asked for a read by lease", 30;
    LeaseBeyondDrift, "read by lease served while clocks drift beyond the bound", 1_100;
    HealedQuorum, "a quorum alone was healed and served", 80;
}

impl fmt::Display for Reached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(ALL[*self as usize].1)
    }
}

/// How often each of them happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage([u64; ALL.len()]);

impl Default for Coverage {
    fn default() -> Self {
        Self([0; ALL.len()])
    }
}

impl Coverage {
    pub(super) fn count(&mut self, reached: Reached) {
        self.0[reached as usize] += 1;
    }

    /// How often this happened.
    pub fn of(&self, reached: Reached) -> u64 {
        self.0[reached as usize]
    }

    /// What happened too rarely in `steps` steps, each with its count and the least count. Empty if there
    /// were too few steps to judge.
    pub fn lacking(&self, steps: u64) -> Vec<(Reached, u64, u64)> {
        let needed = |minimum: u64| minimum.saturating_mul(steps) / 2_000_000;
        let all = ALL.iter().map(|(reached, _, minimum)| (*reached, self.of(*reached), needed(*minimum)));
        all.filter(|(_, found, needed)| found < needed).collect()
    }
}

impl AddAssign<&Coverage> for Coverage {
    fn add_assign(&mut self, other: &Coverage) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (reached, words, _) in ALL {
            writeln!(f, "{:>9}  {words}", self.of(*reached))?;
        }
        Ok(())
    }
}
