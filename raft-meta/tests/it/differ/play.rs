//! Sends a script, and leaves out of the answers what may differ between two servers.

use std::collections::BTreeMap;

use raft_meta::api::Error;
use serde_json::{Value, json};

use super::Step;
use crate::client::{Client, Stream};
use crate::plain::{Form, list, number, revision, visit, written};

/// Where a script is played.
pub(crate) trait Stage {
    /// The client for the next step. With `is_whole`, all members must have all writes.
    async fn next_client(&mut self, is_whole: bool) -> Client;
}

impl Stage for Client {
    async fn next_client(&mut self, _: bool) -> Client {
        self.clone()
    }
}

#[derive(Default)]
struct Player {
    present: i64,
    compacted: i64,
    token: Option<String>,
    watchers: BTreeMap<i64, Watcher>,
    /// In gRPC, all watchers share stream 0. The gateway of etcd reads a request to its end first, so each has its own there.
    streams: BTreeMap<i64, Stream>,
}

struct Watcher {
    request: Value,
    created: Option<Value>,
    /// The first revision that it has not had.
    next: i64,
    events: Vec<Value>,
    end: Option<Value>,
}

/// One answer for each step.
pub(crate) async fn play(steps: &[Step], stage: &mut impl Stage) -> Vec<Value> {
    let (mut player, mut answers) = (Player { present: 1, ..Player::default() }, Vec::new());
    for Step { path, request } in steps {
        let client = stage.next_client(matches!(&**path, "watch" | "events" | "close")).await;
        let client = Client { token: player.token.clone(), ..client };
        let mut answer = match &**path {
            "login" => {
                let mut answer = player
                    .call(&Client { token: None, ..client }, "auth/authenticate", request.clone())
                    .await;
                player.token = answer["token"].take().as_str().map(str::to_owned);
                answer
            }
            "logout" => player.token.take().is_some().into(),
            "watch" => player.watch(&client, player.resolve(request)).await,
            "events" | "close" => player.end_watchers(&client, path == "close").await,
            // Only a shrunk script has this.
            "kv/compaction" if !player.watchers.is_empty() => Value::Null,
            _ => player.call(&client, path, player.resolve(request)).await,
        };
        visit(&mut answer, "", &mut normalize);
        answers.push(answer);
    }
    answers
}

fn normalize(name: &str, value: &mut Value) {
    // Until the version is raised, enabling authentication counts here, and not in etcd.
    if name == "authRevision" {
        *value = (number(value) > 0).into();
    }
    if let Some(items) = value.as_array_mut().filter(|_| matches!(name, "keys" | "leases")) {
        items.sort_by_key(Value::to_string);
    }
    if let Some(header) = value.as_object_mut().filter(|_| name == "header") {
        let positive = ["cluster_id", "member_id", "raft_term"].map(|name| header.remove(name).is_some());
        match positive {
            [true, true, true] => drop(header.insert("ids".to_owned(), true.into())),
            _ => assert_eq!(positive, [false; 3]),
        }
    }
    if let Some(granted) = value.get("grantedTTL").map(number)
        && (granted / 2..=granted).contains(&number(&value["TTL"]))
    {
        value["TTL"] = "nearly as granted".into();
    }
}

impl Player {
    fn resolve(&self, request: &Value) -> Value {
        let symbol = |value: &Value| {
            let text = value.as_str()?.strip_prefix('@')?;
            let (name, amount) = text.split_at(text.find(['+', '-'])?);
            Some((name.to_owned(), amount.parse::<i64>().ok()?))
        };
        let mut request = request.clone();
        visit(&mut request, "", &mut |_, value| {
            if let Some((_, times)) = list(value).first().and_then(symbol) {
                let items = list(value);
                *value = std::iter::repeat_n(&items[1], times as usize).chain(&items[2..]).cloned().collect();
            }
            let Some((name, amount)) = symbol(value) else { return };
            *value = match &*name {
                "present" => (self.present + amount).max(1).into(),
                "compacted" => (self.compacted + amount).max(1).into(),
                "between" => (self.present.midpoint(self.compacted) + amount).max(1).into(),
                "bytes" => "x".repeat(amount as usize).into(),
                _ => return,
            };
        });
        request
    }

    async fn call(&mut self, client: &Client, path: &str, request: Value) -> Value {
        let asked = number(&request["revision"]);
        match client.ask(path, request).await {
            Ok(answer) => {
                self.present = self.present.max(revision(&answer));
                self.compacted = if path == "kv/compaction" { asked } else { self.compacted };
                answer
            }
            Err(Error { code, message, .. }) => json!({"code": code as i32, "error": message}),
        }
    }

    fn stream_of(client: &Client, id: i64) -> i64 {
        if client.form == Form::Grpc { 0 } else { id }
    }

    /// Asks for a watcher, from where it is.
    fn send(&mut self, client: &Client, id: i64) {
        let Watcher { request, next, created, .. } = &self.watchers[&id];
        let mut request = request.clone();
        if created.is_some() {
            request["start_revision"] = (*next).into();
        }
        let stream = self.streams.entry(Self::stream_of(client, id)).or_insert_with(|| client.open("watch"));
        stream.send(json!({"create_request": request}));
        if client.form == Form::Json {
            stream.close();
        }
    }

    /// Reads a message from the stream of watcher `id`. If that has broken, its watchers resume on another.
    async fn receive(&mut self, client: &Client, id: i64) {
        let key = Self::stream_of(client, id);
        let Ok(message) = self.streams.get_mut(&key).unwrap().next().await else {
            self.streams.remove(&key);
            let open = self
                .watchers
                .iter()
                .filter(|(id, it)| Self::stream_of(client, **id) == key && it.end.is_none());
            return open
                .map(|(id, _)| *id)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| self.send(client, id));
        };
        // A watcher that is refused has no id.
        let id = if message["watch_id"] == -1 { id } else { number(&message["watch_id"]) };
        let (watcher, events) = (self.watchers.get_mut(&id).unwrap(), list(&message["events"]));
        if let Some((first, last)) = events.first().zip(events.last()) {
            assert!(written(first) >= watcher.next, "a revision is repeated or divided: {message}");
            assert!(written(last) <= revision(&message), "the header is behind the events: {message}");
            watcher.next = written(last) + 1;
            watcher.events.extend_from_slice(events);
        } else if message["created"] == true && watcher.created.is_none() {
            watcher.next = watcher.request["start_revision"].as_i64().unwrap_or(revision(&message) + 1);
            watcher.created = Some(message);
        } else if message["canceled"] == true {
            watcher.end = Some(message);
        }
    }

    async fn watch(&mut self, client: &Client, request: Value) -> Value {
        let id = number(&request["watch_id"]);
        self.watchers.insert(id, Watcher { request, created: None, next: 0, events: Vec::new(), end: None });
        self.send(client, id);
        while self.watchers[&id].created.is_none() {
            self.receive(client, id).await;
        }
        let created = self.watchers[&id].created.clone().unwrap();
        if created["canceled"] == true {
            self.watchers.remove(&id);
        }
        created
    }

    /// A put and a deletion in its range mark the end of each watcher, whatever its filter. So nothing waits for silence.
    async fn end_watchers(&mut self, client: &Client, closes_first: bool) -> Value {
        self.streams.values_mut().filter(|_| closes_first).for_each(Stream::close);
        let mut got = Vec::new();
        for id in self.watchers.keys().copied().collect::<Vec<_>>() {
            let request = self.watchers[&id].request.clone();
            let key = json!({"key": request["key"].as_str().filter(|key| !key.is_empty()).unwrap_or("\0")});
            self.call(client, "kv/put", key.clone()).await;
            self.call(client, "kv/deleterange", key).await;
            let last = self.present - i64::from(request["filters"] == json!(["NODELETE"]));
            while self.watchers[&id].next <= last && self.watchers[&id].end.is_none() {
                self.receive(client, id).await;
            }
            got.push(json!({"id": id, "events": self.watchers[&id].events, "end": self.watchers[&id].end}));
        }
        self.watchers.clear();
        self.streams.clear();
        got.into()
    }
}
