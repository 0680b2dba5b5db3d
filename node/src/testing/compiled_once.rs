//! A node with a minimal application. In unoptimized builds, the compiler reuses generic code that a dependency
//! has already instantiated. Instantiating the shared code here therefore makes applications compile faster.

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

/// Instantiates the methods that most applications call. It is never run.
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
