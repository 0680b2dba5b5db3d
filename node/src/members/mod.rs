//! Removes and replaces members of the cluster without harm to their groups.

pub(crate) mod census;
pub(crate) mod holdings;
pub(crate) mod misfit;
pub(crate) mod removal;
pub(crate) mod replacement;
