//! Replaces `check` when debug assertions are off, and checks nothing.

use std::marker::PhantomData;

use super::Engine;
use crate::{Node, NodeId};

#[derive(Clone, Debug)]
pub(super) struct Checker<NID>(PhantomData<NID>);

impl<NID> Default for Checker<NID> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    pub(super) fn enter(&mut self, _call: &'static str) {}

    pub(super) fn check_commands(&mut self) {
        let _: &Checker<NID> = &self.checker;
    }
}
