//! The command line of both releases: the node, and the operator's commands.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{CommandFactory, Parser};
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{
    self, AccessOptions, ClusterList, LimitOptions, RecordOptions, Running, Service, Stop, start_failure,
};
use openraft_ctl::{Commands, Environment, Program};
use openraft_node::tables::{Store, TableApp};
use openraft_node::{GroupPlan, Node, NodeBuilder, NodeTypes, OfApp, Opening, StateError, StateOpener};

const INITIAL_GROUPS: u16 = 2;
const REPLICAS: u8 = 3;
/// Far shorter than the default, so that a mistake in a new release shows while you watch.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

const PROGRAM: Program = Program {
    name: "inventory",
    endpoints: None,
    environment: Environment {
        endpoints: "INVENTORY_ENDPOINTS",
        tls_cert: "INVENTORY_TLS_CERT",
        tls_key: "INVENTORY_TLS_KEY",
        tls_ca: "INVENTORY_TLS_CA",
        token_file: "INVENTORY_TOKEN_FILE",
    },
    start: |node| node.how_to_serve(program_name()),
};

/// The name of the running binary, which differs between the releases.
fn program_name() -> &'static str {
    static NAME: LazyLock<Option<String>> = LazyLock::new(|| {
        let path = std::env::args_os().next()?;
        Some(Path::new(&path).file_name()?.to_str()?.to_owned())
    });
    NAME.as_deref().unwrap_or("inventory")
}

/// The builder of a node that runs `A`.
pub type Builder<A> = NodeBuilder<NodeTypes<Store<A>>, OfApp<Store<A>>>;

/// Records who owns the items in each warehouse.
#[derive(Parser)]
#[command(version)]
enum Cli {
    /// Run node ID on the directory DATA. CLUSTER lists ID=HOST:PORT for the initial nodes, or with --join,
    /// for this node.
    Serve(Box<ServeOptions>),
    #[command(flatten)]
    Operator(Commands),
}

#[derive(clap::Args)]
struct ServeOptions {
    id: u64,
    data: PathBuf,
    cluster: ClusterList,
    /// Join an existing cluster through the member at this address.
    #[arg(long)]
    join: Option<String>,
    /// Refuse to start unless DATA already belongs to a cluster.
    #[arg(long)]
    existing: bool,
    /// The cluster's name. Nodes that use a different name are refused.
    #[arg(long, default_value = serve::DEFAULT_NAME, value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    access: AccessOptions,
    #[command(flatten)]
    limits: LimitOptions,
    #[command(flatten)]
    records: RecordOptions,
}

/// Runs the program for the release `A`, whose settings `configure` adds.
pub async fn main<A: TableApp + Default>(configure: fn(Builder<A>) -> Builder<A>) -> ExitCode {
    let program = Program { name: program_name(), ..PROGRAM };
    let service = Service::parse(program.prepare(Cli::command()), "INVENTORY_SERVE_", std::env::args_os());
    let result = match service.options() {
        Cli::Serve(options) => {
            service.start_logs("info");
            run_node(*options, &service, configure).await
        }
        Cli::Operator(command) => {
            service.start_logs("warn");
            command.run_with(&program, &StateOpener::new(open::<A>)).await
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end(program.name),
    }
}

fn open<A: TableApp + Default>(opening: &Opening) -> Result<Store<A>, StateError> {
    Store::of(A::default(), opening)
}

async fn run_node<A: TableApp + Default>(
    ServeOptions { id, data, cluster, join, existing, name, access, limits, records }: ServeOptions,
    service: &Service,
    configure: fn(Builder<A>) -> Builder<A>,
) -> Result<(), Failure> {
    access.warn_of_variables(&PROGRAM.environment);
    let access = access.open()?;
    let mut stop = Stop::listen()?;
    access.reload_on_hangup(&mut stop);
    service.reload_on_hangup(&mut stop);
    let start = async || {
        let mut builder = Node::builder_on_disk(id, &data, open::<A>)
            .name(&name)
            .plan(GroupPlan::new(INITIAL_GROUPS, REPLICAS))
            .compare_states_every(COMPARISON_INTERVAL)
            .fence_differing_states();
        builder = match (&join, cluster.address(id)) {
            (Some(member), Some(address)) => builder.listen(address).join([member]),
            _ => builder.cluster(cluster.iter()),
        };
        if existing {
            builder = builder.existing();
        }
        builder = limits.apply(records.apply(builder));
        access.guard(configure(builder)).start().await.map(Running::new).map_err(start_failure)
    };
    serve::run(stop, start).await
}
