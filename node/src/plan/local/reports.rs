//! Asks a member for its free disk space and other resources.

use std::time::Duration;

use crate::host::replica::Replica;
use crate::peers::report::Report;
use crate::plan::stored::view::PlanView;
use crate::safeguards::dials::report::dial_report;
use crate::safeguards::space::shortages::report_of;

/// The report of node `node_id`, which may be this node. `None` if `view` lacks its address, or it does not answer in time.
pub(crate) async fn report_from(
    node: &Replica,
    view: &PlanView,
    node_id: u64,
    timeout: Duration,
) -> Option<Report> {
    if node_id == node.raft.replica().node_id {
        return Some(dial_report(node));
    }
    report_of(&node.host, node_id, view.address_of(node_id)?, timeout).await
}
