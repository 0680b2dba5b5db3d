//! `Members`: three members in a `TestCluster`. Clients enter them right behind gRPC and the gateway.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::{SinkExt, StreamExt, TryStreamExt, stream};
use openraft_node::adapters::simulation::{Conditions, World};
use openraft_node::{Config, Consistency, Env, Node, Role, TestCluster};
use parking_lot::Mutex;
use raft_meta::api::Error;
use raft_meta::server::{
    Answer, Context, Credentials, Encoded, Method, Server, Settings, Shared, renewal_routes,
};
use raft_meta::store::{Head, Store};

use crate::client::{Client, Messages, Place, broken};
use crate::plain::Form;

pub(crate) const IDS: [u64; 3] = [1, 2, 3];
/// A member that misses this many entries gets a snapshot.
pub(crate) const SHORT_LOG: u64 = 30;

#[derive(Clone)]
pub(crate) struct Members {
    pub(crate) cluster: TestCluster<Store>,
    /// That of each member's last start.
    shared: Arc<Mutex<BTreeMap<u64, Arc<Shared>>>>,
}

/// Runs `story` on virtual time.
pub(crate) fn simulate<T>(story: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(story)
}

impl Members {
    pub(crate) async fn start(seed: u64) -> Self {
        Self::start_with(seed, Settings::default()).await
    }

    pub(crate) async fn start_with(seed: u64, settings: Settings) -> Self {
        Self::start_configured(seed, settings, |_| {}).await
    }

    pub(crate) async fn start_configured(seed: u64, settings: Settings, change: fn(&mut Config)) -> Self {
        Self::start_limited(seed, settings, change, Shared::USUAL_ANSWER_BYTES).await
    }

    pub(crate) async fn start_limited(
        seed: u64,
        settings: Settings,
        change: fn(&mut Config),
        answer_bytes: u64,
    ) -> Self {
        Self::start_each(seed, move |_| settings.clone(), change, answer_bytes).await
    }

    pub(crate) async fn start_each(
        seed: u64,
        settings_of: impl Fn(u64) -> Settings + Send + Sync + 'static,
        change: fn(&mut Config),
        answer_bytes: u64,
    ) -> Self {
        let (shared, starts) = (Arc::new(Mutex::new(BTreeMap::new())), AtomicU64::new(1));
        let of_starts = shared.clone();
        let create = move |id| {
            let settings = Settings {
                name: format!("member-{id}"),
                cache_bytes: 1 << 20,
                bcrypt_cost: 4,
                ..settings_of(id)
            };
            let shared =
                Shared::with_answer_limit(settings, starts.fetch_add(1, Ordering::Relaxed), answer_bytes);
            of_starts.lock().insert(id, shared.clone());
            let builder = shared.builder(id, TestCluster::<Store>::DIRECTORY);
            builder.routes_for(Role::Node, move |node| renewal_routes(node, shared))
        };
        let cluster = TestCluster::of_builders(
            World::new(seed, Conditions::default()),
            IDS,
            create,
            move |_, builder| {
                builder.config(|config| {
                    config.snapshot_every_entries = Some(SHORT_LOG / 2);
                    (config.snapshot_keep_entries, config.purge_pin_bytes) = (2, 0);
                    config.state_hash_every = Some(8);
                    change(config);
                })
            },
        );
        let members = Self { cluster, shared };
        futures::future::join_all(IDS.map(|id| members.restart(id))).await;
        members.settle().await;
        members
    }

    /// Kills the member if it runs, and starts it.
    pub(crate) async fn restart(&self, id: u64) {
        self.cluster.restart(id).await.unwrap();
        self.spawn(id, Server::run);
    }

    /// Waits until all members take writes.
    pub(crate) async fn settle(&self) {
        for id in IDS {
            self.client(id).settle().await;
        }
    }

    /// Raises the version of the application, so that writes share entries.
    pub(crate) async fn raise(&self) {
        let raise = async |node: Node<Store>| node.raise_app_version(None).await;
        self.cluster.on(IDS[0], raise).await.unwrap().unwrap();
        self.settle().await;
    }

    pub(crate) fn client(&self, id: u64) -> Client {
        Client {
            place: Place::Simulated(self.clone(), id),
            form: Form::Grpc,
            needs_leader: false,
            token: None,
            timeout: None,
        }
    }

    /// The leader, and then the two others.
    pub(crate) async fn roles(&self) -> [u64; 3] {
        let leader = self.cluster.leader().await;
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    /// Writes so many entries through `writer` that a member which is cut off needs a snapshot. They take no revision.
    pub(crate) async fn outrun(&self, writer: u64) {
        for _ in 0..SHORT_LOG {
            self.client(writer).settle().await;
        }
    }

    /// Whether the leader has given up entries that member `id` has not applied.
    pub(crate) async fn needs_snapshot(&self, id: u64) -> bool {
        let metrics = |id| self.cluster.look(id, |node| node.raft().metrics().borrow().clone()).unwrap();
        metrics(self.cluster.leader().await).purged > metrics(id).applied
    }

    pub(crate) async fn head(&self, id: u64) -> Head {
        let read = async |node: Node<Store>| {
            node.read_with(Consistency::Stale, |view| Ok(view.head().clone())).await
        };
        self.cluster.on(id, read).await.unwrap().unwrap()
    }

    /// Panics if the library has found that the states of two members differ.
    pub(crate) fn check_hashes(&self) {
        for id in IDS {
            let differs =
                self.cluster.look(id, |node| node.raft().metrics().borrow().state_hash_mismatch.is_some());
            assert_eq!(differs, Ok(false), "member {id}");
        }
    }

    /// Does nothing if the member is down.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, id: u64, work: impl FnOnce(Server) -> F) {
        let shared = self.shared.lock()[&id].clone();
        drop(
            self.cluster
                .look(id, |node| _ = Env::tokio().spawn("client", work(Server::new(node.clone(), shared)))),
        );
    }

    /// Runs `work` in the process of a member that is up.
    pub(crate) async fn ask<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        id: u64,
        work: impl FnOnce(Server) -> F,
    ) -> T {
        let (tell, told) = oneshot::channel();
        self.spawn(id, |server| {
            let working = work(server);
            async { drop(tell.send(working.await)) }
        });
        told.await.unwrap()
    }

    /// The connection has room for one answer. The call ends when its client has gone.
    pub(crate) fn call(
        &self,
        id: u64,
        method: &'static Method,
        client: &Client,
        requests: mpsc::UnboundedReceiver<Bytes>,
    ) -> Messages {
        let ((mut connection, answers), &Client { form, needs_leader, timeout, .. }) =
            (mpsc::channel(0), client);
        let requests = requests.map(move |bytes| {
            Ok(if form == Form::Grpc { Encoded::Protobuf(bytes) } else { Encoded::Json(bytes) })
        });
        let credentials = Credentials { token: client.token.clone().map(Bytes::from), common_name: None };
        let (is_there, has_gone) = oneshot::channel::<()>();
        self.spawn(id, async move |server| {
            let answers =
                method.call_within(server, Context { needs_leader, credentials }, timeout, requests.boxed());
            let answers = answers.unwrap_or_else(|error| stream::iter([Err(error)]).boxed());
            let mut answers =
                answers.and_then(move |answer| encode(answer, form)).take_until(has_gone).boxed();
            while let Some(answer) = answers.next().await
                && connection.send(answer).await.is_ok()
            {}
        });
        let end = async move {
            drop(is_there);
            Err(broken("the member is down"))
        };
        answers.chain(stream::once(end)).boxed()
    }
}

async fn encode(answer: Box<dyn Answer>, form: Form) -> Result<Bytes, Error> {
    let (mut bytes, mut text, stated) = (Vec::new(), String::new(), answer.protobuf_bytes());
    let more = if form == Form::Grpc {
        answer.put_protobuf(&mut bytes);
        answer.more_protobuf()
    } else {
        answer.put_json(&mut text);
        bytes = text.into();
        answer.more_json()
    };
    bytes.extend(stream::iter(more).flatten().try_collect::<Vec<_>>().await?.concat());
    assert!(form == Form::Json || bytes.len() as u64 == stated);
    Ok(bytes.into())
}
