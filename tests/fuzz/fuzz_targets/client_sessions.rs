//! The client sessions in a snapshot.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("client_sessions", input));
