//! Code that is there for tests, and to make their builds faster.

#[cfg(feature = "testing")]
pub(crate) mod cluster;
pub mod compiled_once;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(test)]
mod golden;
#[cfg(feature = "testing")]
pub(crate) mod suite;
