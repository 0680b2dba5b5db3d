//! The leader contacts the addresses at which `member add` expects a member. A member that was restored as a
//! single-member cluster knows no peers, and would otherwise start a second cluster there. The library does the
//! same for members that have joined.

use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use openraft_ctl::client::Client;
use openraft_ctl::http::Call;
use openraft_node::axum::http::Method;
use openraft_node::{Consistency, Env, Node};

use super::PATH;
use crate::server::Expected;
use crate::store::Store;

const CALLS_EVERY: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_ROUNDS: usize = 8;

/// Never completes.
pub(in crate::program) async fn call_expected_members<T>(node: &Node<Store>, peers: &Client) -> T {
    // Rounds overlap, so that an address which hangs does not delay the calls to the others.
    let env = Env::tokio();
    let rounds = stream::repeat(CALLS_EVERY).then(|pause| env.sleep(pause));
    rounds.for_each_concurrent(MAX_CONCURRENT_ROUNDS, |()| call_once(node, peers).map(drop)).await;
    std::future::pending().await
}

async fn call_once(node: &Node<Store>, peers: &Client) -> Option<()> {
    let status = node.status();
    if status.leader != Some(status.id) {
        return None;
    }
    let is_absent = |id: u64| status.members.iter().all(|member| member.id != id);
    let rows = node.read_with(Consistency::Stale, |view| view.members()).await.ok()?;
    rows.iter().find(|row| is_absent(row.id) && !row.peer_urls.is_empty())?;
    // This read proves that the cluster still has a quorum.
    let expected = Expected::read(node).await.ok()?.members;
    let addresses: Vec<_> = status.members.iter().map(|member| &member.address).collect();
    let call = Call::new(Method::POST, PATH).body(serde_json::to_vec(&addresses).ok()?.into());
    let absent = expected.iter().filter(|(id, ..)| is_absent(*id));
    join_all(absent.map(|(_, address, _)| peers.ask(address, &call))).await;
    Some(())
}
