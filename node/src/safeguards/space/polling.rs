//! Asks members for their free space between the regular reports, while this node admits writes.
//!
//! Nearly full members are asked several times a second. A leader counts only its own writes against a report, but other
//! leaders may use up the same space, and a command may take far more than its size.
//!
//! Members that have not been asked yet are asked once, because they count as having space. A write waits for that answer
//! only if another member may lack space. So writes that are admitted in the meantime may use the member's reserve. If it does
//! not answer, they may until its next regular report.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::Capacity;
use super::shortages::report_of_member;
use crate::host::Host;
use crate::host::replica::Replica;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn start_polling(node: &Replica) {
    Capacity::on(&node.host).ledger.lock().enable_asking_peers();
    node.run_until_closing("space-polls", run);
}

async fn run(node: Replica) {
    let capacity = Capacity::on(&node.host);
    loop {
        capacity.needs_poll.notified().await;
        let mut members = unasked_members(&node);
        members.extend(nearly_full_members(&node));
        join_all(members.iter().map(|(id, address)| poll(&node.host, *id, address))).await;
        node.host.env.sleep(POLL_INTERVAL).await;
    }
}

/// The addresses of the members that need a first report, in the groups that were written since the last call.
fn unasked_members(node: &Replica) -> BTreeMap<u64, String> {
    let ledger = &Capacity::on(&node.host).ledger;
    let written_groups = ledger.lock().take_written_groups();
    let mut members = BTreeMap::new();
    for group in written_groups {
        if let Some(raft) = node.raft_of(group) {
            members.extend(raft.metrics().other_members());
        }
    }
    members.retain(|id, _| ledger.lock().needs_first_report(*id));
    members
}

fn nearly_full_members(node: &Replica) -> Vec<(u64, String)> {
    let nearly_full: Vec<u64> = Capacity::on(&node.host).ledger.lock().nearly_full_nodes().collect();
    let mut members = node.raft.metrics().other_members();
    members.retain(|(id, _)| nearly_full.contains(id));
    members
}

/// Asks node `id` for its free space. Without an answer from this cluster, the earlier report stays.
pub(super) async fn poll(host: &Host, id: u64, address: &str) {
    let ledger = &Capacity::on(host).ledger;
    let watermark = ledger.lock().watermark();
    let answer = report_of_member(host, id, address, POLL_TIMEOUT).await;

    let now = host.env.now();
    match answer {
        Some(report) => ledger.lock().record(now, id, watermark, report.space()),
        None => ledger.lock().mark_asked(now, id),
    }
}
