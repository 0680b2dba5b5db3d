//! How the library keeps its private generic code from being compiled again in every application.
//!
//! Most of that code depends on the types of node ids and addresses, but not on commands or replies. So a
//! public type over `C` is a thin shell around private types over [`IdsOf<C>`], which is the same type for
//! almost all applications. [`precompile!`](crate::precompile) compiles the private code for that type once,
//! in the library.

use std::marker::PhantomData;

use openraft_engine::{BasicNode, Node, NodeId};

use crate::RaftTypeConfig;

/// A type configuration without commands or replies. `PhantomData` has all the traits that a configuration
/// needs.
pub type Ids<NID, N> = PhantomData<fn() -> (NID, N)>;

impl<NID: NodeId, N: Node> RaftTypeConfig for Ids<NID, N> {
    type D = ();
    type R = ();
    type NodeId = NID;
    type Node = N;
}

/// The node id and address types of `C`, without its commands and replies.
pub type IdsOf<C> = Ids<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;

/// The ids of every application on `openraft-node`, and the default of `declare_raft_types!`.
pub type DefaultIds = Ids<u64, BasicNode>;

/// Compiles these instances of generic functions, and everything that they call, in the current crate.
///
/// Unoptimized builds of other crates reuse all of that code. Optimized builds reuse a function only if it is
/// `#[inline(never)]`, so each listed function must be. It must not be an `async fn`, whose body is compiled
/// where it is awaited. This only saves compile time: other instances are compiled as usual.
#[doc(hidden)]
#[macro_export]
macro_rules! precompile {
    ($($function:expr),+ $(,)?) => {
        static _PRECOMPILED: fn() = || {
            $(std::hint::black_box($function as *const ());)+
        };
    };
}
