//! Whether the nodes of a cluster demand the token from each other. The setting is part of group 0's membership.
//!
//! - `requirement`: whether the token is required now, as far as this node knows.
//! - `enforcement`: keeps the server in line with that, and stops a node that has no token.
//! - `joining`: a joining node presumes that the token is required until it knows better.
//! - `removal`: a removed node remembers that it needs the token.

pub(crate) mod enforcement;
pub(crate) mod joining;
pub(crate) mod removal;
pub(crate) mod requirement;
