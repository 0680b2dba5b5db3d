//! Code that only the tests of other packages use.

pub mod fuzzing;
