//! Keeps etcd from serving on the directory of a running member. `etcd_files` explains how.
//!
//! After an import, etcd's old files are the way back until clients write. So they stay until the first write, which waits
//! for their move. A failure here never stops the member or a write: it becomes a warning in the health status.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft_node::adapters::system::thread::spawn_blocking;
use openraft_node::{Env, Node, Severity};

use super::Options;
use super::etcd_files::{EtcdFiles, create_dir};
use crate::server::Shared;
use crate::store::Store;

/// In `member/`.
const BEFORE_IMPORT: &str = "before-import";
const HEALTH_CHECK: &str = "etcd marker";
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A change to etcd's files, which may be repeated. It blocks.
type Step = fn(&EtcdFiles) -> io::Result<()>;

/// Writes or removes the marker, before the member serves. Returns the task for the rest, which ends with the member.
pub(super) async fn start(
    options: &Options,
    node: &Node<Store>,
    shared: &Arc<Shared>,
) -> impl Future<Output = ()> + Send + use<> {
    let files = EtcdFiles::of(&options.data);
    let first_step: Step = if options.omits_etcd_marker {
        omit_marker
    } else if files.has_marker() {
        write_marker
    } else {
        // An import writes the marker. So an earlier release has served here, and clients may have written long ago.
        write_marker_and_move_aside
    };
    let mut guard = Guard { files, node: node.clone(), unfinished: None };
    guard.attempt(first_step).await;
    let awaits_first_write =
        guard.unfinished.is_none() && !options.omits_etcd_marker && guard.files.has_data();
    if awaits_first_write {
        shared.hold_writes();
    }

    let shared = shared.clone();
    async move {
        let work = async {
            if awaits_first_write {
                shared.until_first_write().await;
                guard.attempt(move_aside).await;
                shared.admit_writes();
            }
            guard.retry().await;
        };
        tokio::select! {
            biased;
            () = shared.closed() => {}
            () = work => {}
        }
    }
}

struct Guard {
    files: EtcdFiles,
    node: Node<Store>,
    /// The step that has failed.
    unfinished: Option<Step>,
}

impl Guard {
    async fn attempt(&mut self, step: Step) {
        let files = self.files.clone();
        let result = spawn_blocking(move || step(&files)).await;
        let Err(error) = result.unwrap_or_else(|error| Err(io::Error::other(error))) else {
            self.unfinished = None;
            return self.node.raft_node().withdraw_problem(HEALTH_CHECK);
        };
        let message = format!(
            "{} cannot be changed, so etcd may serve stale or no data if it is started on this directory: {error}. The \
             member keeps trying",
            self.files.path().display()
        );
        if self.unfinished.replace(step).is_none() {
            tracing::warn!("{message}");
        }
        self.node.raft_node().report_problem(HEALTH_CHECK, Severity::Warning, message);
    }

    async fn retry(&mut self) {
        while let Some(step) = self.unfinished {
            Env::tokio().sleep(RETRY_INTERVAL).await;
            self.attempt(step).await;
        }
    }
}

fn omit_marker(files: &EtcdFiles) -> io::Result<()> {
    files.rename_blank_database()?;
    files.omit_marker()
}

fn write_marker(files: &EtcdFiles) -> io::Result<()> {
    files.rename_blank_database()?;
    files.write_marker()
}

fn write_marker_and_move_aside(files: &EtcdFiles) -> io::Result<()> {
    files.write_marker()?;
    move_aside(files)
}

fn move_aside(files: &EtcdFiles) -> io::Result<()> {
    if !files.has_data() {
        return Ok(());
    }
    if files.is_in_use() {
        return Err(io::Error::other("etcd is running there"));
    }
    let aside = files.free_directory(BEFORE_IMPORT);
    create_dir(&aside)?;
    files.move_log(&aside.join("wal"))?;
    if files.has_database() {
        files.move_database(&aside.join("snap"))?;
    }
    tracing::info!(
        to = %aside.display(),
        "etcd's files are outdated and were moved aside; delete them once you no longer need them"
    );
    Ok(())
}
