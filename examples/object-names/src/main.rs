//! The node, the client, and the operator's commands.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use clap::{CommandFactory, Parser};
use object_names::{
    Answer, Command, Expect, LONGEST, Names, Namespace, Object, PAGE, Query, Reply, TABLE, listed,
};
use openraft_ctl::exit::Failure;
use openraft_ctl::output::{say, stored_field};
use openraft_ctl::serve::{
    self, AccessOptions, ClusterList, LimitOptions, RecordOptions, Running, Service, Stop, start_failure,
};
use openraft_ctl::{Commands, Environment, Program, access};
use openraft_node::{
    Client, Consistency, GroupPlan, Listing, Node, Opening, StateError, StateOpener, WriteError,
};

const REPLICAS: u8 = 3;
const ENDPOINTS: &str = "127.0.0.1:7851,127.0.0.1:7852,127.0.0.1:7853";
const PROGRAM: Program = Program {
    name: "object-names",
    endpoints: Some(ENDPOINTS),
    environment: Environment {
        endpoints: "OBJECTS_ENDPOINTS",
        tls_cert: "OBJECTS_TLS_CERT",
        tls_key: "OBJECTS_TLS_KEY",
        tls_ca: "OBJECTS_TLS_CA",
        token_file: "OBJECTS_TOKEN_FILE",
    },
    start: |node| node.how_to_serve("object-names"),
};

/// The namespace of an object store. Client commands connect to the nodes in OBJECTS_ENDPOINTS (by default,
/// local ports 7851 to 7853), using the credentials in OBJECTS_TOKEN_FILE, OBJECTS_TLS_CERT, OBJECTS_TLS_KEY
/// and OBJECTS_TLS_CA.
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
        /// The initial number of groups in a new cluster. Change it later with `groups resize`.
        #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=16_384))]
        groups: u16,
        /// Split a group once it exceeds this size, in bytes or such as 512MiB.
        #[arg(long, value_name = "SIZE", value_parser = serve::parse_bytes)]
        split_above: Option<u64>,
        #[command(flatten)]
        access: Box<AccessOptions>,
        #[command(flatten)]
        limits: LimitOptions,
        #[command(flatten)]
        records: RecordOptions,
    },
    /// Create or replace an object, and print its version.
    Put {
        bucket: String,
        name: String,
        location: String,
        /// Only if the object does not exist.
        #[arg(long, conflicts_with = "if_version")]
        if_absent: bool,
        /// Only if the object has this version.
        #[arg(long)]
        if_version: Option<u64>,
    },
    /// Delete an object.
    Delete {
        bucket: String,
        name: String,
        /// Only if the object has this version.
        #[arg(long)]
        if_version: Option<u64>,
    },
    /// Print an object: its bucket, name, version and location.
    Get { bucket: String, name: String },
    /// Print the objects of BUCKET whose names begin with PREFIX, in order. Without a bucket, print all objects.
    List { bucket: Option<String>, prefix: Option<String> },
    #[command(flatten)]
    Operator(Commands),
}

#[tokio::main]
async fn main() -> ExitCode {
    let service = Service::parse(PROGRAM.prepare(Cli::command()), "OBJECTS_SERVE_", std::env::args_os());
    let cli: Cli = service.options();
    service.start_logs(if matches!(cli, Cli::Serve { .. }) { "info" } else { "warn" });
    match run(cli, &service).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end(PROGRAM.name),
    }
}

fn open(opening: &Opening) -> Result<Names, StateError> {
    Names::of(Namespace, opening)
}

async fn run(cli: Cli, service: &Service) -> Result<(), Failure> {
    let command = match cli {
        Cli::Serve {
            id,
            data,
            cluster,
            join,
            existing,
            name,
            groups,
            split_above,
            access,
            limits,
            records,
        } => {
            access.warn_of_variables(&PROGRAM.environment);
            let access = access.open()?;
            let mut stop = Stop::listen()?;
            access.reload_on_hangup(&mut stop);
            service.reload_on_hangup(&mut stop);
            let start = async || {
                let mut plan = GroupPlan::new(groups, REPLICAS);
                if let Some(bytes) = split_above {
                    plan = plan.split_above(bytes);
                }
                let builder = Node::builder_on_disk(id, &data, open).name(&name).plan(plan).serve_clients();
                let builder = access
                    .guard(limits.apply(records.apply(builder)))
                    .adds_data(|command| matches!(command, Command::Put { .. }));
                let builder = match (&join, cluster.address(id)) {
                    (Some(member), Some(address)) => builder.listen(address).join([member]),
                    _ => builder.cluster(cluster.iter()),
                };
                let builder = if existing { builder.existing() } else { builder };
                let builder = builder.fence_differing_states();
                object_names::start(builder).await.map(Running::new).map_err(start_failure)
            };
            return serve::run(stop, start).await;
        }
        Cli::Operator(command) => return command.run_with(&PROGRAM, &StateOpener::new(open)).await,
        Cli::Get { bucket, name } => {
            return match read(&connect()?, Query::Get { bucket: bucket.clone(), name: name.clone() }).await? {
                Answer::Object(Some(object)) => say(line(&bucket, &name, &object)),
                _ => Err(error("there is no such object")),
            };
        }
        Cli::List { bucket: Some(bucket), prefix } => return list(bucket, prefix.unwrap_or_default()).await,
        Cli::List { bucket: None, .. } => return list_all().await,
        Cli::Put { bucket, name, location, if_absent, if_version } => {
            let expect =
                if if_absent { Expect::Absent } else { if_version.map_or(Expect::Any, Expect::Version) };
            Command::Put { bucket, name, location, expect }
        }
        Cli::Delete { bucket, name, if_version } => {
            Command::Delete { bucket, name, expect: if_version.map_or(Expect::Any, Expect::Version) }
        }
    };
    match connect()?.write(command).await {
        Ok(Reply::Put(version)) => say(format!("{version}\n")),
        Ok(Reply::Deleted) => Ok(()),
        Ok(Reply::Conflict(Some(version))) => {
            Err(Failure::Refused(format!("the object has version {version}")))
        }
        Ok(Reply::Conflict(None)) => Err(Failure::Refused("there is no such object".to_owned())),
        Ok(Reply::TooLong) => Err(Failure::Refused(format!(
            "the bucket, name and location are limited to {LONGEST} bytes each"
        ))),
        Err(unknown @ WriteError::OutcomeUnknown { .. }) => Err(Failure::OutcomeUnknown(unknown.to_string())),
        Err(other) => Err(error(other)),
    }
}

async fn list(bucket: String, prefix: String) -> Result<(), Failure> {
    let client = connect()?;
    let mut after = None;
    loop {
        let query = Query::List { bucket: bucket.clone(), prefix: prefix.clone(), after, limit: PAGE };
        let Answer::Page { objects, next } = read(&client, query).await? else {
            return Err(error("unexpected response: the nodes run a different application"));
        };
        say(objects.iter().map(|(name, object)| line(&bucket, name, object)).collect::<String>())?;
        if next.is_none() {
            return Ok(());
        }
        after = next;
    }
}

async fn list_all() -> Result<(), Failure> {
    let client = connect()?;
    let mut next = Some(Listing::of(TABLE));
    while let Some(listing) = next {
        let page = client.list(&listing).await.map_err(error)?;
        for row in page.rows {
            let (bucket, name, object) = listed(row).map_err(error)?;
            say(line(&bucket, &name, &object))?;
        }
        next = page.next;
    }
    Ok(())
}

fn line(bucket: &str, name: &str, Object { version, location }: &Object) -> String {
    stored_field(&format!("{bucket} {name} {version} {location}")) + "\n"
}

fn connect() -> Result<Client<Names>, Failure> {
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

async fn read(client: &Client<Names>, query: Query) -> Result<Answer, Failure> {
    client.read(query, Consistency::Linearizable).await.map_err(error)
}

fn error(cause: impl ToString) -> Failure {
    Failure::error(cause.to_string())
}
