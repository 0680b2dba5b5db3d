//! Manifests of snapshots and memberships, split into parts.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("parts", input));
