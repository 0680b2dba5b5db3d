//! Lets an application that has no store yet find out whether a running cluster has a member at its address.
//!
//! Leaders look for [duplicates](super::duplicates) every second. These routes answer like a duplicate, so that such a
//! leader sends its claim. They never accept the claim.

use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use openraft_engine::{ClusterId, StoreId};

use super::duplicates::{CLAIM_PATH, Claim};
use crate::peers::report::{DIALS_PATH, Place, Report};

/// Routes to serve at the peer `address` of a node that has not started. They do not check the token.
///
/// If a leader has a member at that address, `claimed` is called about once a second, each time after a quorum has
/// confirmed the leader. Its arguments are the leader's cluster id and the addresses of the other members. A leader on
/// release 0.4.0 triggers the call only if the cluster's name, the `id` and the `address` all match.
pub fn vacancy_routes(
    (cluster_name, id, member_name): (&str, u64, &str),
    address: &str,
    claimed: impl Fn(ClusterId, Vec<String>) + Clone + Send + Sync + 'static,
) -> Router {
    let place = Place {
        cluster_name: cluster_name.to_owned(),
        id,
        member_name: Some(member_name.to_owned()),
        address: address.to_owned(),
        store_id: StoreId(0),
    };
    let handle_claim = move |body: Bytes| {
        if let Ok(Claim { cluster_id, others, .. }) = serde_json::from_slice(&body) {
            claimed(cluster_id, others);
        }
        // Refuse the claim, because the leader logs a warning for every accepted one.
        std::future::ready(Json(Err::<(), _>("it has no store")))
    };
    let report = Json(Report { id, alone: Some(place), is_vacant: true, ..Report::default() });
    Router::new().route(DIALS_PATH, get(report)).route(CLAIM_PATH, post(handle_claim))
}
