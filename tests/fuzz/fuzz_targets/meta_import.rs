//! The database of etcd that raft-meta imports.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("meta_import", input));
