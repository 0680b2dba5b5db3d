//! `recover`: what is left of a cluster that has permanently lost its majority, and a new cluster from it.

use std::cmp::Reverse;
use std::fmt::Write as _;

use openraft_node::{LogId, Survivor};
use serde_json::json;

use crate::exit::Failure;
use crate::options::RecoverOptions;
use crate::output::{OutputOptions, say};
use crate::progress::Progress;

/// The page that leads an operator through it.
pub const PAGE: &str = "docs/recovery.md";

/// Shows the directories, or makes a new cluster from one.
pub async fn recover(program: &str, options: RecoverOptions) -> Result<(), Failure> {
    let mut survivors = Vec::new();
    for dir in &options.dirs {
        let _progress = Progress::begin(format_args!("reading {}", dir.display()));
        survivors.push(Survivor::open(dir).await.map_err(|error| Failure::error(error.to_string()))?);
    }
    if options.new_cluster {
        let [_] = survivors[..] else {
            return Err(Failure::Usage(
                "--new-cluster takes one directory: the one that holds the most. Without --new-cluster the command names it"
                    .to_owned(),
            ));
        };
        return make_new_cluster(survivors.remove(0), options.address.as_deref(), options.output).await;
    }
    let mut said = Vec::new();
    let mut running = false;
    let most = survivors
        .iter()
        .min_by_key(|survivor| Reverse(survivor.last_log_id))
        .expect("clap wants at least one");
    for survivor in &survivors {
        let answering = survivor.answering().await;
        running |= !answering.is_empty();
        let Survivor { dir, id, cluster, last_log_id, committed, snapshot, members, unfinished, .. } =
            survivor;
        let found = json!({
            "dir": dir.display().to_string(), "id": id, "cluster": cluster, "last_log_id": last_log_id, "committed": committed,
            "snapshot": snapshot, "members": members, "unfinished": unfinished, "answering": answering,
            "holds_most": survivor.last_log_id == most.last_log_id,
        });
        said.extend(options.output.form(&found, describe(survivor, &answering))?);
    }
    if !options.output.json {
        said.extend(advice(program, most, survivors.len() > 1, running).into_bytes());
    }
    say(said)
}

fn describe(survivor: &Survivor, answering: &[String]) -> String {
    let entry = |id: Option<LogId<u64>>| {
        id.map_or("none".to_owned(), |id| format!("{} (term {})", id.index, id.leader_id.term))
    };
    let Survivor { dir, id, cluster, .. } = survivor;
    let mut text = format!(
        "{}: node {id} of the cluster {cluster:?}\n  last entry      {}\n  committed       {}, or later\n  snapshot up to  {}\n",
        dir.display(),
        entry(survivor.last_log_id),
        entry(survivor.committed),
        entry(survivor.snapshot),
    );
    for member in &survivor.members {
        let kind = if member.voter { "voter" } else { "learner" };
        let own = if member.id == *id { ", this node" } else { "" };
        let _ = writeln!(text, "  member {:<8} {} ({kind}{own})", member.id, member.address);
    }
    if survivor.unfinished {
        text += "  A recovery was begun here and not finished.\n";
    }
    for who in answering {
        let _ = writeln!(text, "  Careful: {who}.");
    }
    text + "\n"
}

fn advice(program: &str, most: &Survivor, several: bool, running: bool) -> String {
    let Survivor { dir, id, members, .. } = most;
    let dir = for_a_shell(&dir.display().to_string());
    let mut text = String::from("Nothing was changed.\n");
    if several {
        let _ = writeln!(text, "No other directory holds more than {dir}: if you recover, take this one.");
    }
    if !most.unfinished && members.iter().all(|member| !member.voter || member.id == *id) {
        let _ = writeln!(text, "Node {id} is the only voter of its cluster: start it, it needs no recovery.");
        return text;
    }
    text += "If a majority of the voters can still be started, start them: nothing is lost then.\n\
             If not, a new cluster can be made from this directory. Writes that it did not\n\
             receive are lost.\n";
    if running {
        text += "Stop the nodes that answer first.\n";
    }
    let _ = writeln!(
        text,
        "  1. Switch the other nodes off permanently, and delete their directories.\n  2. {program} recover {dir} --new-cluster\n\
         {PAGE} explains each step."
    );
    text
}

async fn make_new_cluster(
    survivor: Survivor,
    address: Option<&str>,
    output: OutputOptions,
) -> Result<(), Failure> {
    let id = survivor.id;
    let own = survivor.members.iter().find(|member| member.id == id).map(|member| member.address.clone());
    let at = address.map(str::to_owned).or(own).unwrap_or_default();
    let last = survivor.last_log_id.map_or(0, |last| last.index);
    let progress = Progress::begin(format_args!("making a new cluster from {}", survivor.dir.display()));
    survivor.found_new_cluster(address).await.map_err(|error| Failure::error(error.to_string()))?;
    drop(progress);
    let text = format!(
        "Node {id} is the only member of a new cluster now. It keeps all entries up to {last}.\n\
         Start it as before. Let each further node join it at {at}, with an empty\ndirectory.\n"
    );
    output.show(&json!({ "node": id, "address": at, "last_log_index": last }), text)
}

/// `path` as one word of a command line.
pub fn for_a_shell(path: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "/._-+,:@%".contains(c);
    if !path.is_empty() && path.chars().all(plain) {
        return path.to_owned();
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        for (path, word) in
            [("d/1", "d/1"), ("my data", "'my data'"), ("it's", r"'it'\''s'"), ("$(x)", "'$(x)'")]
        {
            assert_eq!(for_a_shell(path), word);
        }
    }
}
