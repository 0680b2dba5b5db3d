//! Tests for decoders: generators of damaged input, and the rules that a decoder must follow with any input.
//! Also golden data: bytes of an earlier release, which must stay readable.
//!
//! A crate lists its decoders ([`Decoder`]) in its `fuzzing` module, and one of its tests checks them all:
//!
//! ```
//! openraft_hostile::feed_all(openraft_adapters::fuzzing::DECODERS);
//! ```
//!
//! The fuzz targets in `tests/fuzz/` run the same [`check`] over the input that libFuzzer makes up.
//!
//! # Rules
//!
//! Whatever its input, a decoder must follow these rules:
//!
//! - It terminates and does not panic.
//! - It allocates no more than the input justifies, so it compares a length with the available bytes or with
//!   a limit first. The tests measure the peak of allocated bytes.
//! - Whatever it accepts can be encoded and decoded again with the same result, and whatever the encoder
//!   writes is decoded unchanged.
//! - It refuses truncated input, or returns exactly the complete parts if the cut falls between two. Text
//!   written by people is exempt, because any prefix may be valid. So is a log segment, of which a starting
//!   node keeps what is left and reports the loss.
//! - If a checksum protects the input, it refuses every input with one flipped bit.
//!
//! Most binary decoders also refuse trailing bytes. HTTP bodies are cut off at their limit while they are
//! read, before anything is decoded. Each decoder's own limits are in a comment above its name.
//!
//! # Layout
//!
//! - [`check`]: the rules for any input. `seeds`: the rules for valid input.
//! - [`Mutation`]: a change that damages valid input. [`inputs`]: damaged, spliced and random inputs.
//! - [`Golden`]: a value whose bytes are kept. [`check_golden`]: a file of them.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Test support: it is not simulated.

mod check;
mod golden;
mod mutation;
mod seeds;

#[cfg(test)]
mod tests;

pub use check::check;
pub use golden::{Golden, check_golden};
pub use mutation::{Mutation, inputs};
pub use openraft_adapters::fuzzing::{Cut, Decoder};

use std::path::Path;

use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

/// How many inputs each decoder is fed, unless `PROPTEST_CASES` says otherwise.
const CASES: u32 = 10_000;

/// The files that define decoders, relative to the workspace.
const SOURCES: [&str; 9] = [
    "adapters/src/testing/fuzzing.rs",
    "examples/raft-kv/src/fuzzing.rs",
    "examples/raftexample/src/fuzzing.rs",
    "log-store/src/testing/fuzzing.rs",
    "network-http/src/testing/fuzzing.rs",
    "node/src/testing/fuzzing.rs",
    "raft-meta/src/fuzzing.rs",
    "storage-sled/src/testing/fuzzing.rs",
    "tables/src/fuzzing.rs",
];

/// Checks each decoder with its seeds, and with mutations of them. The inputs are the same every time.
/// `PROPTEST_CASES` sets their number.
///
/// # Panics
/// If a decoder breaks a rule; the message has its name and the shortest failing input that was found. Also
/// if it has no fuzz target, or no comment above its name states its limits.
pub fn feed_all(decoders: &[Decoder]) {
    assert!(!decoders.is_empty(), "no decoder is listed");
    for decoder in decoders {
        listed(decoder);
        feed(decoder);
    }
}

/// Checks that the decoder has a fuzz target, and that a comment above its name states its limits.
fn listed(decoder: &Decoder) {
    let (root, name) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), decoder.name);
    let target = root.join(format!("tests/fuzz/fuzz_targets/{name}.rs"));
    assert!(target.exists(), "{name} has no fuzz target {}", target.display());
    let field = format!("name: \"{name}\",");
    let is_stated = SOURCES.iter().any(|source| {
        let text = std::fs::read_to_string(root.join(source)).unwrap_or_default();
        text.split_once(field.as_str()).is_some_and(|(before, _)| ends_with_limits(before))
    });
    assert!(is_stated, "{name} has no comment `// Limits: ...` above its name in any of {SOURCES:?}");
}

/// Whether `source` ends with a comment that states limits.
fn ends_with_limits(source: &str) -> bool {
    let lines = source.trim_end().lines().rev().map(str::trim);
    lines.take_while(|line| line.starts_with("//")).any(|line| line.starts_with("// Limits: "))
}

/// Like [`feed_all`], for one decoder.
///
/// # Panics
/// As [`feed_all`].
pub fn feed(decoder: &Decoder) {
    seeds::check(decoder);
    let config = Config::default();
    let asked = std::env::var_os("PROPTEST_CASES").is_some();
    let config =
        Config { cases: if asked { config.cases } else { CASES }, failure_persistence: None, ..config };
    let chance = TestRng::from_seed(RngAlgorithm::XorShift, &[0x5e; 16]);
    let fed = TestRunner::new_with_rng(config, chance).run(&inputs((decoder.seeds)()), |input| {
        check(decoder, &input);
        Ok(())
    });
    if let Err(error) = fed {
        panic!("{}: {error}", decoder.name);
    }
}
