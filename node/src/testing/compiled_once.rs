//! A node with the smallest application. In builds without optimization, the compiler takes generic code from
//! a library that has it already. So this library has what is the same for every application, and programs
//! are compiled faster.

use openraft_client::App;
use openraft_engine::LogId;
use serde::{Deserialize, Serialize};

/// Adds numbers. Tests that need no particular application use it, because its node is compiled already.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Sum(u64);

impl App for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: LogId<u64>, add: &u64) -> u64 {
        self.0 = self.0.wrapping_add(*add);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Calls what most programs call. Nobody runs it.
#[cfg(all(debug_assertions, feature = "sled", not(test)))]
pub fn program() -> futures::future::BoxFuture<'static, Option<()>> {
    use crate::{Consistency, Node};
    Box::pin(async {
        let node = Node::<Sum>::builder(1, "").cluster([(1, "")]).start().await.ok()?;
        node.write(1).await.ok()?;
        node.read((), Consistency::Linearizable).await.ok()?;
        node.shutdown().await.ok()
    })
}
