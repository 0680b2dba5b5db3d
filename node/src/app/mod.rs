//! Runs an [`App`](crate::App): its state machine, and the handles through which a program uses it.

pub(crate) mod group;
pub(crate) mod groups;
pub(crate) mod machine;
pub(crate) mod node;
pub(crate) mod pipe;
pub(crate) mod shared;
pub(crate) mod threads;
pub(crate) mod types;
