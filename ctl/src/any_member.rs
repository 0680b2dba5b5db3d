//! Finds the endpoints that can answer for the whole cluster, for `top` and `usage`.

use http::StatusCode;
use openraft_logs::Names;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::endpoints::{is_member, query_statuses, responses};
use crate::exit::Failure;
use crate::http::Call;
use crate::names::names_of;
use crate::one_cluster::check_one_cluster;
use crate::wire::ErrorBody;

/// The endpoints that have responded as members of one cluster.
pub(crate) struct AnyMember<'a> {
    client: &'a Client,
    /// The one that answered last comes first.
    endpoints: Vec<String>,
    pub(crate) names: Names,
}

impl<'a> AnyMember<'a> {
    pub(crate) async fn find(client: &'a Client) -> Result<Self, Failure> {
        let found = query_statuses(client).await;
        check_one_cluster(&found)?;
        let mut responding: Vec<_> = responses(&found).collect();
        if responding.is_empty() {
            let reason = found.iter().find_map(|(_, status)| status.clone().err());
            let reason =
                reason.unwrap_or_else(|| "are the nodes running, and is --endpoints correct?".to_owned());
            return Err(Failure::error(format!("no endpoint returned its status; {reason}")));
        }
        responding.retain(|(_, status)| is_member(status));
        if responding.is_empty() {
            return Err(Failure::error(
                "no endpoint is a member of a cluster: run `raftctl status` to see why",
            ));
        }
        // One that knows no leader may be cut off from the others.
        responding.sort_by_key(|(_, status)| status.leader.is_none());
        let endpoints = responding.into_iter().map(|(endpoint, _)| endpoint.clone()).collect();
        Ok(Self { client, endpoints, names: names_of(&found) })
    }

    /// Sends `call`, which must change nothing, to each endpoint until one answers it. `subject` is what it asks for.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &mut self,
        call: &Call,
        subject: &str,
    ) -> Result<T, Failure> {
        let mut reasons = Vec::new();
        for _ in 0..self.endpoints.len() {
            match self.ask_endpoint(&self.endpoints[0], call, subject).await {
                Ok(answer) => return Ok(answer),
                Err(reason) => reasons.push(reason),
            }
            self.endpoints.rotate_left(1);
        }
        Err(Failure::error(reasons.join("; ")))
    }

    async fn ask_endpoint<T: DeserializeOwned>(
        &self,
        endpoint: &str,
        call: &Call,
        subject: &str,
    ) -> Result<T, String> {
        let answer = self.client.ask(endpoint, call).await.map_err(|error| error.to_string())?;
        match answer.status {
            StatusCode::OK => serde_json::from_slice(&answer.body)
                .map_err(|error| format!("cannot parse the response from {endpoint}: {error}")),
            StatusCode::NOT_FOUND => {
                Err(format!("{endpoint} does not report {subject}, which needs release 0.6.0 or later"))
            }
            status => Err(format!("{endpoint} refused: {}", ErrorBody::message_of(status, &answer.body))),
        }
    }
}
