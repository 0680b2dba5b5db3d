//! Building blocks for programs that run a node. Each program has its own command line, and uses what it
//! needs.
//!
//! ```no_run
//! use clap::{CommandFactory, Parser};
//! use openraft_ctl::exit::Failure;
//! use openraft_ctl::serve::{AccessOptions, ClusterList, Running, Service, Stop, run, start_failure};
//! use openraft_node::{App, Node};
//!
//! #[derive(Parser)]
//! struct Options {
//!     #[arg(long)]
//!     id: u64,
//!     #[arg(long)]
//!     cluster: ClusterList,
//!     #[command(flatten)]
//!     access: AccessOptions,
//! }
//!
//! async fn serve<A: App>() -> Result<(), Failure> {
//!     let service = Service::parse(Options::command(), "SHOP_", std::env::args_os());
//!     let options: Options = service.options();
//!     service.start_logs("info");
//!     let access = options.access.open()?;
//!     let mut stop = Stop::listen()?;
//!     access.reload_on_hangup(&mut stop);
//!     service.reload_on_hangup(&mut stop);
//!     run(stop, async || {
//!         let builder = Node::<A>::builder(options.id, "data").cluster(options.cluster.iter());
//!         access.guard(builder).start().await.map(Running::new).map_err(start_failure)
//!     })
//!     .await
//! }
//! ```
//!
//! - [`run()`]: starts the node, shuts it down, and starts it again after `member replace`.
//! - [`Service`]: settings from flags, the environment and a config file; logging; and shell completions.
//! - [`ClusterList`]: the nodes that bootstrap a cluster.
//! - [`AccessOptions`], [`NodeAccess`]: certificates, token, and additional addresses.
//! - [`LimitOptions`]: `--memory-limit` and `--log-limit`. [`parse_bytes`] and [`parse_mebibytes`]: other sizes.
//! - [`RecordOptions`]: the slow-request log and the audit log.
//! - [`Stop`]: the signals that end the program, and notifications to systemd.
//! - [`name_members_in_logs`]: shows member names after their ids.
//! - [`start_failure`], [`cannot_listen`]: why a node did not start.
//! - [`make_room_for_connections`]: the limit on open files.
//! - [`with_two_dashes`]: Go-style flags.
//! - [`DemoNodes`]: several nodes on one machine.

mod access;
mod cluster_list;
mod demo;
mod failures;
mod go_flags;
mod limits;
mod open_files;
mod records;
mod run;
mod service;
mod settings_file;
mod signals;
mod supervisor;

pub use access::{AccessOptions, NodeAccess};
pub use cluster_list::{ClusterList, ClusterListError, listed_node};
pub use demo::DemoNodes;
pub use failures::{cannot_listen, start_failure};
pub use go_flags::with_two_dashes;
pub use limits::{InvalidSize, LimitOptions, parse_bytes, parse_mebibytes};
pub use open_files::make_room_for_connections;
pub use openraft_logs::set_names as name_members_in_logs;
pub use records::RecordOptions;
pub use run::{Next, Running, failure_of, run};
pub use service::Service;
pub use signals::Stop;

/// The name of a cluster whose nodes do not [set one](openraft_node::NodeBuilder::name).
pub const DEFAULT_NAME: &str = "openraft";
