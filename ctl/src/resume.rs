//! `resume-cluster`: lets a node restart after it has stopped because its cluster was replaced.

use std::path::PathBuf;

use clap::Args;

use crate::exit::Failure;
use crate::output::say;

/// Let a node restart after its cluster was replaced.
///
/// A node stops if its cluster has no leader and it finds a restored or recovered successor of that cluster
/// at a member's address. This command undoes that stop. Stop the new cluster first, or both may serve, each
/// with different data.
#[derive(Args, Debug)]
pub(crate) struct ResumeOptions {
    /// The node's data directory.
    dir: PathBuf,
}

pub(crate) fn resume(ResumeOptions { dir }: ResumeOptions) -> Result<(), Failure> {
    let shown = dir.display();
    match openraft_node::resume_old_cluster(&dir) {
        Ok(Some(by)) => say(format!(
            "ok, the node can start on {shown}, and will no longer stop because of cluster {by}\n"
        )),
        Ok(None) => Err(Failure::error(format!(
            "nothing to resume: {shown} has no record of a node that stopped because its cluster was replaced"
        ))),
        Err(error) => Err(Failure::error(format!("{shown}: {error}"))),
    }
}
