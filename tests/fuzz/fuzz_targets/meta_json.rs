//! Requests of raft-meta in JSON.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("meta_json", input));
