//! `recover`: shows what is left of a cluster that has permanently lost its quorum, and creates a new cluster
//! from it.

mod advice;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;

use openraft_node::{Combination, Comparison, Recovery, RecoveryError, StateOpener, Survivor};
use serde_json::json;

pub use self::advice::PAGE;
use self::advice::{Command, Recommendation, advice, recommend};
use crate::doctor::text::{corruption, entry, list, other_groups, unexamined};
use crate::exit::Failure;
use crate::options::RecoverOptions;
use crate::output::say;
use crate::program::advice::{complete_commands, how_to_start};
use crate::program::{Program, Restored};
use crate::progress::Progress;
pub use crate::shell::for_a_shell;

const OWN_SNAPSHOTS: &str = "The directory has no snapshot, so the application is assumed to keep its own.\n\
                             If it does not, the node will not start: recover another directory instead.\n";

/// Compares the directories, or creates a new cluster from one.
pub async fn recover(program: &str, options: RecoverOptions) -> Result<(), Failure> {
    run(program, options, None).await
}

/// A hook that is called once a recovery is known to be possible, before it changes anything.
pub type Before<'a> = &'a (dyn Fn(&Recovery) -> Result<(), Failure> + Sync);

/// Runs `recover --new-cluster`, with or without `--combine`, for a program that adds a step of its own.
///
/// # Errors
/// Fails if the command or `before` fails.
pub async fn new_cluster(
    program: &Program,
    options: RecoverOptions,
    combines: bool,
    opener: Option<&StateOpener>,
    before: Before<'_>,
) -> Result<(), Failure> {
    let options = options.for_program(program);
    if combines {
        combine(&options, opener, before).await
    } else {
        make_new_cluster(&options, opener, before).await
    }
}

/// Like [`recover`]. With `opener`, it also reads states on disk.
pub(crate) async fn run(
    program: &str,
    options: RecoverOptions,
    opener: Option<&StateOpener>,
) -> Result<(), Failure> {
    if options.new_cluster {
        make_new_cluster(&options, opener, &|_| Ok(())).await
    } else {
        compare_directories(program, &options, opener).await
    }
}

async fn open(
    dir: &Path,
    options: &RecoverOptions,
    opener: Option<&StateOpener>,
) -> Result<Survivor, Failure> {
    let _progress = Progress::begin(format_args!("reading {}", dir.display()));
    let survivor = Survivor::open_with(dir, opener).await.map_err(failure)?;
    Ok(if options.own_snapshots == Some(true) { survivor.with_own_snapshots() } else { survivor })
}

fn failure(error: RecoveryError) -> Failure {
    Failure::error(error.to_string())
}

/// Reads all directories before printing anything. If one cannot be opened, this gives no advice, because
/// that one may have the most data.
async fn compare_directories(
    program: &str,
    options: &RecoverOptions,
    opener: Option<&StateOpener>,
) -> Result<(), Failure> {
    let mut survivors = Vec::new();
    for dir in &options.dirs {
        survivors.push(open(dir, options, opener).await?);
    }
    let compared = Comparison::of(&survivors);
    let recommendation = recommend(&survivors, &compared);
    let mut out = Vec::new();
    let mut running = false;
    for (position, (survivor, choice)) in survivors.iter().zip(&compared.choices).enumerate() {
        let answering = survivor.answering().await;
        running |= !answering.is_empty();
        let Survivor {
            dir,
            id,
            cluster,
            last_log_id,
            committed,
            snapshot,
            members,
            unfinished,
            examination,
            ..
        } = survivor;
        let holds_most =
            compared.incomparable.is_none() && choice.obstacle.is_none() && choice.losses.is_empty();
        let is_recommended = matches!(recommendation, Recommendation::Directory(best) if best == position);
        let fill_from: Vec<_> = choice.fill_from.iter().map(|source| source.display().to_string()).collect();
        let found = json!({
            "dir": dir.display().to_string(), "id": id, "cluster": cluster, "last_log_id": last_log_id, "committed": committed,
            "snapshot": snapshot, "members": members, "unfinished": unfinished, "answering": answering,
            "holds_most": holds_most, "recommended": is_recommended, "cluster_id": examination.cluster_id,
            "damage": examination.damage, "groups": examination.groups, "obstacle": choice.obstacle, "fill_from": fill_from,
            "changes": choice.changes, "losses": choice.losses, "cautions": choice.cautions,
            "lost_slots": choice.lost_slots, "missing_slots": choice.missing_slots,
        });
        out.extend(options.output.form(&found, describe(survivor, &answering))?);
    }
    if !options.output.json {
        let command = Command { program, own_snapshots: options.own_snapshots == Some(true) };
        let advice = advice(&command, &survivors, &compared, recommendation, running);
        out.extend(complete_commands(&advice).into_bytes());
    }
    say(out)
}

fn describe(survivor: &Survivor, answering: &[String]) -> String {
    let Survivor { dir, id, cluster, .. } = survivor;
    let state = survivor.examination.group(0).and_then(|group| group.state.as_ref());
    let unread = if state.is_some_and(|state| !state.examined) { "; state on disk not examined" } else { "" };
    let mut text = format!(
        "{}: node {id} of cluster {cluster:?}\n  \
         last entry      {}\n  \
         committed       {}, or later\n  \
         snapshot up to  {}{unread}\n",
        dir.display(),
        entry(survivor.last_log_id),
        entry(survivor.committed),
        entry(survivor.snapshot),
    );
    for member in &survivor.members {
        let kind = if member.voter { "voter" } else { "learner" };
        let this_node = if member.id == *id { ", this node" } else { "" };
        let _ = writeln!(text, "  member {:<8} {} ({kind}{this_node})", member.id, member.address);
    }
    text += &other_groups(&survivor.examination);
    text += &unexamined(&survivor.examination);
    text += &corruption(&survivor.examination);
    if survivor.unfinished {
        text += "  A recovery was started on this directory, but did not finish.\n";
    }
    for who in answering {
        let _ = writeln!(text, "  Warning: {who}.");
    }
    text + "\n"
}

async fn make_new_cluster(
    options: &RecoverOptions,
    opener: Option<&StateOpener>,
    before: Before<'_>,
) -> Result<(), Failure> {
    let [dir] = &options.dirs[..] else {
        return Err(Failure::Usage(
            "--new-cluster takes one directory, the most advanced one. Run without --new-cluster to find it, \
             or add --combine to take each group from its best directory"
                .to_owned(),
        ));
    };
    let survivor = open(dir, options, opener).await?;
    let mut sources = Vec::new();
    for source in &options.fill_from {
        sources.push(open(source, options, opener).await?);
    }
    let assumed =
        options.own_snapshots.is_none() && sources.is_empty() && has_purged_without_snapshots(&survivor);
    let survivor = if assumed { survivor.with_own_snapshots() } else { survivor };
    let has_groups = survivor.examination.groups.len() > 1;
    let recovery = survivor.prepare(options.address.as_deref(), sources).await.map_err(failure)?;
    before(&recovery)?;
    execute(recovery, if assumed { OWN_SNAPSHOTS } else { "" }, has_groups, None, options).await
}

/// Creates a new cluster from all directories, taking each group from its most advanced one.
async fn combine(
    options: &RecoverOptions,
    opener: Option<&StateOpener>,
    before: Before<'_>,
) -> Result<(), Failure> {
    let mut survivors = Vec::new();
    for dir in &options.dirs {
        survivors.push(open(dir, options, opener).await?);
    }
    Survivor::add_copy_of_interrupted(&mut survivors).await;
    let combination = Combination::of(&survivors).map_err(failure)?;
    let recovery = Survivor::combine(survivors, options.address.as_deref()).await.map_err(failure)?;
    let preamble = advice::combined(&combination);
    let has_groups = !combination.groups.is_empty();
    before(&recovery)?;
    execute(recovery, &preamble, has_groups, Some(&combination), options).await
}

/// Prints `preamble` and the planned changes, and then performs the recovery.
async fn execute(
    recovery: Recovery,
    preamble: &str,
    has_groups: bool,
    combination: Option<&Combination>,
    options: &RecoverOptions,
) -> Result<(), Failure> {
    let id = recovery.id;
    let dir = &recovery.dir.clone();
    let announced = complete_commands(&(preamble.to_owned() + &announce(dir, &recovery)));
    if options.output.json {
        // Standard output is reserved for one JSON object at the end. Ignore errors: the terminal may be
        // gone.
        let _ = std::io::stderr().write_all(announced.as_bytes());
    } else {
        say(announced)?;
    }
    let Recovery { address, last_log_id, changes, slot_warnings, copy, .. } = &recovery;
    let last = last_log_id.map_or(0, |last| last.index);
    let copy = copy.as_ref().map(|copy| copy.display().to_string());
    let mut result =
        json!({ "node": id, "address": address, "last_log_index": last, "changes": changes, "copy": copy });
    if !slot_warnings.is_empty() {
        result["slot_warnings"] = json!(slot_warnings);
    }
    if let Some(Combination { groups, losses, cautions, lost_slots, missing_slots, .. }) = combination {
        let groups: BTreeMap<_, _> =
            groups.iter().map(|(group, from)| (group, from.display().to_string())).collect();
        result["combination"] = json!({
            "dir": dir.display().to_string(), "groups": groups, "losses": losses, "cautions": cautions,
            "lost_slots": lost_slots, "missing_slots": missing_slots,
        });
    }
    let of_groups = if has_groups {
        "It is also the only member of its other groups. Groups that only other nodes\n\
         held are lost; with a plan, `recover-groups` lists them and can restart them\n\
         empty. If the application uses keys, any slot may have lost writes, and\n\
         `groups resize` lists the slots that have no rows left.\n"
    } else {
        ""
    };
    // This only refines the advice, so it must not stop the recovery.
    let requires_token = recovery.requires_token().await.unwrap_or(false);
    let text = format!(
        "Node {id} is now the only member of a new cluster. It keeps all entries up to {last}.\n\
         {of_groups}{}Keep the nodes' other options, such as those for TLS and the token.\n\
         Move the old directories aside, and keep them until the new cluster serves\n\
         all your data.\n",
        start_instructions(&recovery, requires_token, options)
    );
    let progress = Progress::begin(format_args!("creating a new cluster from {}", dir.display()));
    recovery.carry_out().await.map_err(failure)?;
    drop(progress);
    options.output.show(&result, text)
}

fn start_instructions(recovery: &Recovery, requires_token: bool, options: &RecoverOptions) -> String {
    let Recovery { id, dir, address, .. } = recovery;
    match options.start.zip(openraft_node::storage_sled::owner_of(dir).ok().flatten()) {
        Some((start, (_, cluster))) => {
            let node = Restored { id: *id, data: dir.clone(), address: address.clone(), cluster };
            how_to_start(&node, requires_token, start)
        }
        None => format!(
            "Start it as before. Then have the other nodes join it at {address},\n\
             each on an empty directory.\n"
        ),
    }
}

/// Whether the directory looks like that of a program which keeps its snapshots outside the store.
fn has_purged_without_snapshots(survivor: &Survivor) -> bool {
    let groups = &survivor.examination.groups;
    groups.iter().any(|group| group.purged.is_some())
        && groups
            .iter()
            .all(|group| group.snapshot.is_none() && !group.snapshot_is_damaged && group.state.is_none())
}

/// Describes the changes before they are made. Returns an empty string if the directory is used as it is.
fn announce(dir: &Path, Recovery { changes, slot_warnings, copy, .. }: &Recovery) -> String {
    let mut text = String::new();
    if !changes.is_empty() {
        let _ =
            write!(text, "{} must be changed before it can be used:\n{}", dir.display(), list("", changes));
    }
    if !slot_warnings.is_empty() {
        let _ = write!(text, "Some slots may lose data:\n{}", list("", slot_warnings));
    }
    if let Some(copy) = copy {
        let _ = writeln!(text, "The directory is first copied to {}.", copy.display());
        text += "If you have a backup with a higher log index, restore that instead.\n";
    }
    text
}
