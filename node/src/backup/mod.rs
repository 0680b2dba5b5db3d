//! Takes the backup of a running cluster: `take` that of one replica, and `gather` those of all groups. The formats are in
//! `offline::backup`.

pub(crate) mod gather;
mod take;
#[cfg(test)]
mod tests;
mod yielding;
