//! Tests of clusters of real cores in memory, on virtual time, and of the page on limits.

mod basics;
mod bounds;
mod ending;
mod follower_reads;
mod joining;
mod journey;
mod leadership;
mod leases;
mod limits;
mod logs;
mod membership;
mod misfits;
mod repairs;
mod sessions;
mod sleep;
mod snapshots;
mod spare_followers;
mod state_hashes;
