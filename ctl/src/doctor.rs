//! `doctor`: shows what the directories of stopped nodes contain, and checks them for corruption.

pub(crate) mod entries;
pub(crate) mod text;

use std::fmt::Write as _;

use openraft_node::{Examination, GroupExamination, LogFault, StateOpener};

use self::text::{corruption, entry, other_groups, unexamined};
use crate::exit::Failure;
use crate::options::DoctorOptions;
use crate::program::advice::{admin_program, complete_commands};
use crate::progress::Progress;
use crate::shell::for_a_shell;

/// Reads the directories in turn, and shows each as soon as it has been read. Changes nothing.
///
/// # Errors
/// Fails if anything is corrupt, or if a directory cannot be opened.
pub async fn doctor(options: DoctorOptions) -> Result<(), Failure> {
    examine(options, None).await
}

/// Like [`doctor`]. With `opener`, it also reads on-disk states.
pub(crate) async fn examine(options: DoctorOptions, opener: Option<&StateOpener>) -> Result<(), Failure> {
    let mut corrupt = Vec::new();
    let mut unread = Vec::new();
    for dir in &options.dirs {
        let progress = Progress::begin(format_args!("reading {}", dir.display()));
        let read = Examination::read_with(dir, opener).await;
        drop(progress);
        match read {
            Ok(found) => {
                options.output.show(&found, complete_commands(&describe(&found)))?;
                if found.is_damaged() {
                    corrupt.push(dir.display().to_string());
                }
            }
            Err(error) => {
                let error = error.to_string();
                let name = dir.display().to_string();
                // Most errors name the directory themselves.
                let message = if error.contains(&name) { error.clone() } else { format!("{name}: {error}") };
                options.output.show(
                    &serde_json::json!({ "dir": dir, "error": error }),
                    complete_commands(&message) + "\n\n",
                )?;
                unread.push(name);
            }
        }
    }
    let mut problems = Vec::new();
    for (problem, dirs) in [("corrupt", corrupt), ("not examined", unread)] {
        if !dirs.is_empty() {
            problems.push(format!("{problem}: {}", dirs.join(", ")));
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::error(problems.join("; "))) }
}

fn describe(found: &Examination) -> String {
    let Examination { dir, id, cluster, store_id, .. } = found;
    let mut text = format!("{}: node {id} of cluster {cluster:?}, store {store_id}\n", dir.display());
    if let Some(group) = found.group(0) {
        text += &describe_group(group);
    }
    text += &other_groups(found);
    let unexamined = unexamined(found);
    text += &unexamined;
    if found.is_damaged() {
        text += &corruption(found);
        text += &advice(found);
    } else if unexamined.is_empty() {
        text += "  All checksums are valid.\n";
    } else {
        text += "  All other checksums are valid.\n";
    }
    text.extend(
        found.obstacles.iter().map(|reason| format!("A node cannot start on this directory: {reason}\n")),
    );
    text + "\n"
}

fn has_fault(found: &Examination, fault: LogFault) -> bool {
    found.groups.iter().any(|group| group.fault == Some(fault))
}

/// What to do about a corrupt directory. None of the advice destroys any data.
fn advice(found: &Examination) -> String {
    let id = found.id;
    let program = admin_program();
    let dir = for_a_shell(&found.dir.display().to_string());
    let steps = if has_fault(found, LogFault::Contradicted) {
        "This node may have writes that the others have lost, so do not replace it. Stop\n\
         the others too, and pass all directories to `recover` to compare them."
            .to_owned()
    } else if found.is_only_voter() {
        format!(
            "This node is the only voter. To see what is left and how to recover it, run:\n  \
             {program} recover {dir}\n\
             Or restore a backup into another directory."
        )
    } else if has_fault(found, LogFault::LostVote) || has_fault(found, LogFault::SetBack) {
        format!(
            "This node can no longer participate in its cluster. If the others are serving,\n\
             run `{program} member replace {id}`: the node moves its files aside and\n\
             rejoins. If they have lost their quorum, see `recover`."
        )
    } else {
        format!(
            "Start the node: it repairs corrupt entries and snapshots from the others. If\n\
             that fails while they are serving, run `{program} member replace {id}` to\n\
             let it rejoin. If they have lost their quorum, see `recover`."
        )
    };
    format!("Nothing was changed. Keep this directory.\n{steps}\n")
}

fn describe_group(found: &GroupExamination) -> String {
    let mut text = String::new();
    let vote = match found.voted_for {
        Some(node) => format!("for node {node} in term {}", found.term),
        None => "none".to_owned(),
    };
    let GroupExamination { entries, writes, bytes, snapshot_bytes, .. } = found;
    let _ = writeln!(text, "  vote            {vote}");
    let _ = writeln!(text, "  last entry      {}", entry(found.last_log_id));
    let _ = writeln!(text, "  committed       {}, or later", entry(found.committed));
    let _ = writeln!(text, "  log             {entries} entries, {writes} of them writes, {bytes} bytes");
    if let Some(index) = found.largest_index {
        let _ = writeln!(text, "  largest entry   {index}, {} bytes", found.largest_bytes);
    }
    let _ = match &found.state {
        None => writeln!(text, "  snapshot up to  {}, {snapshot_bytes} bytes", entry(found.snapshot)),
        Some(state) => {
            let further = if state.examined { "" } else { " or later" };
            writeln!(
                text,
                "  state on disk   up to {}{further}, {} bytes",
                entry(found.snapshot),
                state.bytes
            )
        }
    };
    for member in &found.members {
        let kind = if member.voter { "voter" } else { "learner" };
        let _ = writeln!(text, "  member {:<8} {} ({kind})", member.id, member.address);
    }
    text
}
