//! `demo`: runs three nodes as local processes, and shows their status in a table.
//!
//! # Layout
//!
//! - `directory`: where they keep their data, and which ports that data belongs to.
//! - this file: waiting, showing, stopping.

mod directory;

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use crate::cli::DemoOptions;
use crate::client::Client;
use crate::exit::Failure;
use crate::output::say;
use crate::table::{Found, Table};
use openraft_ctl::serve::{DemoNodes, Stop};
use openraft_ctl::status::node_status;

use directory::{DemoDirectory, NODES};

/// How often the nodes are asked while the table is shown.
const REFRESH: Duration = Duration::from_millis(500);
/// How often they are asked until they have a leader.
const START_POLL: Duration = Duration::from_millis(100);
/// When to show what the nodes wait for, if they still have no leader.
const SLOW_START: Duration = Duration::from_secs(15);
/// How long one node may take to send its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the demo until it is told to stop.
pub(crate) async fn demo(options: DemoOptions) -> Result<(), Failure> {
    let mut stop = Stop::listen()?;
    let directory = DemoDirectory::open(&options.dir, options.base_port)?;
    let cluster = directory.cluster()?.to_string();
    let mut nodes = DemoNodes::start((1..=NODES).map(|id| {
        let data = directory.data(id).display().to_string();
        let address = directory.address(id);
        let arguments =
            ["serve", "--id", &id.to_string(), "--data", &data, "--listen", &address, "--cluster", &cluster];
        (arguments.map(str::to_owned).into(), directory.log(id))
    }))?;
    let result = tokio::select! {
        biased;
        () = stop.wanted() => Ok(()),
        result = show(&directory, &mut nodes) => result,
    };
    say("\nstopping the nodes\n").ok(); // Standard output may be a pipe that was closed.
    nodes.stop().await;
    result
}

async fn show(directory: &DemoDirectory, nodes: &mut DemoNodes) -> Result<(), Failure> {
    say(format!("starting three nodes in {}; each logs to node-N.log there\n", directory.path().display()))?;
    let client = Client::new(directory.addresses(), STATUS_TIMEOUT);
    wait_for_leader(&client, nodes).await?;
    let table = render(&statuses(&client).await);
    let commands = commands(directory)?;
    if !std::io::stdout().is_terminal() {
        say(format!("{table}\n{commands}"))?;
        loop {
            tokio::time::sleep(REFRESH).await;
            say(nodes.report_ended())?;
        }
    }
    loop {
        nodes.report_ended();
        let table = render(&statuses(&client).await);
        // Move to the top and clear the screen. Counting lines would fail if the terminal wraps long ones.
        say(format!("\x1b[H\x1b[J{table}\n{commands}{}", nodes.how_to_restart()))?;
        tokio::time::sleep(REFRESH).await;
    }
}

async fn wait_for_leader(client: &Client, nodes: &mut DemoNodes) -> Result<(), Failure> {
    let mut show_reasons_at = Some(Instant::now() + SLOW_START);
    loop {
        if let Some(failure) = nodes.start_failure() {
            return Err(failure);
        }
        let found = statuses(client).await;
        if found.iter().all(|(_, status)| status.as_ref().is_ok_and(|s| s.leader.is_some())) {
            return Ok(());
        }
        if show_reasons_at.is_some_and(|at| Instant::now() >= at) {
            show_reasons_at = None;
            say(format!("there is no leader yet:\n{}", render(&found)))?;
        }
        tokio::time::sleep(START_POLL).await;
    }
}

fn render(nodes: &[Found]) -> String {
    Table::default().lines(nodes)
}

async fn statuses(client: &Client) -> Vec<Found> {
    futures::future::join_all(client.endpoints().iter().map(|endpoint| node_status(client, endpoint))).await
}

/// Commands for the user to try.
fn commands(directory: &DemoDirectory) -> Result<String, Failure> {
    let program = DemoNodes::program()?;
    let program = openraft_ctl::recover::for_a_shell(&program.display().to_string());
    let addresses = directory.addresses();
    let all = addresses.join(",");
    let first = &addresses[0];
    let second = &addresses[1];
    let third = &addresses[2];
    Ok(format!(
        "try, in another terminal:\n  \
         {program} put --endpoints {all} hello world\n  \
         {program} get --endpoints {all} hello\n  \
         {program} status --endpoints {all}\n  \
         curl -X PUT http://{second}/v1/kv/city --data-binary Ghent\n  \
         curl http://{third}/v1/kv/city\n  \
         kill -9 PID    (use the leader's process id; another node takes over)\n\
         open http://{first}/ in a browser to watch the cluster\n\
         Ctrl-C stops all three; run the demo again to continue with the same data\n"
    ))
}
