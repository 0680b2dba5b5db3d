//! Offers `top` and `usage` in two forms: as [`Diagnostics`], and as options of `status`.

use std::num::NonZeroUsize;

use clap::{Args, Subcommand};

use crate::exit::Failure;
use crate::options::{ClusterOptions, StatusOptions};
use crate::output::OutputOptions;
use crate::usage::KeySelection;
use crate::{resources, status, top, usage};

// With a plain doc comment, clap would make this text the help of the whole program.
#[cfg_attr(
    doc,
    doc = "The commands `top` and `usage`, which show what causes a cluster's load and what takes its space.

[`Commands`](crate::Commands) has them as `status --top` and `status --usage`, because your program may have commands with
these names. If it doesn't, flatten this type into its subcommands too."
)]
#[derive(Debug, Subcommand)]
#[non_exhaustive]
#[allow(missing_docs, reason = "a comment would replace the help, which each type of options has")]
pub enum Diagnostics {
    Top(TopOptions),
    Usage(UsageOptions),
}

impl Diagnostics {
    /// Runs the command.
    ///
    /// # Errors
    /// Fails if no endpoint answers, or if `usage` could not read every group.
    pub async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Top(options) => top::top(options).await,
            Self::Usage(options) => usage::usage(options).await,
        }
    }
}

/// Show who is causing the load, and why requests are slow.
///
/// Covers the last 10 to 20 seconds on all members, so one endpoint is enough. Keys and callers are shown
/// only to operators. See docs/slow-requests.md for what to do about each finding.
#[derive(Args, Debug)]
pub struct TopOptions {
    /// Refresh the output every two seconds, until Ctrl-C.
    #[arg(long, conflicts_with = "json")]
    pub(crate) watch: bool,
    /// Show at most this many rows in each list [default: 5]. JSON has all of them.
    #[arg(long, value_name = "ROWS")]
    pub(crate) limit: Option<NonZeroUsize>,
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

/// Show what takes the space, by table and key prefix.
///
/// Reads every row of one replica of each group as background work, so a large cluster takes a while. Ctrl-C
/// stops it. Needs the operator role, and one endpoint is enough. Exits with 1 if a group could not be read.
#[derive(Args, Debug)]
pub struct UsageOptions {
    #[command(flatten)]
    pub(crate) selection: KeySelection,
    /// Show at most this many prefixes of each table, and as many groups [default: 10]. JSON has all of them.
    #[arg(long, value_name = "ROWS")]
    pub(crate) limit: Option<NonZeroUsize>,
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

// What `status` shows instead of the nodes. A doc comment would replace the help of `status`.
#[derive(Args, Debug, Default)]
pub(crate) struct StatusView {
    /// Show what uses each node's disk space, memory and open files instead, and how much is left.
    #[arg(long, conflicts_with = "watch")]
    resources: bool,
    /// Show who is causing the load instead, and why requests are slow.
    #[arg(long = "top", conflicts_with = "resources")]
    shows_top: bool,
    /// Show what takes the space instead, by table and key prefix. This reads every row, as background work.
    #[arg(long = "usage", conflicts_with_all = ["watch", "resources", "shows_top"])]
    shows_usage: bool,
    /// With --top or --usage: show at most this many rows in each list.
    #[arg(long, value_name = "ROWS")]
    rows_per_list: Option<NonZeroUsize>,
    #[command(flatten, next_help_heading = "With --usage")]
    selection: SelectionInStatus,
}

// The options of `KeySelection` under longer names, because an application may have a global `--prefix` or `--table`.
#[derive(Args, Debug, Default)]
struct SelectionInStatus {
    /// Count only this table.
    #[arg(long, value_name = "NAME")]
    usage_table: Option<String>,
    /// Count only the keys that begin with this, and show the levels below it.
    #[arg(long, value_name = "TEXT")]
    usage_prefix: Option<String>,
    /// Show this many levels of the keys [default: 2].
    #[arg(long, value_name = "LEVELS")]
    usage_depth: Option<u8>,
    /// Besides at a slash, end a level at each of these characters.
    #[arg(long, value_name = "CHARACTERS", allow_hyphen_values = true)]
    usage_separators: Option<String>,
    /// Also list the largest single keys.
    #[arg(long)]
    usage_keys: bool,
}

impl From<SelectionInStatus> for KeySelection {
    fn from(options: SelectionInStatus) -> Self {
        Self {
            table: options.usage_table,
            prefix: options.usage_prefix,
            depth: options.usage_depth,
            separators: options.usage_separators,
            lists_keys: options.usage_keys,
        }
    }
}

impl StatusView {
    pub(crate) async fn show(self, program: &str, options: StatusOptions) -> Result<(), Failure> {
        let selection = KeySelection::from(self.selection);
        let limit = self.rows_per_list;
        if self.shows_usage {
            let StatusOptions { cluster, output, .. } = options;
            return usage::usage(UsageOptions { selection, limit, cluster, output }).await;
        }
        if selection != KeySelection::default() {
            return Err(Failure::Usage("the options that begin with --usage- need --usage".to_owned()));
        }
        if self.shows_top {
            let StatusOptions { watch, cluster, output } = options;
            return top::top(TopOptions { watch, limit, cluster, output }).await;
        }
        if limit.is_some() {
            return Err(Failure::Usage("--rows-per-list needs --top or --usage".to_owned()));
        }
        if self.resources {
            resources::resources(options).await
        } else {
            status::status(program, options).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_leave_the_help_of_their_program_alone() {
        let program = Diagnostics::augment_subcommands(clap::Command::new("shop").about("Sells things"));
        assert_eq!(program.get_about().unwrap().to_string(), "Sells things");
        assert!(program.get_long_about().is_none());
    }
}
