//! The admin commands for any cluster whose nodes run [`openraft_node`]. This crate provides the `raftctl`
//! program, and lets other programs offer the same commands.
//!
//! To offer them in your own program, add [`Commands`] to its subcommands, and describe it in a [`Program`]:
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
//! - [`Commands`] has all commands, [`Command`] those of release 0.2.0, and [`options`] their options.
//!   [`Program`] describes the program that offers them. [`with_ids`] lets users give member names for ids.
//!   [`Diagnostics`] adds `top` and `usage` under those names.
//! - [`serve`] has what programs that run a node share: settings, logs, the list of nodes, the TLS and token
//!   options, signals, and the loop from start to shutdown.
//! - [`client`] finds the leader, and retries requests when that is safe.
//! - [`http`], [`wire`], [`access`] and [`address`] cover the connections to nodes and their protocol.
//! - [`input`] limits and decodes a file that a command reads into memory.
//! - [`output`] and [`exit`] print results and errors, and end the program.
//!
//! The other modules implement the commands, and are hidden from this documentation. Whatever they exported
//! in release 0.2.0 stays public.
//!
//! - `endpoints` queries the nodes' status, `names` extracts the members' names from it, and `one_cluster`
//!   checks that the nodes belong together. `member_arguments` resolves those names on a command line.
//!   `no_status` classifies why an endpoint has no status.
//! - `status` (with its `table`), `health` and `resources` inspect the nodes. `members` lists and changes the
//!   membership, and `replace` lets a node rejoin.
//! - `surroundings` adds the other members and the running operations to `status`. `top` and `usage` show the load and the
//!   space, which they get from `any_member` and lay out in a `grid`.
//! - `groups` lists the groups, `resize` changes their number, `move_group` places one, and `discard` drops a
//!   replica. `orders` transfers leadership, takes snapshots and raises the version. `require_token` makes
//!   nodes require the token from each other. `rebuild_state` replaces a state with a compact copy.
//! - `skip` gets a group past a command on which the application fails.
//! - `backup` takes and restores backups, which `download` fetches. `report` gathers details for a bug report.
//! - `doctor`, `recover` and `go_back` work on the directories of stopped nodes: corruption checks, disaster
//!   recovery and downgrades.
//! - `verdict` decides whether the client retries, and `call_error` says why it gave up. `progress` shows a
//!   progress line, `spoken` formats text for a terminal, and `shell` quotes commands to copy.

// The program uses real clocks, threads and sockets. These lints are for code that runs in simulations.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod access;
pub mod address;
mod allow_deletions;
mod any_member;
#[doc(hidden)]
pub mod backup;
mod call_error;
mod can_stop;
pub mod client;
mod command;
mod commands;
mod diagnostics;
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
mod grid;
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
mod no_status;
mod one_cluster;
pub mod options;
#[doc(hidden)]
pub mod orders;
pub mod output;
mod program;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
mod rebuild_state;
pub mod recover;
mod recover_groups;
mod replace;
mod report;
mod require_token;
mod resize;
mod resources;
mod resume;
pub mod serve;
mod shell;
mod skip;
#[doc(hidden)]
pub mod spoken;
#[doc(hidden)]
pub mod status;
mod surroundings;
#[doc(hidden)]
pub mod table;
mod top;
mod usage;
#[doc(hidden)]
pub mod verdict;
pub mod wire;

#[doc(inline)]
pub use backup::Restored;
pub use command::Command;
pub use commands::Commands;
pub use diagnostics::{Diagnostics, TopOptions, UsageOptions};
pub use member_arguments::with_ids;
pub use program::{Environment, Program};
