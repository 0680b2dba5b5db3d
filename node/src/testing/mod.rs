//! Support for tests, and for faster test builds.

#[cfg(feature = "testing")]
pub(crate) mod cluster;
pub mod compiled_once;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(test)]
mod golden;
#[cfg(feature = "testing")]
pub(crate) mod suite;
#[cfg(feature = "testing")]
pub(crate) mod upgrade;
