//! Removes and replaces members of the cluster without harm to their groups.
//!
//! `census` puts the `holdings` of all members together into groups. With it, `removal` protects them, and
//! `replacement` lets a `misfit` come back; `rejoin` is that node's part.

pub(crate) mod census;
pub(crate) mod holdings;
pub(crate) mod misfit;
pub(crate) mod rejoin;
pub(crate) mod removal;
pub(crate) mod replacement;
