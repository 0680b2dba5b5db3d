//! Paths and query strings of requests to raft-kv.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("kv_requests", input));
