//! Measures how many bytes each slot of a group has, one page of rows at a time.

use std::collections::BTreeMap;

use openraft_client::SlotSet;

use super::error::{Retry, StepError};
use super::requests;
use crate::host::replica::Replica;
use crate::plan::local::Planning;
use crate::plan::stored::copying::Cursor;
use crate::plan::stored::view::PlanView;

/// Returns the bytes of each slot that has rows. This reads all rows of `slots`, so it can take minutes. It fails if an admin
/// request arrives meanwhile.
pub(super) async fn measure(
    node: &Replica,
    view: &PlanView,
    group: u64,
    slots: &SlotSet,
) -> Result<BTreeMap<u16, u64>, StepError> {
    let mut sizes = BTreeMap::new();
    for range in slots.ranges() {
        let mut next_page = Some(Cursor::default());
        while let Some(cursor) = next_page {
            check_no_new_admin_request(node, view)?;
            let (page, next_cursor) =
                requests::measure_page(node, view, group, range.clone(), cursor).await?;
            for (slot, bytes) in page {
                *sizes.entry(slot).or_default() += bytes;
            }
            next_page = next_cursor;
        }
    }
    Ok(sizes)
}

/// Fails if the plan has recorded an admin request since `view`. That request must not wait for slow work that it may have made
/// pointless.
pub(super) fn check_no_new_admin_request(node: &Replica, view: &PlanView) -> Result<(), StepError> {
    let latest = Planning::on(&node.host).and_then(|planning| planning.applied_view(node));
    match latest {
        Some(latest) if admin_request_count(&latest) == admin_request_count(view) => Ok(()),
        _ => Err(Retry::PlanChanged.into()),
    }
}

fn admin_request_count(view: &PlanView) -> Option<u64> {
    view.layout.moves.as_ref().map(|moves| moves.orders)
}
