//! The entries of the log on this node: the newest in memory (`tail`), within a limit in bytes (`budget`);
//! the others from the log store (`reader`); and corrupt ones from another member (`fetch`).

pub(crate) mod budget;
pub(crate) mod fetch;
pub(crate) mod reader;
pub(crate) mod tail;
