//! The node, the client, and the operator's commands.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use clap::{CommandFactory, Parser};
use lock_service::{Answer, Command, Locks, Query, Reply, end_expired_locks};
use openraft_ctl::exit::Failure;
use openraft_ctl::output::{say, stored_lines};
use openraft_ctl::serve::{
    self, AccessOptions, ClusterList, LimitOptions, RecordOptions, Running, Service, Stop, start_failure,
};
use openraft_ctl::{Commands, Environment, Program, access};
use openraft_node::{Client, Consistency, Node, Opening, StateError, StateOpener, WriteError};

const ENDPOINTS: &str = "127.0.0.1:7801,127.0.0.1:7802,127.0.0.1:7803";
const PROGRAM: Program = Program {
    name: "lock-service",
    endpoints: Some(ENDPOINTS),
    environment: Environment {
        endpoints: "LOCKS_ENDPOINTS",
        tls_cert: "LOCKS_TLS_CERT",
        tls_key: "LOCKS_TLS_KEY",
        tls_ca: "LOCKS_TLS_CA",
        token_file: "LOCKS_TOKEN_FILE",
    },
    start: |node| node.how_to_serve("lock-service"),
};

/// A service for names, locks and watches. Client commands connect to the nodes in LOCKS_ENDPOINTS (by
/// default, local ports 7801 to 7803), using the credentials in LOCKS_TOKEN_FILE, LOCKS_TLS_CERT,
/// LOCKS_TLS_KEY and LOCKS_TLS_CA.
#[derive(Parser)]
#[command(version)]
enum Cli {
    /// Run node ID on the directory DATA. CLUSTER lists ID=HOST:PORT for the initial nodes, or with --join,
    /// for this node.
    Serve {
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
        access: Box<AccessOptions>,
        #[command(flatten)]
        limits: LimitOptions,
        #[command(flatten)]
        records: RecordOptions,
    },
    /// Set a name, or delete it if no value is given.
    Set {
        name: String,
        value: Option<String>,
        #[arg(long)]
        token: Option<u64>,
    },
    /// Print the value of a name.
    Get { name: String },
    /// Lock a name or renew the lock, and print its token.
    Lock { name: String, holder: String, ttl_ms: u64 },
    /// Release a lock.
    Unlock { name: String, token: u64 },
    /// Stream the changes that follow the given change number.
    Watch { after: u64 },
    #[command(flatten)]
    Operator(Commands),
}

#[tokio::main]
async fn main() -> ExitCode {
    let service = Service::parse(PROGRAM.prepare(Cli::command()), "LOCKS_SERVE_", std::env::args_os());
    let cli: Cli = service.options();
    service.start_logs(if matches!(cli, Cli::Serve { .. }) { "info" } else { "warn" });
    match run(cli, &service).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end(PROGRAM.name),
    }
}

fn open(opening: &Opening) -> Result<Locks, StateError> {
    Locks::open(opening, 32 << 20)
}

async fn run(cli: Cli, service: &Service) -> Result<(), Failure> {
    let command = match cli {
        Cli::Serve { id, data, cluster, join, existing, name, access, limits, records } => {
            access.warn_of_variables(&PROGRAM.environment);
            let access = access.open()?;
            let mut stop = Stop::listen()?;
            access.reload_on_hangup(&mut stop);
            service.reload_on_hangup(&mut stop);
            let start = async || {
                let builder =
                    Node::builder_on_disk(id, &data, open).serve_clients().while_leader(end_expired_locks);
                let builder = access
                    .guard(limits.apply(records.apply(builder)))
                    .name(&name)
                    .app_version(Command::VERSION, Command::version);
                let builder = builder.adds_data(|command| {
                    matches!(command, Command::Set { value: Some(_), .. } | Command::Acquire { .. })
                });
                let builder = match (&join, cluster.address(id)) {
                    (Some(member), Some(address)) => builder.listen(address).join([member]),
                    _ => builder.cluster(cluster.iter()),
                };
                let builder = if existing { builder.existing() } else { builder };
                let builder = builder.fence_differing_states();
                lock_service::start(builder).await.map(Running::new).map_err(start_failure)
            };
            return serve::run(stop, start).await;
        }
        Cli::Operator(command) => return command.run_with(&PROGRAM, &StateOpener::new(open)).await,
        Cli::Get { name } => match read(&connect()?, Query::Get { name }).await? {
            Answer::Value(Some(value)) => return say(stored_lines((value + "\n").into_bytes())),
            _ => return Err(error("the name has no value")),
        },
        Cli::Watch { after } => return watch(after).await,
        Cli::Set { name, value, token } => Command::Set { name, value, token },
        Cli::Lock { name, holder, ttl_ms } => Command::Acquire { name, holder, ttl_ms },
        Cli::Unlock { name, token } => Command::Release { name, token },
    };
    match connect()?.write(command).await {
        Ok(Reply::Done) => Ok(()),
        Ok(Reply::Granted { token }) => say(format!("{token}\n")),
        Ok(Reply::Refused { lock: Some(lock) }) => {
            Err(Failure::Refused(format!("{:?} holds the lock", lock.holder)))
        }
        Ok(Reply::Refused { lock: None }) => {
            Err(Failure::Refused("the lock was released or has expired".to_owned()))
        }
        Err(unknown @ WriteError::OutcomeUnknown { .. }) => Err(Failure::OutcomeUnknown(unknown.to_string())),
        Err(other) => Err(error(other)),
    }
}

/// Prints the events that follow event number `after`, and keeps waiting for more.
async fn watch(mut after: u64) -> Result<(), Failure> {
    let client = connect()?;
    let mut applied_index = 0;
    while let Answer::Events(events) = read(&client, Query::Events { after }).await? {
        if events.is_empty() {
            applied_index = client.applied_beyond(applied_index).await.map_err(error)?;
        }
        for (number, event) in events {
            if number > after + 1 {
                return Err(error(format!(
                    "the oldest available change after {after} is {number}: those in between are no \
                     longer kept, or a restore or recovery has cut the history"
                )));
            }
            say(format!("{number} {event:?}\n"))?;
            after = number;
        }
    }
    Err(error("unexpected response: the nodes run a different application"))
}

fn connect() -> Result<Client<Locks>, Failure> {
    let Environment { endpoints, tls_cert, tls_key, tls_ca, token_file } = PROGRAM.environment;
    let [cert, key, ca, token] =
        [tls_cert, tls_key, tls_ca, token_file].map(|name| std::env::var_os(name).map(PathBuf::from));
    let tls = access::tls(&cert, &key, &ca)?;
    if tls.is_none() && cert.or(key).or(ca).is_some() {
        return Err(Failure::Usage(format!("TLS needs all of {tls_cert}, {tls_key} and {tls_ca}")));
    }
    let mut client = Client::connect(std::env::var(endpoints).as_deref().unwrap_or(ENDPOINTS).split(','));
    let token = access::token(&token)?;
    if let Some(tls) = tls {
        client = client.tls(tls);
    }
    if let Some(token) = token {
        client = client.token(token);
    }
    Ok(client)
}

async fn read(client: &Client<Locks>, query: Query) -> Result<Answer, Failure> {
    client.read(query, Consistency::Linearizable).await.map_err(error)
}

fn error(cause: impl ToString) -> Failure {
    Failure::error(cause.to_string())
}
