//! The admin routes: what an operator asks a node for, over HTTP and in JSON. The table is in the crate's documentation.

pub(crate) mod answers;
pub(crate) mod error;
mod held;
mod monitor;
mod operator;
pub(crate) mod queries;

use axum::Router;
use axum::routing::{get, post, put};
use openraft_network_http::Role;

use self::held::Held;
use super::guards::needing;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The admin routes: `/status`, `/members` and so on, as in the table of the crate's documentation. The node serves
    /// them under `/node/v1`. Use this to serve them under another path too: with `routes_for` and [`Role::Monitor`], since each checks
    /// the role that it needs itself. On a server of your own, they check no credentials. They have no fallbacks, and do not keep
    /// the node alive.
    pub fn admin_routes(&self) -> Router {
        let reading = Router::new()
            .route("/status", get(monitor::status::<C>))
            .route("/members", get(monitor::list::<C>))
            .route("/groups", get(monitor::groups::<C>))
            .route("/cluster", get(monitor::cluster::<C>))
            .route("/cluster/groups", get(monitor::groups_health::<C>))
            .route("/ui", get(monitor::page))
            .route("/metrics", get(monitor::metrics::<C>))
            .route("/health", get(monitor::health))
            .route("/ready", get(monitor::ready::<C>));
        let orders = Router::new()
            .route("/groups/{group}/discard", post(operator::discard::<C>))
            .route("/members/{id}", put(operator::add::<C>).delete(operator::remove::<C>))
            .route("/members/{id}/promote", post(operator::promote::<C>))
            .route("/members/{id}/replace", post(operator::replace::<C>))
            .route("/transfer-leader", post(operator::transfer::<C>))
            .route("/raise-version", post(operator::raise_version::<C>))
            .route("/require-token", post(operator::require_token::<C>).delete(operator::require_token::<C>))
            .route("/snapshot", post(operator::snapshot::<C>))
            .route("/backup", get(operator::backup::<C>));
        let guarded = |role, routes: Router<Held<C>>| {
            needing(role, &self.host().gate, routes.with_state(Held(self.downgrade())))
        };
        guarded(Role::Monitor, reading).merge(guarded(Role::Operator, orders)).reset_fallback()
    }
}
