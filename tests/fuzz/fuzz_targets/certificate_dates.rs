//! The dates of a certificate.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| openraft_fuzz::check("certificate_dates", input));
