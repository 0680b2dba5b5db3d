//! A start on any bytes as a segment's file.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("log_file", input));
