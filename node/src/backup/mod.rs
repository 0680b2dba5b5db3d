//! Backs up a running cluster. `take` backs up one replica, and `gather` collects the backups of all groups. The
//! formats are in `offline::backup`.

pub(crate) mod gather;
mod take;
#[cfg(test)]
mod tests;
mod yielding;
