//! Code that only tests use.

#[cfg(test)]
mod cuts;
#[cfg(test)]
mod file_cuts;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod test_disk;
