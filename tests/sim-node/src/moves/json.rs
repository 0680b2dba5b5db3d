//! A client of the JSON routes that follows `docs/clients.md`. Once it has seen a new id of a group, it must never be served
//! under an earlier one.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use openraft_adapters::Env;
use openraft_node::api::{APP_PATH, Code, Effect, GROUP_HEADER, GROUP_ID_HEADER, WITHIN_HEADER};
use openraft_node::exchange::{Answer, Request};
use openraft_node::serde_json;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::Scene;
use super::record::Failed;
use crate::meetings::Event;

const WITHIN_MS: u64 = 4_000;

#[derive(Deserialize)]
struct ErrorBody {
    code: Code,
}

/// It sends one request at a time.
#[derive(Default)]
pub(super) struct JsonClient {
    /// The ids of each group, in the order in which it has seen them.
    ids: Mutex<BTreeMap<String, Vec<String>>>,
}

impl JsonClient {
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        scene: &Scene,
        id: u64,
        route: &str,
        body: impl Serialize,
    ) -> Result<T, Failed> {
        let latest: Vec<_> = self.ids.lock().values().filter_map(|ids| ids.last().cloned()).collect();
        let mut request = Request::new(Method::POST, format!("{APP_PATH}{route}"))
            .header(WITHIN_HEADER, WITHIN_MS.into())
            .body(serde_json::to_vec(&body).expect("requests have a JSON form"));
        if !latest.is_empty() {
            request =
                request.header(GROUP_ID_HEADER, latest.join(",").parse().expect("they came from headers"));
        }
        let answer = send(scene, id, request).await.map_err(Failed::unknown)?;
        if !answer.status.is_success() {
            let effect = serde_json::from_slice(&answer.body)
                .map_or(Effect::Unknown, |ErrorBody { code }| code.effect());
            return Err(Failed { effect, reason: String::from_utf8_lossy(&answer.body).into_owned() });
        }
        self.note_id(scene, &answer);
        scene.count(Event::JsonAnswer, 0);
        Ok(serde_json::from_slice(&answer.body).expect("a successful answer has the route's type"))
    }

    fn note_id(&self, scene: &Scene, answer: &Answer) {
        let header = |name| Some(answer.headers.get(name)?.to_str().ok()?.to_owned());
        let (Some(group), Some(id)) = (header(GROUP_HEADER), header(GROUP_ID_HEADER)) else { return };
        let mut ids = self.ids.lock();
        let seen = ids.entry(group.clone()).or_default();
        if !seen.contains(&id) {
            seen.push(id);
        } else if seen.last() != Some(&id) {
            scene.fail(format!(
                "a client has seen the ids {seen:?} of group {group}, and is served under {id}"
            ));
        }
    }
}

async fn send(scene: &Scene, id: u64, request: Request) -> Result<Answer, String> {
    let (target, (tell, told)) = (scene.cluster.address(id).to_string(), oneshot::channel());
    scene.cluster.as_client(|| {
        let exchange = scene.settings.credentials.exchange();
        Env::tokio().spawn("json", async move {
            drop(tell.send(exchange.ask(&target, request, Duration::from_millis(WITHIN_MS)).await));
        })
    });
    told.await.map_err(|_| "the client has ended")?.map_err(|error| format!("node {id} {error}"))
}
