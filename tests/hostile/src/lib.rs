//! Tests for decoders: generators of damaged input, and the rules that a decoder must follow with any input.
//! Also golden data: bytes of an earlier release, which must stay readable.
//!
//! Each crate that decodes foreign bytes lists its decoders ([`Decoder`]), and one of its tests checks them
//! all:
//!
//! ```
//! openraft_hostile::feed_all(openraft_adapters::fuzzing::DECODERS);
//! ```
//!
//! The fuzz targets in `tests/fuzz/` run the same [`check`] over the input that libFuzzer makes up.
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

/// Where all decoders are listed.
const PAGE: &str = "docs/internals/hostile-input.md";

/// Checks each decoder with its seeds, and with mutations of them. The inputs are the same every time.
/// `PROPTEST_CASES` sets their number.
///
/// # Panics
/// If a decoder breaks a rule; the message has its name and the shortest failing input that was found. Also
/// if it has no fuzz target, or is not listed in `docs/internals/hostile-input.md`.
pub fn feed_all(decoders: &[Decoder]) {
    assert!(!decoders.is_empty(), "no decoder is listed");
    for decoder in decoders {
        listed(decoder);
        feed(decoder);
    }
}

/// Checks that the decoder has a fuzz target, and a line on the page about all of them.
fn listed(decoder: &Decoder) {
    let (root, name) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), decoder.name);
    let target = root.join(format!("tests/fuzz/fuzz_targets/{name}.rs"));
    assert!(target.exists(), "{name} has no fuzz target {}", target.display());
    let page = std::fs::read_to_string(root.join(PAGE)).unwrap_or_default();
    assert!(page.contains(&format!("| `{name}` |")), "{name} has no line in {PAGE}");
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
    let chance = TestRng::from_seed(RngAlgorithm::ChaCha, &[0x5e; 32]);
    let fed = TestRunner::new_with_rng(config, chance).run(&inputs((decoder.seeds)()), |input| {
        check(decoder, &input);
        Ok(())
    });
    if let Err(error) = fed {
        panic!("{}: {error}", decoder.name);
    }
}
