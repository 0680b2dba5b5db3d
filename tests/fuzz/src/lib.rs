//! The decoders of all crates by name, for the fuzz targets. `docs/internals/testing.md` says how they
//! are run.

use openraft_hostile::Decoder;

/// All decoders. Each has a fuzz target of the same name.
pub fn decoders() -> impl Iterator<Item = &'static Decoder> {
    [
        openraft_adapters::fuzzing::DECODERS,
        openraft_network_http::fuzzing::DECODERS,
        openraft_log_store::fuzzing::DECODERS,
        openraft_storage_sled::fuzzing::DECODERS,
        openraft_tables::fuzzing::DECODERS,
        openraft_node::fuzzing::DECODERS,
        raft_kv::fuzzing::DECODERS,
        raft_meta::fuzzing::DECODERS,
        raftexample::fuzzing::DECODERS,
    ]
    .into_iter()
    .flatten()
}

/// Gives `input` to the decoder of that name.
///
/// # Panics
/// If the decoder breaks a rule for all decoders, or no decoder has this name.
pub fn check(name: &str, input: &[u8]) {
    let decoder =
        decoders().find(|decoder| decoder.name == name).expect("each target is named after a decoder");
    openraft_hostile::check(decoder, input);
}
