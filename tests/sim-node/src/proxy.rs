//! A proxy for HTTP/2 before a node, like a sidecar. It answers 504 if the node takes too long, and 502 if the
//! connection breaks: in both cases the node may have carried out the request.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use openraft_adapters::Env;
use openraft_adapters::simulation::{Machine, sleep};
use openraft_adapters::system::net::SimulatedSocket;
use openraft_adapters::system::simulated;

use crate::application::Application;
use crate::faults::heal_lines;
use crate::meetings::Event;
use crate::scene::Scene;

/// A machine that goes away when this value is dropped.
pub(crate) struct Borrowed(pub(crate) Machine);

impl Drop for Borrowed {
    fn drop(&mut self) {
        self.0.kill();
    }
}

/// Leads the connections of the other nodes to node `id` to `instead`, from now on.
pub(crate) fn divert<A: Application>(scene: &Scene<A>, id: u64, instead: SocketAddr) {
    let address = scene.cluster.address(id);
    for other in scene.members().into_iter().filter(|other| *other != id) {
        scene.lines().redirect(scene.cluster.address(other).ip(), address, instead);
        scene.lines().reset(scene.cluster.address(other).ip(), address.ip());
    }
}

/// Puts a proxy between node `id` and the other nodes.
pub(crate) async fn stand_before<A: Application>(scene: &Scene<A>, number: u64, id: u64, duration: Duration) {
    let (machine, patience) = (Borrowed(scene.cluster.world().machine()), scene.millis(8, 60));
    scene.tell(format_args!(
        "{number}: a proxy that waits {patience:?} stands before node {id} for {duration:?}"
    ));
    let (own, node) = (SocketAddr::new(machine.0.address(), 80), scene.cluster.address(id));
    let program = machine.0.start();
    let (env, system) = (program.env(), program.call(simulated).expect("this is a program"));
    let (listener, of_task) = (system.listen(own).expect("the machine is new"), scene.clone());
    program.env().spawn("proxy", async move {
        loop {
            let accepted = std::future::poll_fn(|context| listener.poll_accept(context)).await;
            let (connecting, tasks, scene) = (system.connect(node), Tasks(env.clone()), of_task.clone());
            env.spawn("proxy", async move {
                if let Ok(to_node) = connecting.await {
                    pass_on(scene, tasks, accepted, to_node, patience).await;
                }
            });
        }
    });
    divert(scene, id, own);
    sleep(duration).await;
    heal_lines(scene);
}

#[derive(Clone)]
pub(crate) struct Tasks(pub(crate) Env);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Tasks {
    fn execute(&self, task: F) {
        self.0.spawn("proxy", task);
    }
}

/// Serves one connection, until one of its two halves ends.
async fn pass_on<A: Application>(
    scene: Scene<A>,
    tasks: Tasks,
    accepted: Box<dyn SimulatedSocket>,
    to_node: Box<dyn SimulatedSocket>,
    patience: Duration,
) {
    let node = to_node.peer();
    let handshake = hyper::client::conn::http2::handshake(tasks.clone(), TokioIo::new(to_node));
    let Ok((sender, upstream)) = handshake.await else { return };
    let env = tasks.0.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let (scene, env, mut sender) = (scene.clone(), env.clone(), sender.clone());
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = format!("http://{node}{path}").parse().expect("the parts are valid");
        async move {
            let status = match env.timeout(patience, sender.send_request(request)).await {
                Ok(Ok(response)) => return Ok::<_, Infallible>(response.map(Either::Left)),
                Ok(Err(_)) => StatusCode::BAD_GATEWAY,
                Err(_) => {
                    scene.count(Event::GatewayTimeout, 0);
                    StatusCode::GATEWAY_TIMEOUT
                }
            };
            let mut response = Response::new(Either::Right(Empty::<Bytes>::new()));
            *response.status_mut() = status;
            Ok(response)
        }
    });
    let mut server = auto::Builder::new(tasks);
    server.http1().auto_date_header(false);
    server.http2().auto_date_header(false);
    tokio::select! {
        biased;
        _ = server.serve_connection(TokioIo::new(accepted), service) => {}
        _ = upstream => {}
    }
}
