//! `backup` and `restore`: the whole state in one file, and a new cluster from it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use http::Method;
use openraft_node::Backup;
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use crate::download::download_checked;
use crate::exit::Failure;
use crate::groups::groups_of;
use crate::http::Call;
use crate::options::{BackupOptions, ClusterOptions, RestoreOptions};
use crate::progress::Progress;
use crate::wire;

/// How long an endpoint may take to list its groups.
const GROUPS_WITHIN: Duration = Duration::from_secs(2);

/// Writes a backup, and reads it back before it replaces an earlier file.
pub async fn backup(options: BackupOptions) -> Result<(), Failure> {
    refuse_groups(&options.cluster).await?;
    let path = if options.stale { wire::STALE_BACKUP_PATH } else { wire::BACKUP_PATH };
    let call = Call::new(Method::GET, path);
    let written = download_checked(&options.cluster, &call, Some(&options.file), |new| {
        Box::pin(async move { open(&new).await })
    });
    let Some(mut backup) = written.await? else { return Ok(()) };
    backup.file = options.file;
    options.output.show(&BackupSummary::of(&backup), describe(&backup))
}

/// Fails if an endpoint has groups. A node of release 0.2.0 would give a backup without them.
async fn refuse_groups(cluster: &ClusterOptions) -> Result<(), Failure> {
    let client = cluster.client()?;
    client.look_up_all().await;
    let asked =
        client.endpoints().iter().map(|endpoint| timeout(GROUPS_WITHIN, groups_of(&client, endpoint)));
    for (endpoint, answer) in client.endpoints().iter().zip(join_all(asked).await) {
        if let Ok(Ok(groups)) = answer
            && let Some(first) = groups.first()
        {
            return Err(Failure::error(format!(
                "the cluster has groups ({endpoint} has the group {}), and a backup has only the group 0: docs/backup.md says \
                 how to copy the directories instead",
                first.group
            )));
        }
    }
    Ok(())
}

/// The only node of a new cluster, which was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The id of the node.
    pub id: u64,
    /// Its directory.
    pub data: PathBuf,
    /// Where others find it.
    pub address: String,
    /// The name of its cluster.
    pub cluster: String,
}

/// Checks a backup, and makes the directory of a new node from it if one is named. `start` says how to start
/// that node.
pub async fn restore(options: RestoreOptions, start: impl Fn(&Restored) -> String) -> Result<(), Failure> {
    let file = if options.file.as_os_str() == "-" { Path::new("/dev/stdin") } else { &options.file };
    let backup = open(file).await?;
    let mut text = describe(&backup);
    if options.data.is_none() {
        text += "The file is intact. With --data, --id and --address it is restored.\n";
    }
    options.output.show(&BackupSummary::of(&backup), text)?;
    // One is not given without the others.
    let (Some(data), Some(id), Some(address)) = (options.data, options.id, options.address) else {
        return Ok(());
    };
    let progress = Progress::begin(format_args!("restoring to {}", data.display()));
    let restored = backup.restore(&data, id, &address, options.name.as_deref()).await;
    drop(progress);
    restored.map_err(|error| Failure::error(error.to_string()))?;
    let cluster = options.name.unwrap_or(backup.cluster);
    let said =
        json!({ "node": id, "data": data.display().to_string(), "address": address, "cluster": cluster });
    let restored = Restored { id, data, address, cluster };
    let text = format!(
        "Node {id} is the only member of a new cluster now, in {}.\n\
         Restore on one machine only: each restore makes another cluster.\n{}",
        restored.data.display(),
        start(&restored)
    );
    options.output.show(&said, text)
}

async fn open(file: &Path) -> Result<Backup, Failure> {
    let _progress = Progress::begin(format_args!("checking {}", file.display()));
    Backup::open(file).await.map_err(|error| Failure::error(error.to_string()))
}

/// A backup, in JSON.
#[derive(Serialize)]
struct BackupSummary<'a> {
    file: String,
    cluster: &'a str,
    last_log_index: u64,
    bytes: u64,
}

impl<'a> BackupSummary<'a> {
    fn of(Backup { file, cluster, last_log_id, bytes, .. }: &'a Backup) -> Self {
        Self { file: file.display().to_string(), cluster, last_log_index: last_log_id.index, bytes: *bytes }
    }
}

fn describe(backup: &Backup) -> String {
    let Backup { file, cluster, last_log_id, bytes, .. } = backup;
    format!(
        "{}: the cluster {cluster:?} up to log index {}, {bytes} bytes\n",
        file.display(),
        last_log_id.index
    )
}
