//! Tokens of raft-meta, and the subjects of its clients' certificates.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("meta_identity", input));
