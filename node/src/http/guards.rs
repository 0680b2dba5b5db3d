//! Middleware that checks the role that a route needs.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use openraft_network_http::Role;

use super::access::{Caller, Denied, Gate};

/// Puts `routes` behind [`Gate::permit`].
pub(crate) fn needing(role: Role, gate: &Arc<Gate>, routes: Router) -> Router {
    routes.layer(from_fn_with_state((gate.clone(), role), for_role))
}

async fn for_role(State((gate, role)): State<(Arc<Gate>, Role)>, request: Request, next: Next) -> Response {
    pass(&gate, gate.permit(&request, role), request, next).await
}

/// Checks only the role, because the application may deliberately serve pages of other origins. Its probes
/// need no role.
pub(super) async fn for_clients(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let is_probe = gate.probes.probe(request.method(), request.uri().path()).is_some();
    let decision = match request.extensions().get::<Caller>() {
        Some(caller) if !is_probe => caller.needs(Role::Client),
        _ => Ok(()),
    };
    pass(&gate, decision, request, next).await
}

async fn pass(gate: &Gate, decision: Result<(), Denied>, request: Request, next: Next) -> Response {
    let Err(denied) = decision else { return next.run(request).await };
    gate.discard_body(request.into_body()).await;
    denied.answer().into_response()
}
