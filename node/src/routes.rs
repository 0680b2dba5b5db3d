//! The routes for clients: the application's own, and those for operators under the node's prefix, `/node/`.

use axum::Router;
use axum::routing::any;

use crate::{NodeTypeConfig, RaftNode, admin, api};

/// All of them. The operators' do not keep the node alive.
pub(crate) fn router<C: NodeTypeConfig>(
    node: &RaftNode<C>,
    application: Option<Router>,
    clients: Option<Router>,
) -> Router {
    let admin = node.admin_routes().nest("/app", clients.unwrap_or_default());
    let admin = admin.method_not_allowed_fallback(admin::method_not_allowed);
    let own = Router::new().nest(api::PREFIX, admin).route("/node/{*unknown}", any(admin::unknown_route));
    application.unwrap_or_default().merge(own)
}
