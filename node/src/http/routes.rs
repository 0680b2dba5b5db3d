//! The routes for clients: the application's own, and those for operators under the node's prefix, `/node/`.
//! Each is behind the check of the role that it needs.

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::any;
use openraft_client::api;
use openraft_network_http::Role;

use super::access::{ApplicationRoute, Gate};
use super::admin::admin_routes;
use super::admin::error::{method_not_allowed, unknown_route};
use super::guards::{for_clients, needing};
use crate::host::replica::Replica;

/// Creates routes when the node has started.
pub(crate) type Make = Box<dyn FnOnce(&Arc<Replica>) -> Router + Send>;

/// The routes that the builder was given.
#[derive(Default)]
pub(crate) struct Routes {
    /// The application's routes that do not specify a role.
    pub(crate) application: Option<Make>,
    pub(crate) by_role: Vec<(Role, Make)>,
    /// The routes for [`Client`](crate::Client). `service` checks their role.
    pub(crate) clients: Option<Make>,
}

impl Routes {
    /// Combines these routes with the admin routes, which do not keep the node alive. `has_monitors` says
    /// whether a caller may have less than the client role.
    pub(crate) fn router(self, node: &Arc<Replica>, has_monitors: bool) -> Router {
        let gate = Gate::on(&node.host);
        let mut application = self.application.map(|make| make(node)).unwrap_or_default();
        if has_monitors {
            application = application.layer(from_fn_with_state(gate.clone(), for_clients));
        }
        for (role, make) in self.by_role {
            let mut routes = needing(role, gate, make(node));
            // Each layer costs every request several allocations, and only admin requests need the mark.
            if role == Role::Operator {
                routes = routes.layer(axum::Extension(ApplicationRoute));
            }
            application = application.merge(routes);
        }
        let admin = admin_routes(node).nest("/app", self.clients.map(|make| make(node)).unwrap_or_default());
        let admin = admin.method_not_allowed_fallback(method_not_allowed);
        let node_routes =
            Router::new().nest(api::PREFIX, admin).route("/node/{*unknown}", any(unknown_route));
        application.merge(node_routes)
    }
}
