//! The lines of a directory's marker file, with a correct checksum.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("marker_lines", input));
