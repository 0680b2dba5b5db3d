//! The marker file, which names the owner of a directory.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("marker", input));
