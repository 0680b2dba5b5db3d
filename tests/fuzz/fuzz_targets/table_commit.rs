//! A commit in the header of a tables file.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("table_commit", input));
