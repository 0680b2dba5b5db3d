//! The options for the slow-request log and the audit log.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use openraft_node::{NodeBuilder, NodeTypeConfig};

/// Which requests a node logs.
#[derive(Args, Clone, Debug, Default)]
pub struct RecordOptions {
    /// Log the reads and writes that take at least this long, with their caller, key and stages. Defaults to 300, and 0
    /// turns it off.
    #[arg(long, value_name = "MILLISECONDS", value_parser = parse_milliseconds)]
    slow_request_ms: Option<u64>,
    /// Add the writes to keys with this prefix to the audit log. May be repeated. Use the same prefixes on all nodes.
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    audit_writes: Vec<String>,
    /// Add all writes to the audit log.
    #[arg(long)]
    audit_all_writes: bool,
}

fn parse_milliseconds(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "use a whole number of milliseconds without a unit, such as 1000")
}

impl RecordOptions {
    /// Applies the options that were given to `builder`.
    #[must_use]
    pub fn apply<C: NodeTypeConfig, M>(&self, mut builder: NodeBuilder<C, M>) -> NodeBuilder<C, M> {
        builder = match self.slow_request_ms {
            None => builder,
            Some(0) => builder.slow_request_threshold(None),
            Some(ms) => builder.slow_request_threshold(Some(Duration::from_millis(ms))),
        };
        if self.audit_all_writes {
            builder = builder.audit_writes("");
        }
        self.audit_writes.iter().fold(builder, NodeBuilder::audit_writes)
    }
}
