//! Opens the log store with arbitrary bytes as a segment file.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("log_file", input));
