//! Everything that a node serves on its port, apart from Raft messages.
//!
//! `service` receives every request, `access` authorizes it, and `recording` keeps its record.
//! `routes` combines `admin`, `clients` and the
//! application's routes, each behind one of the `guards`. `page` is the status page, and `status_only` is
//! for builds without `routes`. Deadlines and request bodies are in `base::deadline` and `base::bodies`.

pub(crate) mod access;
#[cfg(feature = "routes")]
pub(crate) mod admin;
#[cfg(feature = "routes")]
pub(crate) mod clients;
#[cfg(feature = "routes")]
mod guards;
#[cfg(feature = "routes")]
mod page;
mod recording;
#[cfg(feature = "routes")]
pub(crate) mod routes;
pub(crate) mod service;
#[cfg(not(feature = "routes"))]
pub(crate) mod status_only;
