//! Names with values, locks on them, and a list of the latest changes. The state is in redb.
//!
//! `messages` is all that a client needs. `store` is the database, and `rules` says what commands and queries do
//! with it. `expiry` is the leader's job.

mod expiry;
mod messages;
mod rules;
mod store;

pub use expiry::end_expired_locks;
pub use messages::{Answer, Command, Event, Lock, Query, Reply};
pub use store::Locks;
