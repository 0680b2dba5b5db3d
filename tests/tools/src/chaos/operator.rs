//! Lets one node lose a block or a file, and then does what `docs/recovery.md` tells an operator.
//!
//! `doctor` reads the directory, and the node is started. Then one of three things happens:
//!
//! | the node | the operator |
//! |---|---|
//! | serves again | does nothing |
//! | says that it must be replaced | runs `member replace`, and starts the node again if it ends |
//! | does not start | moves the directory aside, runs `member replace`, and lets the node join on a new one |

use std::time::Duration;

use serde_json::Value;

use super::cluster::{Cluster, WAITS_FOR_SNAPSHOT};
use super::loss::Loss;
use super::{PAUSE, repeat};

/// How long each step may take. Much longer than it takes, because the machine may be busy.
const PATIENCE: Duration = Duration::from_secs(180);

/// The advice in the status of a node that takes no part in its cluster or in a group.
const REPLACE_IT: &str = "raftctl member replace";

/// Parts of the errors about damaged files. A node that keeps its files may log them at any later time: it
/// finds damage when it reads, and again at every start.
const ABOUT_FILES: [&str; 4] =
    ["corrupt", WAITS_FOR_SNAPSHOT, "a log file is truncated", "log entries are missing"];

/// Parts of the errors about what follows from a loss. They are expected only until the node is back.
const ABOUT_THE_NODE: [&str; 3] =
    ["part of the log is lost", "it has lost acknowledged writes", "is quarantined: replace this member"];

/// What `doctor` says of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Sound,
    /// Something is damaged, or the directory cannot be opened.
    Damaged,
    /// It has lost writes or votes, so the node can take no part any more.
    Unfit,
}

/// What has brought a node back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    Restart,
    Replacement,
    NewDirectory,
}

/// Looks after one node.
pub(super) struct Operator<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) id: u64,
    /// Whether the run was interrupted.
    pub(super) given_up: &'a (dyn Fn() -> bool + Sync),
}

impl Operator<'_> {
    /// Waits until all members are sound, kills the node, inflicts `loss`, and brings the node back. Returns
    /// what was lost and what has helped, and whether the node is back.
    ///
    /// # Errors
    /// If the loss could not be made. All that goes wrong after it is a defect of the cluster.
    pub(super) fn go_through(&self, loss: Loss) -> Result<(String, bool), String> {
        let Self { cluster, id, .. } = *self;
        // Otherwise this node may have the only sound copy of something.
        self.until(|| cluster.check_all_sound())?;
        cluster.kill(id);
        let lost =
            loss.inflict(&cluster.data(id)).map_err(|e| format!("its files cannot be changed: {e}"))?;
        eprintln!("chaos: on node {id}, {}", lost.what);
        let (logged_before, finding) = (cluster.log(id).len(), self.doctor());
        let remedy = self.bring_back();
        cluster.excuse_errors(id, logged_before, &[&ABOUT_FILES[..], &ABOUT_THE_NODE].concat());
        if remedy == Ok(Remedy::Restart) {
            cluster.expect_errors(id, &ABOUT_FILES);
        }
        if let Some(wrong) = objection(&remedy, finding, lost.is_repairable) {
            cluster.defect(format!("on node {id}, {}: {wrong}", lost.what));
        }
        let helped = match remedy {
            Ok(Remedy::Restart) if finding != Finding::Sound => "it went on",
            Ok(Remedy::Restart) => "no damage for doctor, it went on",
            Ok(Remedy::Replacement) => "it was replaced",
            Ok(Remedy::NewDirectory) => "it did not start, and was replaced",
            Err(_) => "it did not come back",
        };
        Ok((format!(": {}; {helped}", lost.what), remedy.is_ok()))
    }

    /// Runs `doctor`, which has the exit code 1 if it finds damage or cannot open the directory.
    fn doctor(&self) -> Finding {
        let Self { cluster, id, .. } = *self;
        match cluster.client_command().args(["doctor", "--json"]).arg(cluster.data(id)).output() {
            Ok(ended) if ended.status.success() => Finding::Sound,
            Ok(ended) if ended.status.code() == Some(1) => {
                let found: Value = serde_json::from_slice(&ended.stdout).unwrap_or_default();
                let mut groups = found["groups"].as_array().into_iter().flatten();
                if groups.any(|group| group["fault"].is_string()) { Finding::Unfit } else { Finding::Damaged }
            }
            other => {
                cluster.defect(format!("doctor has failed on the directory of node {id}: {other:?}"));
                Finding::Damaged
            }
        }
    }

    fn bring_back(&self) -> Result<Remedy, String> {
        let Self { cluster, id, .. } = *self;
        cluster.start(id)?;
        cluster.allow_end(id);
        let remedy = self.until(|| match cluster.check_sound(id) {
            Ok(()) => Ok(Remedy::Restart),
            Err(reason) if reason.contains(REPLACE_IT) => Ok(Remedy::Replacement),
            Err(_) if !cluster.runs(id) => Ok(Remedy::NewDirectory),
            Err(reason) => Err(reason),
        })?;
        match remedy {
            Remedy::Restart => return Ok(remedy),
            // The command waits until the node is back, and a program may need a new start for that.
            Remedy::Replacement => std::thread::scope(|scope| {
                let replaced = scope.spawn(|| self.until(|| self.replace(remedy)));
                while !replaced.is_finished() {
                    self.start_if_ended()?;
                    std::thread::sleep(PAUSE);
                }
                replaced.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })?,
            Remedy::NewDirectory => {
                eprintln!("chaos: node {id} does not start: {}", cluster.last_log_line(id));
                cluster.move_aside(id)?;
                self.until(|| self.replace(remedy))?;
            }
        }
        self.until(|| self.start_if_ended().and_then(|()| cluster.check_sound(id)))?;
        cluster.delete_old_files(id)?;
        Ok(remedy)
    }

    /// Starts the node if it does not run, for example because it has stopped to move its files aside.
    fn start_if_ended(&self) -> Result<(), String> {
        if self.cluster.runs(self.id) { Ok(()) } else { self.cluster.start(self.id) }
    }

    /// Runs `member replace`. After an error, it must be repeated.
    fn replace(&self, remedy: Remedy) -> Result<(), String> {
        let said = match self.cluster.order(&["member", "replace", "--json"], &[&self.id.to_string()]) {
            // An earlier call, whose answer was lost, has done it all.
            Err(said)
                if remedy == Remedy::NewDirectory
                    && said.contains("is not a member of the cluster or of any group") =>
            {
                return Ok(());
            }
            said => said?,
        };
        let answer: Value = serde_json::from_str(&said).map_err(|e| format!("{said:?} is no JSON: {e}"))?;
        match answer["node"].as_str() {
            // It runs, but has not answered in time.
            Some("removed") if remedy == Remedy::Replacement => Err("it was not told to join".to_owned()),
            _ => Ok(()),
        }
    }

    fn until<T>(&self, step: impl Fn() -> Result<T, String>) -> Result<T, String> {
        repeat(PATIENCE, self.given_up, step)
    }
}

/// What is against the manual in the way that a node came back.
fn objection(remedy: &Result<Remedy, String>, finding: Finding, is_repairable: bool) -> Option<String> {
    match remedy {
        Err(reason) => Some(format!("it did not come back within {PATIENCE:?}: {reason}")),
        Ok(Remedy::Restart) if finding == Finding::Unfit => {
            Some("it takes part, although doctor had found that it must not".to_owned())
        }
        Ok(Remedy::Restart) => None,
        Ok(_) if finding == Finding::Sound => {
            Some("it had to be replaced, but doctor had found no damage".to_owned())
        }
        Ok(_) if is_repairable => Some("it had to be replaced, but the others could repair this".to_owned()),
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_comes_back_as_doctor_has_said_and_is_not_replaced_for_what_others_can_repair() {
        for (finding, is_repairable, may_go_on, may_be_replaced) in [
            (Finding::Sound, false, true, false),
            (Finding::Damaged, true, true, false),
            (Finding::Damaged, false, true, true),
            (Finding::Unfit, false, false, true),
        ] {
            let is_allowed = |remedy| objection(&remedy, finding, is_repairable).is_none();
            assert_eq!(is_allowed(Ok(Remedy::Restart)), may_go_on);
            assert_eq!(is_allowed(Ok(Remedy::Replacement)), may_be_replaced);
            assert_eq!(is_allowed(Ok(Remedy::NewDirectory)), may_be_replaced);
            assert!(!is_allowed(Err("it waits".to_owned())));
        }
    }
}
