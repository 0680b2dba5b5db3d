//! An operator's commands for every cluster whose nodes run [`openraft_node`]: the program `raftctl`, and the
//! same commands for the command lines of other programs.
//!
//! To have them in a program of your own, add [`Commands`] to its commands, and describe the program in a
//! [`Program`]:
//!
//! ```
//! use clap::{CommandFactory, FromArgMatches, Parser};
//! use openraft_ctl::{Commands, Environment, Program};
//!
//! /// A shop.
//! #[derive(Parser)]
//! struct Cli {
//!     #[command(subcommand)]
//!     command: Commands,
//! }
//!
//! const SHOP: Program = Program {
//!     name: "shop",
//!     endpoints: Some("127.0.0.1:7001"),
//!     environment: Environment {
//!         endpoints: "SHOP_ENDPOINTS",
//!         tls_cert: "SHOP_TLS_CERT",
//!         tls_key: "SHOP_TLS_KEY",
//!         tls_ca: "SHOP_TLS_CA",
//!         token_file: "SHOP_TOKEN_FILE",
//!     },
//!     start: |node| format!("Start it with\n  shop serve {}\n", node.id),
//! };
//!
//! # async fn run() {
//! let arguments = ["shop", "status"];
//! let matches = SHOP.prepare(Cli::command()).get_matches_from(arguments);
//! let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
//! if let Err(failure) = cli.command.run(&SHOP).await {
//!     failure.end(SHOP.name);
//! }
//! # }
//! ```
//!
//! # Layout
//!
//! - [`Commands`]: the commands; [`Command`] has those of release 0.2.0. [`options`]: their options.
//!   [`Program`]: whose commands they are. [`with_ids`]: names of members in the place of their ids.
//! - [`serve`]: what programs that run a node share: settings, logs, the list of nodes, the options for TLS and token, the
//!   signals, and the loop from start to shutdown.
//! - [`client`]: finds the leader, and repeats what may be repeated.
//! - [`http`], [`wire`], [`access`], [`address`]: the connections to nodes, and what is said there.
//! - [`input`]: the limit for a file that a command reads whole.
//! - [`output`], [`exit`]: how results and errors are printed, and how the program ends.
//!
//! The other modules carry out the commands, and are not shown here. What release 0.2.0 had in them stays
//! public.
//!
//! - `endpoints` asks the nodes for their status, `names` reads the members' names from it, and `one_cluster` checks that
//!   they belong together. `member_arguments` lets a command line use those names.
//! - `status`, with the `table` of nodes, `health` and `resources`. `members`: who is in the cluster;
//!   `replace` brings one back.
//! - `groups`: the groups; `resize` changes their number, `move_group` places one, and `discard` drops a replica of one.
//!   `orders`: transfer of leadership, snapshots, the version. `require_token`: the token between nodes.
//! - `backup`: a backup and its restoring; `download` copies it. `report`: what a bug report needs.
//! - `doctor`, `recover`, `go_back`: for directories of nodes that do not run: corruption, disaster
//!   recovery, and downgrades.
//! - `verdict`: whether the client retries after an answer. `progress`, `spoken`: a line of progress, and text that
//!   fits a terminal.

// The program uses real clocks, threads and sockets. These lints are for code that runs in simulations.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod access;
pub mod address;
#[doc(hidden)]
pub mod backup;
mod can_stop;
pub mod client;
mod command;
mod commands;
mod discard;
#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod download;
mod drain;
mod endpoints;
pub mod exit;
#[doc(hidden)]
pub mod go_back;
#[doc(hidden)]
pub mod groups;
mod health;
pub mod http;
pub mod input;
mod member_arguments;
#[doc(hidden)]
pub mod members;
mod move_group;
mod names;
mod one_cluster;
pub mod options;
#[doc(hidden)]
pub mod orders;
pub mod output;
mod program;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
pub mod recover;
mod recover_groups;
mod replace;
mod report;
mod require_token;
mod resize;
mod resources;
mod resume;
pub mod serve;
#[doc(hidden)]
pub mod spoken;
#[doc(hidden)]
pub mod status;
#[doc(hidden)]
pub mod table;
#[doc(hidden)]
pub mod verdict;
pub mod wire;

#[doc(inline)]
pub use backup::Restored;
pub use command::Command;
pub use commands::Commands;
pub use member_arguments::with_ids;
pub use program::{Environment, Program};
