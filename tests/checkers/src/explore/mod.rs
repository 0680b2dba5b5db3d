//! Exhaustive search of the real code: every order of events within stated bounds, over the real
//! [`Engine`](openraft_engine::Engine) and [`Progress`](openraft_engine::Progress) values of a
//! [`World`](crate::world::World).
//!
//! A [`Scope`] says how a search begins, what may happen and how often, and which goals it must reach. Within
//! these bounds, *every* sequence of moves is tried. Any message may arrive next, or never, which means that
//! it is lost. Messages may be duplicated. Nodes may crash at any point, with any number of their oldest
//! unflushed writes on the disk, and start again. Any deadline may expire at any time. After every step, all
//! of [`Invariant`](crate::world::Invariant) must hold. `stateright` remembers which states were visited. If
//! an invariant is broken, the search reports one of the shortest sequences of moves that break it, as a
//! scenario script.
//!
//! # Time
//!
//! Any deadline may expire, whatever the clocks say. Leases and promises depend on clocks, so they are
//! switched off here (`bare`) and are tested by the simulation. One decision still depends on time: whether a
//! leader has heard from its quorum lately. The search tries both cases ([`Cost::Sleep`]). So states are
//! compared without their clocks.
//!
//! # What is left out, and why nothing is missed
//!
//! - *Losing a message is not a move.* All that can happen after its loss can also happen while it is under
//!   way.
//! - *Spent messages do not arrive.* See [`World::is_spent`](crate::world::World::is_spent).
//! - *Equal messages are one choice*. The order in which messages were sent does not count: any may arrive
//!   next.
//! - *The first timeout is that of the first node*, if all nodes begin in the same state
//!   ([`Scope::symmetric`]).
//! - *State machines apply at once*, unless the scope says otherwise. No other node can see when a node
//!   applies.
//!
//! All else that a search leaves out follows from its budgets, which each scope prints.
//!
//! # Layout
//!
//! - [`Scope`], [`Cost`]: what to search, as data. `scopes` has those that are run.
//! - [`Search`]: a scope as a model for `stateright`, with the [`Move`]s that lead out of a [`Situation`].
//! - [`run`]: searches one scope, and returns an [`Outcome`].

mod model;
mod run;
mod scope;
mod scopes;

pub use model::{Move, Search, Situation};
pub use run::{Order, Outcome, Violation, run};
pub use scope::{Cost, Scope};
pub use scopes::{Size, scopes};
