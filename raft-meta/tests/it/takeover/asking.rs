//! What clients, probes and operators see of a [`Site`].

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openraft_ctl::http::{Answer, Call};
use openraft_node::GroupsHealth;
use openraft_node::api::GROUPS_HEALTH_PATH;
use openraft_node::axum::http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::site::Site;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// On virtual time.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) async fn seconds(count: u64) {
    sleep(Duration::from_secs(count)).await;
}

/// Retries `attempt` until it returns a value.
pub(super) async fn until<T>(what: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = attempt().await {
            return value;
        }
        assert!(Instant::now() < end, "this has not happened in time: {what}");
        sleep(Duration::from_millis(200)).await;
    }
}

fn decoded(text: &Value) -> String {
    String::from_utf8(STANDARD.decode(text.as_str().unwrap_or_default()).unwrap()).unwrap()
}

/// All keys of a cluster, with their values.
pub(super) struct Content {
    pub(super) cluster: String,
    pub(super) pairs: Vec<(String, String)>,
}

impl Content {
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.pairs.iter().find(|(found, _)| found == key).map(|(_, value)| &**value)
    }
}

impl Site {
    async fn ask(&self, member: usize, port: u16, call: Call) -> Option<Answer> {
        let client = self.client.clone();
        let address = format!("{}:{port}", self.ip(member));
        self.clients.run(async move { client.ask(&address, &call).await.ok() }).await?
    }

    /// The HTTP status of a probe.
    pub(super) async fn probe(&self, member: usize, path: &str) -> Option<u16> {
        Some(self.ask(member, CLIENT_PORT, Call::new(Method::GET, path)).await?.status.as_u16())
    }

    /// A call of the gateway. `None` unless it succeeds.
    pub(super) async fn call(&self, member: usize, path: &str, request: Value) -> Option<Value> {
        let call = Call::new(Method::POST, format!("/v3/{path}")).body(request.to_string().into());
        let answer = self.ask(member, CLIENT_PORT, call).await?;
        if !answer.status.is_success() {
            return None;
        }
        Some(serde_json::from_slice(&answer.body).unwrap())
    }

    /// Returns the id of the cluster that has acknowledged the write.
    pub(super) async fn put(&self, member: usize, key: &str, value: &str) -> Option<String> {
        let request = json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value)});
        Some(self.call(member, "kv/put", request).await?["header"]["cluster_id"].to_string())
    }

    /// A linearizable read.
    pub(super) async fn content(&self, member: usize) -> Option<Content> {
        let answer = self.call(member, "kv/range", json!({"key": "AA==", "range_end": "AA=="})).await?;
        let kvs = answer["kvs"].as_array().into_iter().flatten();
        let pairs = kvs.map(|kv| (decoded(&kv["key"]), decoded(&kv["value"]))).collect();
        Some(Content { cluster: answer["header"]["cluster_id"].to_string(), pairs })
    }

    pub(super) async fn until_served(&self, member: usize) -> Content {
        let serves = async || {
            assert_eq!(self.failure(member), None, "member {member} has exited");
            self.content(member).await
        };
        until(&format!("member {member} serves"), serves).await
    }

    /// Whether the member is alive, but neither ready nor readable.
    pub(super) async fn is_waiting(&self, member: usize) -> bool {
        self.probe(member, "/livez").await == Some(200)
            && self.probe(member, "/readyz").await == Some(503)
            && self.content(member).await.is_none()
    }

    /// Whether `health --cluster` fails there because of a second cluster.
    pub(super) async fn reports_second_cluster(&self, member: usize) -> bool {
        let Some(answer) = self.ask(member, PEER_PORT, Call::new(Method::GET, GROUPS_HEALTH_PATH)).await
        else {
            return false;
        };
        let health: GroupsHealth = serde_json::from_slice(&answer.body).unwrap();
        health.faults().iter().any(|fault| fault.contains("a second cluster"))
    }

    /// Runs `etcdctl member remove` at `through`, if its cluster has a member at the address of `member`.
    pub(super) async fn remove(&self, through: usize, member: usize) {
        let removed = async || {
            let list = self.call(through, "cluster/member/list", json!({"linearizable": true})).await?;
            let has_url = |listed: &&Value| listed["peerURLs"][0] == self.peer_url(member);
            let Some(listed) = list["members"].as_array()?.iter().find(has_url) else { return Some(()) };
            self.call(through, "cluster/member/remove", json!({"ID": listed["ID"]})).await.map(drop)
        };
        until("removing a member", removed).await;
    }

    /// Runs `etcdctl member add` at `through`.
    pub(super) async fn add(&self, through: usize, member: usize) {
        let request = json!({"peerURLs": [self.peer_url(member)]});
        until("adding a member", async || self.call(through, "cluster/member/add", request.clone()).await)
            .await;
    }
}
