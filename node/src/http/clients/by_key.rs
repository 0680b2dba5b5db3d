//! Client requests that the node routes to a group by the application's keys.

use axum::response::Response;
use openraft_client::Consistency;
use openraft_client::api::{GROUP_HEADER, GROUP_ID_HEADER, LEADER_HEADER};

use super::place::Named;
use super::{Encoding, group_id};
use crate::host::replica::Replica;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::plan::local::keyed::{routes_by_key, slots_may_move};
use crate::plan::local::routes::slot_map;
use crate::routing::calls::Answered;

impl Named {
    /// Whether `node` routes a request without a session by its key, following the slot if it moves. Members on
    /// an earlier release do not accept such calls, so a request that names a slot is forwarded over HTTP until
    /// slots may move.
    pub(super) fn is_routed_by(&self, node: &Replica) -> bool {
        self.group.is_none() && routes_by_key(node) && (self.slot.is_none() || slots_may_move(node))
    }

    /// The target of a write whose session was opened in group `opened_in`. Only that session knows the outcome
    /// of an earlier attempt, so the write goes there regardless of what the plan says about its slot.
    pub(super) async fn for_session(
        self,
        node: &Replica,
        opened_in: Option<u64>,
    ) -> Result<Self, AdminError> {
        if !routes_by_key(node) {
            return Ok(self);
        }
        if let Ok(named) = self.by_plan(node, opened_in)
            && named.group(node).is_ok()
        {
            return Ok(named);
        }
        // Do not redirect the client based on a stale plan: a proxy may already have delivered the write.
        let confirmed = node.confirm(Consistency::Linearizable).await;
        confirmed.map_err(|error| AdminError::new(AdminErrorCode::NotReady, error.to_string()))?;
        self.by_plan(node, opened_in)
    }

    fn by_plan(&self, node: &Replica, opened_in: Option<u64>) -> Result<Self, AdminError> {
        let exists = |group: u64| slot_map(node).is_ok_and(|slots| group <= slots.groups.into());
        match (self.group.or(opened_in), self.slot) {
            (Some(group), _) if slots_may_move(node) && exists(group) => {
                Ok(Self { group: Some(group), slot: None })
            }
            (None, None) => {
                let message = "the cluster is sharded, and each session belongs to one group: pass key=KEY \
                    or group=N when you open a session and write in it. A command without a key needs an \
                    explicit group";
                Err(AdminError::new(AdminErrorCode::Moved, message))
            }
            (Some(group), None) if opened_in.is_some() && slots_may_move(node) => Err(AdminError::new(
                AdminErrorCode::SessionOver,
                format!("the session's group {group} was removed"),
            )),
            (group, slot) => Ok(Self { group, slot }),
        }
    }
}

/// The response that `node`, the replica of group 0, sends on behalf of another group.
pub(super) fn answer(
    encoding: Encoding,
    node: &Replica,
    Answered { group, id, value }: Answered<Vec<u8>>,
) -> Response {
    let mut answer = encoding.answer(node, value);
    answer.headers_mut().remove(LEADER_HEADER);
    answer.headers_mut().insert(GROUP_HEADER, group.into());
    if let Some(id) = group_id::header(&node.host, id) {
        answer.headers_mut().insert(GROUP_ID_HEADER, id);
    }
    answer
}
