//! `backup` writes the whole state to one file, and `restore` creates a new cluster from it.

mod partial;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use http::Method;
use openraft_node::{Backup, GroupInfo, MissingGroup, Restore, StateOpener};
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use crate::client::Client;
use crate::download::download_checked;
use crate::endpoints::{node_status, predates_release_0_3};
use crate::exit::Failure;
use crate::groups::groups_of;
use crate::http::Call;
use crate::options::{BackupOptions, RestoreOptions};
pub use crate::program::Restored;
use crate::program::advice::how_to_start;
use crate::progress::Progress;
use crate::spoken::{comma_separated, utc};
use crate::wire;

/// How long an endpoint may take to list its groups.
const LIST_GROUPS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an endpoint may take to record that a backup was stored.
const REPORT_STORED_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes a backup, and reads it back before it replaces an earlier file.
pub async fn backup(options: BackupOptions) -> Result<(), Failure> {
    if !options.leave_out.is_empty() {
        partial::check_is_new(&options.file)?;
    }
    let call = Call::new(Method::GET, backup_path(&options));
    let client = options.cluster.client()?;
    let written = download_checked(
        &client,
        options.cluster.timeout(),
        &call,
        Some(&options.file),
        |client, serving| Box::pin(check_includes_groups(client, serving)),
        |new| Box::pin(async move { open(&new).await }),
    );
    let Some(mut backup) = written.await.map_err(partial::explain_unknown_option)? else {
        partial::warn_about_stream(&options.leave_out);
        return Ok(());
    };
    backup.file = options.file;
    if !backup.is_stale
        && backup.missing_groups.is_empty()
        && let Some(taken_at) = backup.taken_at
    {
        report_stored(&client, taken_at).await;
    }
    options.output.show(&BackupSummary::of(&backup), describe(&backup))
}

fn backup_path(options: &BackupOptions) -> String {
    let path = if options.stale { wire::STALE_BACKUP_PATH } else { wire::BACKUP_PATH };
    if options.leave_out.is_empty() {
        return path.to_owned();
    }
    let separator = if options.stale { '&' } else { '?' };
    format!("{path}{separator}leave_out={}", comma_separated(&options.leave_out))
}

/// Reports the backup to one node, for its metrics. Failures are ignored: the backup is valid anyway, and
/// nodes on release 0.3.0 do not support the request.
async fn report_stored(client: &Client, taken_at: u64) {
    let call = Call::new(Method::POST, format!("{}?stored={taken_at}", wire::BACKUP_PATH));
    let mut answers: FuturesUnordered<_> = client
        .endpoints()
        .iter()
        .map(|endpoint| client.http().call(endpoint, &call, REPORT_STORED_TIMEOUT))
        .collect();
    while let Some(answer) = answers.next().await {
        if answer.is_ok_and(|answer| answer.status.is_success()) {
            return;
        }
    }
}

/// Fails if a backup from `serving` would omit the cluster's groups, as on release 0.2.0. A node that does
/// not report its release may be running that one.
async fn check_includes_groups(client: &Client, serving: &str) -> Result<(), String> {
    if node_status(client, serving).await.1.is_ok_and(|status| !predates_release_0_3(&status)) {
        return Ok(());
    }
    let answer = client.ask(serving, &Call::new(Method::GET, wire::GROUPS_PATH)).await;
    let answer = answer.map_err(|error| format!("cannot determine whether {serving} has groups: {error}"))?;
    // Release 0.1.0 has no groups, and responds with an error.
    let serving_groups: Vec<GroupInfo> = serde_json::from_slice(&answer.body).unwrap_or_default();
    let others = client.endpoints().iter().filter(|endpoint| *endpoint != serving);
    let lists = join_all(others.map(async |endpoint| {
        Some((endpoint.as_str(), timeout(LIST_GROUPS_TIMEOUT, groups_of(client, endpoint)).await.ok()?.ok()?))
    }));
    let mut lists = [(serving, serving_groups)].into_iter().chain(lists.await.into_iter().flatten());
    match lists.find_map(|(endpoint, list)| Some((endpoint, list.first()?.group))) {
        None => Ok(()),
        Some((endpoint, group)) => Err(format!(
            "the cluster has groups ({endpoint} has group {group}), but a backup from {serving} would \
             contain only group 0: upgrade that node first"
        )),
    }
}

/// Verifies a backup and, if a directory is given, restores a new node into it. `start` returns the
/// instructions for starting that node.
pub async fn restore(options: RestoreOptions, start: impl Fn(&Restored) -> String) -> Result<(), Failure> {
    restore_with(options, None, start).await
}

/// Like [`restore`]. With `opener`, it loads the data straight into states on disk.
///
/// # Errors
/// Fails if the backup is corrupt, or if the directory is not empty or cannot be written.
pub async fn restore_with(
    options: RestoreOptions,
    opener: Option<&StateOpener>,
    start: impl Fn(&Restored) -> String,
) -> Result<(), Failure> {
    let file = if options.file.as_os_str() == "-" { Path::new("/dev/stdin") } else { &options.file };
    let backup = match options.restore() {
        Some(mut restore) => {
            if let Some(opener) = opener {
                restore = restore.into_states(opener);
            }
            read_into(restore, file).await?
        }
        None => open(file).await?,
    };
    show_backup(&options, &backup, backup.file.clone())?;
    show_node(options, backup, describe_restore, start)
}

/// Restores the backup `file`, and shows its progress.
///
/// # Errors
/// Those of [`Restore::read_backup`].
pub async fn read_into(restore: Restore, file: &Path) -> Result<Backup, Failure> {
    let restoring = restore.on_progress(progress_callback("restoring", file)).read_backup(file);
    restoring.await.map_err(|error| Failure::error(error.to_string()))
}

/// Prints the outcome for a program that has run the [restore](RestoreOptions::restore) of `options` itself.
///
/// # Errors
/// If standard output fails.
pub fn show_restore(
    options: RestoreOptions,
    backup: Backup,
    start: impl Fn(&Restored) -> String,
) -> Result<(), Failure> {
    show_backup(&options, &backup, options.file.clone())?;
    show_node(options, backup, describe_restore, start)
}

/// Like [`show_restore`], with advice for a file that comes from another system.
///
/// # Errors
/// If standard output fails.
pub fn show_import(
    options: RestoreOptions,
    backup: Backup,
    start: impl Fn(&Restored) -> String,
) -> Result<(), Failure> {
    show_backup(&options, &backup, options.file.clone())?;
    show_node(options, backup, describe_import, start)
}

/// Like [`restore`], for a program that has converted the [file](RestoreOptions::file) into `backup`.
///
/// # Errors
/// Fails if the directory is not empty or cannot be written.
#[deprecated(note = "use `RestoreOptions::restore` and `show_restore`, which need no temporary backup")]
pub async fn restore_converted(
    options: RestoreOptions,
    backup: Backup,
    start: impl Fn(&Restored) -> String,
) -> Result<(), Failure> {
    restore_checked(&options, &backup).await?;
    show_restore(options, backup, start)
}

/// Like [`restore_converted`], with advice for a file that comes from another system.
///
/// # Errors
/// Those of [`restore_converted`].
#[deprecated(note = "use `RestoreOptions::restore` and `show_import`, which need no temporary backup")]
pub async fn import_converted(
    options: RestoreOptions,
    backup: Backup,
    start: impl Fn(&Restored) -> String,
) -> Result<(), Failure> {
    restore_checked(&options, &backup).await?;
    show_import(options, backup, start)
}

async fn restore_checked(options: &RestoreOptions, backup: &Backup) -> Result<(), Failure> {
    let (Some(data), Some(id), Some(address)) = (&options.data, options.id, &options.address) else {
        return Ok(());
    };
    let _progress = Progress::begin(format_args!("restoring to {}", data.display()));
    let restoring = backup.restore_replacing(data, id, address, options.name.as_deref(), &options.replaces);
    restoring.await.map_err(|error| Failure::error(error.to_string()))
}

/// Describes the backup. `name` is the file name that the operator gave.
fn show_backup(options: &RestoreOptions, backup: &Backup, name: PathBuf) -> Result<(), Failure> {
    let mut shown = backup.clone();
    shown.file = name;
    let mut text = describe(&shown);
    if options.data.is_none() {
        text += if backup.missing_groups.is_empty() {
            "The backup is intact. To restore it, pass --data, --id and --address.\n"
        } else {
            "The groups that it has are intact. To restore them, pass --data, --id, --address\n\
             and --accept-missing-groups.\n"
        };
    }
    options.output.show(&BackupSummary::of(&shown), text)
}

/// Describes the restored node, if there is one. `advice` gets the ids of the replaced clusters.
fn show_node(
    options: RestoreOptions,
    backup: Backup,
    advice: fn(&[String]) -> String,
    start: impl Fn(&Restored) -> String,
) -> Result<(), Failure> {
    // Clap ensures that either all of them are given, or none.
    let (Some(data), Some(id), Some(address)) = (options.data, options.id, options.address) else {
        return Ok(());
    };
    let replaces = backup.cluster_ids().last().filter(|source| !options.replaces.contains(source));
    let replaces: Vec<_> = replaces.into_iter().chain(&options.replaces).map(ToString::to_string).collect();
    let cluster = options.name.unwrap_or(backup.cluster);
    let summary = json!({
        "node": id, "data": data.display().to_string(), "address": address, "cluster": cluster, "replaces": replaces,
    });
    let restored = Restored { id, data, address, cluster };
    let text = format!(
        "Node {id} is now the only member of a new cluster, in {}.\n{}{}{}\
         Add the nodes' other options, such as those for TLS.\n",
        restored.data.display(),
        advice(&replaces),
        partial::advice_after_restore(&backup.missing_groups, &restored.address),
        how_to_start(&restored, backup.requires_token, start)
    );
    options.output.show(&summary, text)
}

/// An import replaces only the clusters given with `--replaces`.
fn describe_import(ids: &[String]) -> String {
    let replaced = match ids {
        [] => String::new(),
        ids => format!("It replaces cluster {}.\n", ids.join(" and ")),
    };
    format!(
        "Import on one machine only: each import creates a separate cluster.\n\
         {replaced}Keep the old cluster, and any earlier import, stopped.\n"
    )
}

/// Says which clusters a restore has replaced, and what happens to any others.
fn describe_restore(ids: &[String]) -> String {
    let (replaced, other) = match ids {
        [] => ("no cluster, because the backup contains no cluster id".to_owned(), "the old cluster"),
        ids => (
            format!("cluster {}", ids.join(" and ")),
            "any later cluster, such as another restore of this file,",
        ),
    };
    format!(
        "Restore on one machine only: each restore creates a separate cluster.\n\
         It replaces {replaced}.\n\
         Nodes of {other} will not stop automatically.\n\
         Keep them off and restart their clients, or restore with --replaces and that\n\
         cluster's id.\n"
    )
}

async fn open(file: &Path) -> Result<Backup, Failure> {
    let opening = Backup::open_with_progress(file, progress_callback("checking", file));
    opening.await.map_err(|error| Failure::error(error.to_string()))
}

/// Returns a callback that counts the bytes read from `file`. Dropping it clears the progress line.
fn progress_callback(doing: &str, file: &Path) -> impl Fn(usize) + Send + Sync + use<> {
    let length = file.metadata().ok().map(|found| found.len());
    let progress = Progress::begin(format_args!("{doing} {}", file.display())).of_total(length);
    move |bytes| progress.add(bytes)
}

/// The JSON output that describes a backup.
#[derive(Serialize)]
struct BackupSummary<'a> {
    file: String,
    cluster: &'a str,
    last_log_index: u64,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    taken_at: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale: bool,
    #[serde(skip_serializing_if = "<[u64]>::is_empty")]
    groups: &'a [u64],
    #[serde(skip_serializing_if = "<[MissingGroup]>::is_empty")]
    missing_groups: &'a [MissingGroup],
}

impl<'a> BackupSummary<'a> {
    fn of(backup: &'a Backup) -> Self {
        let Backup { file, cluster, last_log_id, bytes, groups, missing_groups, taken_at, is_stale, .. } =
            backup;
        Self {
            file: file.display().to_string(),
            cluster,
            last_log_index: last_log_id.index,
            bytes: *bytes,
            taken_at: taken_at.map(utc),
            stale: *is_stale,
            groups,
            missing_groups,
        }
    }
}

fn describe(backup: &Backup) -> String {
    let Backup { file, cluster, last_log_id, bytes, groups, taken_at, .. } = backup;
    let stale = if backup.is_stale { " without a leader, so it may lack earlier writes" } else { "" };
    let time = taken_at.map(|seconds| format!(", taken at {}{stale}", utc(seconds))).unwrap_or_default();
    let of_groups = match groups.len() {
        0 => String::new(),
        count => format!(
            "Groups besides group 0: {count}. Each was saved at a different moment, so the\n\
             backup is not a single point in time across groups.\n"
        ),
    };
    let missing = partial::describe(&backup.missing_groups);
    format!(
        "{}: cluster {cluster:?} up to log index {}, {bytes} bytes{time}\n{of_groups}{missing}",
        file.display(),
        last_log_id.index
    )
}
