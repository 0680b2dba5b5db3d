//! The JSON answers that clients of raft-kv receive.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("kv_answers", input));
