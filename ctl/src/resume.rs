//! `resume-cluster`: lets a node start again that has stopped because its cluster was replaced.

use std::path::PathBuf;

use clap::Args;

use crate::exit::Failure;
use crate::output::say;

/// Let a node go on although its cluster was replaced.
///
/// A node stops if its cluster has no leader, and a member's address answers for a cluster that was restored or
/// recovered from it. This undoes the stop. Stop the new cluster first, or both may serve, each with data of its own.
#[derive(Args, Debug)]
pub(crate) struct ResumeOptions {
    /// The directory of the node.
    dir: PathBuf,
}

pub(crate) fn resume(ResumeOptions { dir }: ResumeOptions) -> Result<(), Failure> {
    let shown = dir.display();
    match openraft_node::resume_old_cluster(&dir) {
        Ok(Some(by)) => {
            say(format!("ok, the node may start on {shown}. It no longer stops for the cluster {by}\n"))
        }
        Ok(None) => {
            Err(Failure::error(format!("no node on {shown} has stopped because its cluster was replaced")))
        }
        Err(error) => Err(Failure::error(format!("{shown}: {error}"))),
    }
}
