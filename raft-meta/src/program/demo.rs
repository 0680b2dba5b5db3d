//! `demo`: three members on this machine, each in its own process.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::output::say;
use openraft_ctl::serve::{DemoNodes, Stop};
use openraft_ctl::status::node_status;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub(super) struct DemoOptions {
    /// The directory for the members' data and logs. A later demo resumes from it.
    #[arg(long, default_value = "raft-meta-demo")]
    dir: PathBuf,
    /// The first of six ports on 127.0.0.1. Each member uses one for clients and the next for peers.
    #[arg(long, default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..=65_530))]
    base_port: u16,
}

pub(super) async fn run(DemoOptions { dir, base_port }: DemoOptions) -> Result<(), Failure> {
    let mut stop = Stop::listen()?;
    std::fs::create_dir_all(&dir)
        .map_err(|error| Failure::error(format!("{} cannot be created: {error}", dir.display())))?;
    let [clients, peers] =
        [0, 1].map(|first| [0, 2, 4].map(|step| format!("127.0.0.1:{}", base_port + first + step)));
    let cluster: Vec<_> =
        (1..).zip(&peers).map(|(number, peer)| format!("node-{number}=http://{peer}")).collect();
    let mut nodes =
        DemoNodes::start((1..).zip(clients.iter().zip(&peers)).map(|(number, (client, peer))| {
            let name = format!("node-{number}");
            let arguments = vec![
                format!("--name={name}"),
                format!("--data-dir={}", dir.join(&name).display()),
                format!("--listen-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-cluster={}", cluster.join(",")),
            ];
            (arguments, dir.join(name + ".log"))
        }))?;
    say(format!("starting three members in {}, each logging to node-N.log there\n", dir.display()))?;
    let result = tokio::select! {
        biased;
        () = stop.wanted() => Ok(()),
        result = show(&mut nodes, &clients, &peers) => result,
    };
    nodes.stop().await;
    result
}

async fn show(nodes: &mut DemoNodes, clients: &[String], peers: &[String]) -> Result<(), Failure> {
    let client = Client::new(peers.to_vec(), Duration::from_secs(1));
    let statuses = loop {
        sleep(POLL_INTERVAL).await;
        let found = join_all(peers.iter().map(|peer| node_status(&client, peer))).await;
        if let Some(failure) = nodes.start_failure() {
            return Err(failure);
        }
        let led = found.into_iter().map(|(_, status)| status.ok().filter(|status| status.leader.is_some()));
        if let Some(statuses) = led.collect::<Option<Vec<_>>>() {
            break statuses;
        }
    };
    for ((number, status), address) in (1..).zip(statuses).zip(clients) {
        say(format!("node-{number}: clients at {address}, process {}, {}\n", status.pid, status.role))?;
    }
    let all = clients.join(",");
    let first = &peers[0];
    say(format!(
        "ready; try, in another terminal:\n  \
         etcdctl --endpoints {all} put hello world\n  \
         etcdctl --endpoints {all} endpoint status -w table\n  \
         kill -9 PROCESS    (kill the leader, and another member takes over)\n\
         The status page is at http://{first}/node/v1/ui. Ctrl-C stops all three.\n"
    ))?;
    loop {
        sleep(POLL_INTERVAL).await;
        say(nodes.report_ended())?;
    }
}
