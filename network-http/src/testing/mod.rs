//! Code that only tests use.

pub mod fuzzing;
#[cfg(test)]
mod golden;
