//! Snapshots of tables.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("table_snapshot", input));
