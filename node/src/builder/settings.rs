//! The settings of a node that do not depend on the application's types.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_client::Token;
use openraft_core::Config;
use openraft_engine::{BasicNode, ClusterVersion};
use openraft_network_http::{
    HttpOptions, Listeners, Resolver, Role, ServerLimits, ServerTls, SnapshotLimits, Tls,
};
use serde_json::Map;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::base::status::Details;
use crate::bootstrap::alone::DEFAULT_LISTEN_TIME;
use crate::budget::{Budget, Limits};
use crate::cluster::expected::IsExpected;
use crate::host::MemberNames;
use crate::http::access::probes::ProbePaths;
#[cfg(feature = "routes")]
use crate::http::routes::Routes;
use crate::plan::local::Planning;
use crate::plan::local::settings::PlanSettings;
use crate::records::recorder::RecordSettings;
use crate::safeguards::app_version::AppVersion;
use crate::safeguards::comparison::{Comparisons, DEFAULT_INTERVAL};
use crate::safeguards::failed_commands::FailedCommands;
use crate::safeguards::space::StateSizes;

/// Decides whether a node may join, by its id and address. An error is the reason for refusing it.
pub(super) type Condition = Box<dyn Fn(&u64, &BasicNode) -> Result<(), String> + Send + Sync>;

/// The methods of [`NodeBuilder`](crate::NodeBuilder) explain the fields.
pub(super) struct Settings {
    pub(super) listen: Option<String>,
    pub(super) listener: Option<TcpListener>,
    /// Additional addresses, each with the highest role that it serves.
    pub(super) listen_also: Vec<(String, Role)>,
    pub(super) further_listeners: Vec<TcpListener>,
    pub(super) advertise: Option<String>,
    pub(super) cluster: Vec<(u64, BasicNode)>,
    pub(super) join: Vec<BasicNode>,
    pub(super) promote: bool,
    pub(super) is_existing: bool,
    pub(super) listen_time: Duration,
    pub(super) first_version: ClusterVersion,
    pub(super) condition: Option<Condition>,
    pub(super) is_expected: Option<IsExpected>,
    pub(super) config: Config,
    pub(super) options: HttpOptions,
    pub(super) limits: ServerLimits,
    pub(super) max_streams: u32,
    /// Set if gRPC connections are held back until the node has caught up.
    pub(super) takes_clients: Option<watch::Sender<bool>>,
    pub(super) resources: Limits,
    pub(super) rejoins_automatically: bool,
    pub(super) tls: Option<Tls>,
    pub(super) server_tls: Option<ServerTls>,
    pub(super) token: Option<Token>,
    pub(super) spread_leaders: bool,
    pub(super) resolver: Option<Arc<dyn Resolver>>,
    pub(super) snapshots: SnapshotLimits,
    pub(super) env: Option<Env>,
    #[cfg(feature = "routes")]
    pub(super) routes: Routes,
    pub(super) details: Details,
    pub(super) names: Option<MemberNames>,
    pub(super) app_version: Arc<AppVersion>,
    pub(super) states: Option<Arc<dyn StateSizes>>,
    pub(super) compares_every: Option<Duration>,
    pub(super) fences: bool,
    pub(super) failed_commands: Arc<FailedCommands>,
    pub(super) comparisons: Arc<Comparisons>,
    pub(super) plan: PlanSettings,
    pub(super) planning: Option<Arc<Planning>>,
    pub(super) probes: ProbePaths,
    pub(super) trusted_origins: Vec<String>,
    pub(super) records: RecordSettings,
}

impl Settings {
    /// `None` if the node does not compare its states.
    pub(super) fn comparison_interval(&self) -> Option<Duration> {
        let is_implied = self.fences || self.config.state_hash_every.is_some();
        if is_implied { self.compares_every.or(Some(DEFAULT_INTERVAL)) } else { self.compares_every }
    }

    /// Creates the node's budget, and lowers the settings that exceed it.
    pub(super) fn divide_resources(&mut self) -> Arc<Budget> {
        let budget = Budget::new(self.resources, self.config.max_proposal_bytes, self.limits.max_connections);
        self.config.memory_budget_bytes = self.config.memory_budget_bytes.min(budget.memory.entries);
        budget
    }

    pub(super) fn new() -> Self {
        Self {
            listen: None,
            listener: None,
            listen_also: Vec::new(),
            further_listeners: Vec::new(),
            advertise: None,
            cluster: Vec::new(),
            join: Vec::new(),
            promote: true,
            is_existing: false,
            listen_time: DEFAULT_LISTEN_TIME,
            first_version: ClusterVersion::NEWEST,
            condition: None,
            is_expected: None,
            config: Config::default(),
            options: HttpOptions::default(),
            limits: ServerLimits::default(),
            max_streams: Listeners::DEFAULT_MAX_STREAMS,
            takes_clients: None,
            resources: Limits::default(),
            rejoins_automatically: true,
            tls: None,
            server_tls: None,
            token: None,
            spread_leaders: false,
            resolver: None,
            snapshots: SnapshotLimits::default(),
            env: None,
            #[cfg(feature = "routes")]
            routes: Routes::default(),
            details: Arc::new(Map::new),
            names: None,
            app_version: Arc::default(),
            states: None,
            compares_every: None,
            fences: false,
            failed_commands: Arc::default(),
            comparisons: Arc::default(),
            plan: PlanSettings::default(),
            planning: None,
            probes: ProbePaths::default(),
            trusted_origins: Vec::new(),
            records: RecordSettings::default(),
        }
    }
}
