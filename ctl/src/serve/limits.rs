//! The options that limit a node's memory and log.

use clap::Args;
use openraft_node::{NodeBuilder, NodeTypeConfig};

/// A node's resource limits.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct LimitOptions {
    /// Size the node's queues and caches for this much memory, such as 512MiB. Defaults to the cgroup's
    /// limit, if there is one.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    memory_limit: Option<u64>,
    /// Limit the log of all groups to about this size, such as 2GiB. Defaults to 8000MiB. The log never
    /// gets more than a quarter of the available disk space.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    log_limit: Option<u64>,
}

impl LimitOptions {
    /// Applies the limits that were given to `builder`.
    #[must_use]
    pub fn apply<C: NodeTypeConfig, M>(&self, mut builder: NodeBuilder<C, M>) -> NodeBuilder<C, M> {
        if let Some(bytes) = self.memory_limit {
            builder = builder.memory_limit(bytes);
        }
        if let Some(bytes) = self.log_limit {
            builder = builder.log_limit(bytes);
        }
        builder
    }
}

/// The text of an option is not a size. The message shows the expected form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("use {expected}, such as 512MiB")]
pub struct InvalidSize {
    expected: &'static str,
}

/// Parses a size such as `512MiB`, `2GiB` or `1TiB`, or a plain number of bytes.
///
/// # Errors
/// If `text` is neither, or does not fit into the result.
pub fn parse_bytes(text: &str) -> Result<u64, InvalidSize> {
    let bytes = text.parse().ok().or_else(|| parse_size(text).ok());
    bytes.ok_or(InvalidSize { expected: "a number of bytes, or a whole number of MiB, GiB or TiB" })
}

/// Like [`parse_bytes`], for an option that counts in MiB: a plain number and the result have that unit.
///
/// # Errors
/// If `text` is neither a size nor a number.
pub fn parse_mebibytes(text: &str) -> Result<u64, InvalidSize> {
    let mebibytes = text.parse().or_else(|_| parse_size(text).map(|bytes| bytes >> 20));
    mebibytes.map_err(|_| InvalidSize { expected: "a whole number of MiB, GiB or TiB" })
}

/// The unit is required, because other options count in MiB and a bare number would be ambiguous.
fn parse_size(text: &str) -> Result<u64, InvalidSize> {
    let units = [("MiB", 20), ("GiB", 30), ("TiB", 40)];
    let bytes = units.into_iter().find_map(|(unit, shift)| parse_in_unit(text, unit, 1 << shift));
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or(InvalidSize { expected: "a positive whole number of MiB, GiB or TiB" })
}

fn parse_in_unit(text: &str, unit: &str, unit_bytes: u64) -> Option<u64> {
    let count: u64 = text.strip_suffix(unit)?.trim_end().parse().ok()?;
    count.checked_mul(unit_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

        #[test]
        fn a_size_is_exact_or_refused(digits in "[0-9]{1,22}", unit in 0..3_usize, noise in "[^0-9+]{1,3}") {
            let text = format!("{digits}{}", ["MiB", "GiB", "TiB"][unit]);
            let bytes = u64::try_from(digits.parse::<u128>().unwrap() << (20 + 10 * unit)).ok();
            prop_assert_eq!(parse_size(&text).ok(), bytes.filter(|bytes| *bytes > 0));
            prop_assert_eq!(parse_bytes(&text).ok(), parse_size(&text).ok());
            prop_assert_eq!(parse_bytes(&digits).ok(), digits.parse::<u64>().ok());
            prop_assert_eq!(parse_mebibytes(&text).ok(), parse_size(&text).ok().map(|bytes| bytes / (1 << 20)));
            prop_assert_eq!(parse_mebibytes(&digits).ok(), digits.parse::<u64>().ok());
            let garbled = noise + &text;
            prop_assert!(parse_size(&garbled).is_err());
            prop_assert!(parse_bytes(&garbled).is_err());
            prop_assert!(parse_mebibytes(&garbled).is_err());
        }
    }

    #[test]
    fn a_size_is_positive_and_has_a_unit() {
        for (text, bytes) in [("512MiB", 512 << 20), ("2 GiB", 2 << 30), ("1TiB", 1 << 40)] {
            assert_eq!(parse_size(text), Ok(bytes));
        }
        for text in ["", "512", "MiB", "0MiB", "-1MiB", "1.5GiB", "1GB", "99999999TiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
