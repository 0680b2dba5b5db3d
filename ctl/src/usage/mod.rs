//! `usage`: asks a member for page after page of the cluster's rows, and adds them up. `text` formats the result.

mod text;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use clap::Args;
use http::Method;
use openraft_client::api::CLUSTER_USAGE_PATH;
use openraft_client::shared::usage::{GroupUsage, UsagePage, UsageQuery, UsageRequest, UsageTally};
use openraft_logs::{Names, printable};
use serde::Serialize;

use crate::any_member::AnyMember;
use crate::diagnostics::UsageOptions;
use crate::exit::Failure;
use crate::http::Call;
use crate::progress::Progress;

const DEFAULT_LIMIT: usize = 10;

// Which rows `usage` counts. A doc comment would replace its help.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeySelection {
    /// Count only this table.
    #[arg(long, value_name = "NAME")]
    pub(crate) table: Option<String>,
    /// Count only the keys that begin with this, and show the levels below it.
    #[arg(long, value_name = "TEXT")]
    pub(crate) prefix: Option<String>,
    /// Show this many levels of the keys [default: 2].
    #[arg(long, value_name = "LEVELS")]
    pub(crate) depth: Option<u8>,
    /// Besides at a slash, end a level at each of these characters.
    #[arg(long, value_name = "CHARACTERS", allow_hyphen_values = true)]
    pub(crate) separators: Option<String>,
    /// Also list the largest single keys.
    #[arg(long = "keys")]
    pub(crate) lists_keys: bool,
}

impl KeySelection {
    fn into_query(self) -> UsageQuery {
        UsageQuery {
            table: self.table,
            prefix: self.prefix.unwrap_or_default(),
            depth: self.depth.unwrap_or(UsageQuery::default().depth),
            separators: self.separators.unwrap_or_default(),
            lists_keys: self.lists_keys,
        }
    }
}

/// The sum of all pages. `--json` prints this.
#[derive(Debug, Default, Serialize)]
struct Usage {
    #[serde(flatten)]
    tally: UsageTally,
    groups: Vec<GroupUsage>,
    silent_nodes: BTreeSet<u64>,
    /// Why the groups after those in `groups` were not read.
    error: Option<String>,
}

impl Usage {
    fn add(&mut self, page: &UsagePage) {
        self.tally.merge(&page.tally);
        self.groups.extend_from_slice(&page.groups);
        self.silent_nodes.extend(&page.silent_nodes);
    }

    /// Fails unless every group was read.
    fn check_complete(&self, names: &Names) -> Result<(), Failure> {
        if let Some(error) = &self.error {
            return Err(Failure::error(format!(
                "the figures are incomplete, because the scan broke off: {error}"
            )));
        }
        let mut unread = self.groups.iter().filter_map(|group| Some((group.group, group.error.as_ref()?)));
        let Some((group, reason)) = unread.next() else { return Ok(()) };
        let subject = match unread.count() {
            0 => format!("group {group}"),
            others => format!("{} groups, such as group {group},", others + 1),
        };
        let reason = names.annotate(&printable(reason));
        Err(Failure::error(format!(
            "the figures are incomplete, because {subject} could not be read: {reason}"
        )))
    }
}

/// Prints what it has counted, even if it then fails because that is incomplete.
pub(crate) async fn usage(options: UsageOptions) -> Result<(), Failure> {
    let query = options.selection.into_query();
    query.check().map_err(|error| Failure::Usage(error.to_string()))?;
    let client = options.cluster.client()?;
    let mut member = AnyMember::find(&client).await?;
    let usage = read_all_pages(&mut member, query.clone()).await?;

    let limit = options.limit.map_or(DEFAULT_LIMIT, NonZeroUsize::get);
    options.output.show(&usage, text::describe(&usage, &query, &member.names, limit))?;
    usage.check_complete(&member.names)
}

/// Fails only if there is no first page.
async fn read_all_pages(member: &mut AnyMember<'_>, query: UsageQuery) -> Result<Usage, Failure> {
    let mut request = UsageRequest { query, ..UsageRequest::default() };
    let progress = Progress::begin("reading one replica of each group");
    let mut page = read_page(member, &request).await?;
    let progress = progress.of_total(Some(page.expected_bytes));
    let mut usage = Usage::default();
    loop {
        usage.add(&page);
        progress.add(page.tally.read.bytes as usize);
        let Some(cursor) = page.next else { return Ok(usage) };
        request.cursor = cursor;
        page = match read_page(member, &request).await {
            Ok(page) => page,
            Err(failure) => {
                usage.error = Some(format!("in group {}, {failure}", request.cursor.group));
                return Ok(usage);
            }
        };
    }
}

async fn read_page(member: &mut AnyMember<'_>, request: &UsageRequest) -> Result<UsagePage, Failure> {
    let body = serde_json::to_vec(request).map_err(|error| Failure::error(error.to_string()))?;
    let call = Call::new(Method::POST, CLUSTER_USAGE_PATH).body(body.into());
    member.ask(&call, "what takes its space").await
}
