//! The evidence of the log's end.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("log_evidence", input));
