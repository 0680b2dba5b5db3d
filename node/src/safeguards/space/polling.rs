//! Asks nearly full members for their free space several times a second, while this node admits writes.
//!
//! A leader counts only its own writes against a report. Other leaders may use up the same space, and a command may take far
//! more than its size. The regular reports come too rarely to notice that in time.

use std::time::Duration;

use futures::future::join_all;

use super::Capacity;
use super::shortages::report_of;
use crate::host::replica::Replica;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn start_polling(node: &Replica) {
    node.run_until_closing("space-polls", run);
}

async fn run(node: Replica) {
    let capacity = Capacity::on(&node.host);
    loop {
        capacity.needs_poll.notified().await;
        let nearly_full: Vec<u64> = capacity.ledger.lock().nearly_full_nodes().collect();
        let mut members = node.raft.metrics().other_members();
        members.retain(|(id, _)| nearly_full.contains(id));
        join_all(members.iter().map(|(id, address)| poll(&node, *id, address))).await;
        node.host.env.sleep(POLL_INTERVAL).await;
    }
}

/// Without an answer, the earlier report stays.
async fn poll(node: &Replica, id: u64, address: &str) {
    let capacity = Capacity::on(&node.host);
    let watermark = capacity.ledger.lock().watermark();
    if let Some(report) = report_of(&node.host, id, address, POLL_TIMEOUT).await {
        capacity.ledger.lock().record(node.host.env.now(), id, watermark, report.space());
    }
}
