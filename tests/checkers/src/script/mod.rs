//! Scenarios: text files with commands for a simulated cluster, a [`World`], and what these commands print.
//!
//! The first line of a scenario is its title. Lines that begin with `> ` are commands. The lines after a
//! command that are indented by two spaces are its output. Everything else is text for the reader. The test
//! carries out the commands and compares their output with the file. After every command, it checks the
//! invariants ([`Invariant`](crate::world::Invariant)). If one is broken, the scenario fails.
//!
//! In `tests/engine-scenarios`, the paragraph after the title begins with `Guarantee: ` and states what the scenario
//! shows. A line `Related tests:` may follow, with one `- name` per line; these Rust tests must exist. A title
//! that begins with `Known bug: ` names a bug of another implementation, which must also be a planted defect.
//!
//! If the environment variable `SCENARIOS_WRITE` is `1`, the test writes the output into the files instead of
//! comparing it. Then review the difference.
//!
//! # Commands
//!
//! | command | what it does |
//! |---|---|
//! | `cluster 1 2 3 [bare] [setting=value ...]` | forms a cluster without a leader. Settings: [`Settings::set`](crate::world::Settings::set). `bare`: without pre-vote and promises, as in the paper, so that an election takes fewer steps |
//! | `node 4 empty` | starts a node with an empty store |
//! | `log 1: 1 1 4 [term 5]` | only before the first other command: after index 0, the log of node 1 has entries of these terms, and the node knows term 5 |
//! | `campaign 1` | the election timeout of node 1 passes, and no other one |
//! | `elect 1` | `campaign 1` and `stabilise`. Fails if node 1 does not lead then |
//! | `fire 1` | the next deadline of node 1 passes, of any kind |
//! | `due 1` | the next deadline of the engine of node 1 passes, but none of its replication tasks |
//! | `sleep 1 2s` | the clock of node 1 advances, but the node does nothing, like a suspended machine |
//! | `propose 1 a b` | proposes the writes a and b on node 1, in one batch |
//! | `read 1 r` | begins a linearizable read on node 1, with the name r |
//! | `lease-read 1 r` | the same, but uses the lease if there is one |
//! | `seek-election 1` | tells node 1 to seek election now, without its timer. All other conditions remain |
//! | `forget-leader 1` | tells node 1 to forget its leader |
//! | `doubt-leader 1` | tells node 1 that its leader may have failed, which ends its rest |
//! | `transfer 1 [to 2]` | tells node 1 to transfer its leadership |
//! | `member 1 CHANGE [and CHANGE ...] [if CONDITION ...]` | tells node 1 to change the membership |
//! | `snapshot 1` | tells node 1 to build a snapshot |
//! | `deliver`, `drop`, `duplicate` `[MESSAGES]` | delivers, loses or duplicates the messages under way that MESSAGES selects, or all |
//! | `flush 1 [2]` | completes all writes on the disk of node 1, or the 2 oldest. `flush all`: on all disks |
//! | `crash 1 [keep 2]` | node 1 crashes. The 2 oldest of its unflushed writes survive |
//! | `restart 1`, `wipe 1` | starts node 1 again, with its disk or with an empty one |
//! | `give-up 1->2` | node 1 assumes that all messages under way to node 2 are lost |
//! | `retry 1->2` | ends the pause of node 1 after that |
//! | `partition {1,2} {3}`, `cut 1->2`, `heal` | loses all messages between the sets, or in this direction. `heal` ends this |
//! | `hold 1->2`, `hold disk 1`, `hold machine 1` | stops this link, disk or state machine: it works only if a command says so |
//! | `release ...` | ends this |
//! | `apply 1` | the stopped state machine of node 1 does one piece of work |
//! | `stabilise` | delivers, flushes and applies until there is nothing left to do |
//! | `advance 600ms [1]` | all clocks advance, or one. Nothing is delivered |
//! | `run 600ms` | all clocks advance together, and everything is delivered, flushed and applied at once |
//! | `state`, `log`, `progress`, `disk`, `members`, `machine`, `promises` `[1]` | prints this for all nodes, or for one |
//! | `messages` | prints the messages under way |
//! | `tally [MESSAGES]` | prints how many messages of which kind arrived since the last tally |
//!
//! A CHANGE is `add 4` (adds learners; with `add 4 promote`, the leader later makes them voters),
//! `voters 1 2 4` (exactly these), `promote 4`, `demote 2`, `remove 2`, `nodes 1 2 3` (exactly these) or
//! `move 2 host-9`. A CONDITION is `membership T1-N1-3`, `last T1-N1-3` or `leader T1-N1`. With
//! `member 1 force CHANGE`, the leader does not ask the voters first whether they answer.
//!
//! MESSAGES selects messages by words. All of them must match: a link `1->2`, `1->` or `->2`, a kind
//! ([`KINDS`](crate::world::KINDS)), and `#2` for the second of those that match.

mod change;
mod compare;
mod interpreter;
mod print;
mod scenario;
mod select;

use openraft_engine::MembershipChange;

use crate::world::{Address, World};
pub use compare::difference;
pub use scenario::{Scenario, run_file};

/// Carries out these commands on a new world, and returns it.
///
/// # Errors
/// The first command that could not be carried out, and why.
pub fn world_after(commands: &[&str]) -> Result<World, String> {
    let mut interpreter = interpreter::Interpreter::default();
    for command in commands {
        interpreter.carry_out(command).map_err(|error| format!("{command}: {error}"))?;
    }
    interpreter.into_world().ok_or_else(|| "no command formed a cluster".to_owned())
}

/// Parses a CHANGE, as in the command `member 1 CHANGE`.
///
/// # Errors
/// If it is not valid.
pub fn parse_change(words: &str, world: &World) -> Result<MembershipChange<u64, Address>, String> {
    let words: Vec<&str> = words.split_whitespace().collect();
    Ok(change::parse(&words, world)?.change)
}
