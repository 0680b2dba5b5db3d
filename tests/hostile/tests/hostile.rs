//! No input makes a decoder panic, or take memory that it does not justify.
//!
//! The log store, `storage-sled` and `network-http` run this check in their own packages, so that the planted defects
//! there can be tested without building a whole node.

/// Entries and snapshots under hostile input.
#[test]
fn the_decoders_of_adapters_withstand_hostile_input() {
    openraft_hostile::feed_all(openraft_adapters::fuzzing::DECODERS);
}

/// What other nodes and operators send to a node, and its state, under hostile input.
#[test]
fn the_decoders_of_node_withstand_hostile_input() {
    openraft_hostile::feed_all(openraft_node::fuzzing::DECODERS);
}

/// Requests, answers, snapshots, imports and the command line under hostile input.
#[test]
fn the_decoders_of_raft_kv_withstand_hostile_input() {
    openraft_hostile::feed_all(raft_kv::fuzzing::DECODERS);
}

/// Requests, snapshots and flags under hostile input.
#[test]
#[ignore = "computes for long: `.ci/run long-tests` runs it"]
fn the_decoders_of_raft_meta_withstand_hostile_input() {
    openraft_hostile::feed_all(raft_meta::fuzzing::DECODERS);
}

/// Requests, commands and snapshots under hostile input.
#[test]
fn the_decoders_of_raftexample_withstand_hostile_input() {
    openraft_hostile::feed_all(raftexample::fuzzing::DECODERS);
}
