//! Opens the log store on records with correct checksums and arbitrary content.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("log_rounds", input));
