//! Tests of one engine, which [`bench`] drives. Whole clusters are tested in the package `openraft-tests`.

mod appends;
mod awaited;
mod bench;
mod candidates_behind;
mod changes;
#[cfg(debug_assertions)]
mod checks;
mod commits;
mod damage;
mod edges;
mod elections;
mod forming;
mod histories;
mod leases;
mod lies;
mod misfits;
mod planted;
mod pre_votes;
mod priorities;
mod promises;
mod purges;
mod reads;
mod renewals;
mod rests;
mod returns;
mod slow_disks;
mod snapshots;
mod spare_followers;
mod starvation;
mod token_required;
mod transfers;
mod versions;
mod watchdog;
