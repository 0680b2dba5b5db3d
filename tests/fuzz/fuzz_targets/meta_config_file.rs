//! The file of settings of raft-meta.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("meta_config_file", input));
