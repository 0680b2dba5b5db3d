//! What a node answers on its port, besides the messages of Raft.
//!
//! `service` takes every request: `access` decides who may do what, and `deadline` ends its calls before its
//! client gives up. `routes` puts together `admin`, `clients` and the application's routes, each behind one
//! of the `guards`. `bodies` reads the bodies of requests. `page` is for browsers.

pub(crate) mod access;
#[cfg(feature = "routes")]
pub(crate) mod admin;
#[cfg(feature = "routes")]
pub(crate) mod clients;
#[cfg(feature = "routes")]
mod guards;
#[cfg(feature = "routes")]
mod page;
#[cfg(feature = "routes")]
pub(crate) mod routes;
pub(crate) mod service;
#[cfg(not(feature = "routes"))]
pub(crate) mod status_only;
