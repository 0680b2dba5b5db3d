//! Backs up a running cluster. `take` backs up one replica, and `gather` collects the backups of all groups,
//! except those in `leaving_out`. The formats are in `offline::backup`.

pub(crate) mod gather;
mod leaving_out;
mod take;
#[cfg(test)]
mod tests;
mod yielding;
