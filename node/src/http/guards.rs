//! Middleware that checks the role that a route needs.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use openraft_network_http::Role;

use super::access::{Denied, Gate};
use super::recording::Recording;
use crate::records::record::RequestRecord;
use crate::records::recorder::Purpose;

/// Puts `routes` behind [`Gate::permit`].
pub(crate) fn needing(role: Role, gate: &Arc<Gate>, routes: Router) -> Router {
    routes.layer(from_fn_with_state((gate.clone(), role), for_role))
}

async fn for_role(State((gate, role)): State<(Arc<Gate>, Role)>, request: Request, next: Next) -> Response {
    if role == Role::Operator && RequestRecord::current().is_none() {
        return Box::pin(for_operator_without_record(&gate, request, next)).await;
    }
    pass(&gate, gate.permit(&request, role), request, next).await
}

/// The application serves the admin routes on its own server, and the audit log needs a record.
async fn for_operator_without_record(gate: &Gate, request: Request, next: Next) -> Response {
    let recording = Recording::begin(gate, &request, Purpose::Admin);
    let passing = async { pass(gate, gate.permit(&request, Role::Operator), request, next).await };
    let response = recording.record().enclose(passing).await;
    recording.end_with_body(response)
}

pub(super) async fn for_clients(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    pass(&gate, gate.permit_client(&request), request, next).await
}

async fn pass(gate: &Gate, decision: Result<(), Denied>, request: Request, next: Next) -> Response {
    let Err(denied) = decision else { return next.run(request).await };
    gate.discard_body(request.into_body()).await;
    denied.answer().into_response()
}
