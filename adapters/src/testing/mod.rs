//! What only the tests of this repository use.

pub mod fuzzing;
