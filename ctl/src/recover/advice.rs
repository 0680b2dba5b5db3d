//! The advice that `recover` prints when it runs without `--new-cluster`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use openraft_node::{Choice, Combination, Comparison, RecoveryError, Survivor};

use crate::doctor::text::{groups, list};
use crate::shell::for_a_shell;

/// The page of the manual that guides an operator through a recovery.
pub const PAGE: &str = "docs/recovery.md";

const NO_DIRECTORY_IS_COMPLETE: &str = "No directory is recommended: each lacks something that another has.";

/// `command` is how the operator invoked `recover`. `running` is whether any member of the old cluster
/// responds.
pub(super) fn advice(
    command: &Command<'_>,
    survivors: &[Survivor],
    compared: &Comparison,
    recommendation: Recommendation,
    running: bool,
) -> String {
    let mut text = String::from("Nothing was changed.\n");
    if let Some(reason) = &compared.incomparable {
        let _ = writeln!(text, "No directory is recommended: {reason}.");
        return text;
    }
    if survivors.len() > 1 && compared.groups.len() > 1 {
        text += &most_advanced_directories(compared);
    }
    if survivors
        .iter()
        .any(|survivor| survivors.len() < survivor.members.len() && !survivor.needs_no_recovery())
    {
        text += "If any other directory survives, first run this again with all of them.\n\
                 It may hold later writes, or whole groups that are missing here.\n";
    }
    text + &match recommendation {
        Recommendation::Directory(best) => one_directory(command, survivors, compared, best, running),
        Recommendation::Combine(combination) => combine(command, &compared.choices, &combination, running),
        Recommendation::AskApplication => ask_application(&compared.choices),
        Recommendation::Choose { not_combined } => choose(command, &compared.choices, not_combined, running),
    }
}

/// The way to recover that loses the least.
pub(super) enum Recommendation {
    /// The directory with this index has all application data.
    Directory(usize),
    Combine(Box<Combination>),
    /// A better option may exist, but this program cannot tell, because it cannot read the on-disk states.
    AskApplication,
    /// Each directory loses something, and they cannot be combined.
    Choose {
        not_combined: Option<RecoveryError>,
    },
}

/// Never recommends an option that loses data while a lossless one may exist.
pub(super) fn recommend(survivors: &[Survivor], compared: &Comparison) -> Recommendation {
    if let Some(best) = compared.best
        && compared.choices[best].losses.is_empty()
    {
        return Recommendation::Directory(best);
    }
    // With only one group, combining is the same as recovering a single directory.
    let combination = (compared.groups.len() > 1).then(|| Combination::of(survivors));
    let has_unread_states = survivors.len() > 1 && survivors.iter().any(has_unread_state);
    match (combination, compared.best) {
        (Some(Ok(combination)), _) if combination.losses.is_empty() => {
            Recommendation::Combine(Box::new(combination))
        }
        _ if has_unread_states => Recommendation::AskApplication,
        (_, Some(best)) => Recommendation::Directory(best),
        (Some(Ok(combination)), None) => Recommendation::Combine(Box::new(combination)),
        (Some(Err(error)), None) => Recommendation::Choose { not_combined: Some(error) },
        (None, None) => Recommendation::Choose { not_combined: None },
    }
}

fn has_unread_state(survivor: &Survivor) -> bool {
    let mut states = survivor.examination.groups.iter().filter_map(|group| group.state.as_ref());
    states.any(|state| !state.examined)
}

fn one_directory(
    command: &Command<'_>,
    survivors: &[Survivor],
    compared: &Comparison,
    best: usize,
    running: bool,
) -> String {
    let survivor = &survivors[best];
    let choice = &compared.choices[best];
    let mut text = String::new();
    let dir = shell_word(&choice.dir);
    if !choice.losses.is_empty() {
        let _ = writeln!(
            text,
            "No other directory holds more application data than {dir}: if you recover, use it."
        );
    } else if survivors.len() > 1 {
        let _ = writeln!(text, "No other directory holds more than {dir}: if you recover, use this one.");
    }
    if survivor.needs_no_recovery() {
        let _ = writeln!(
            text,
            "Node {} is its cluster's only voter and needs no recovery: start it normally.",
            survivor.id
        );
        return text;
    }
    let consequences = consequences(choice);
    if !consequences.is_empty() {
        let _ = write!(text, "If you recover {dir}:\n{consequences}");
    }
    if survivor.examination.is_damaged() {
        text += "The directory is corrupt, so a backup may hold more: compare its log index.\n";
    }
    if compared.groups.len() > 1 {
        text += "Groups not listed here existed only on other nodes, and a recovery loses them.\n";
    }
    if survivor.examination.is_only_voter() {
        let _ = writeln!(
            text,
            "This node is the only voter. To continue with what is left, run:\n  {}",
            command.of(choice)
        );
        return text + PAGE + " explains the procedure.\n";
    }
    text + &steps(&command.of(choice), running)
}

/// How the operator invoked `recover`.
pub(super) struct Command<'a> {
    pub(super) program: &'a str,
    pub(super) own_snapshots: bool,
}

impl Command<'_> {
    /// The command line that recovers `choice`.
    fn of(&self, choice: &Choice) -> String {
        self.on(&shell_word(&choice.dir)) + &fill_from(choice)
    }

    fn on(&self, dir: &str) -> String {
        let flag = if self.own_snapshots { " --own-snapshots" } else { "" };
        format!("{} recover {dir} --new-cluster{flag}", self.program)
    }
}

fn fill_from(choice: &Choice) -> String {
    choice.fill_from.iter().map(|source| format!(" --fill-from {}", shell_word(source))).collect()
}

fn shell_word(dir: &Path) -> String {
    for_a_shell(&dir.display().to_string())
}

/// Lists each group's most advanced directories. Groups that have the same ones share a line.
fn most_advanced_directories(compared: &Comparison) -> String {
    let mut by_holders = BTreeMap::<&[PathBuf], Vec<u64>>::new();
    for group in &compared.groups {
        by_holders.entry(&group.holds_most).or_default().push(group.group);
    }
    let mut lines: Vec<_> = by_holders.into_iter().collect();
    lines.sort_by_key(|(_, numbers)| numbers[0]);
    let mut text = String::from("Most advanced directories:\n");
    for (holders, numbers) in lines {
        let holders: Vec<_> = holders.iter().map(|dir| shell_word(dir)).collect();
        let holders =
            if holders.is_empty() { "no directory has everything".to_owned() } else { holders.join(", ") };
        let _ = writeln!(text, "  {}: {holders}", groups(&numbers));
    }
    text
}

/// Where a combination takes each group from, and what it loses.
pub(super) fn combined(Combination { dir, groups: sources, losses, cautions, .. }: &Combination) -> String {
    let mut by_dir = BTreeMap::<&Path, Vec<u64>>::new();
    for (group, source) in sources {
        by_dir.entry(source).or_default().push(*group);
    }
    let lines =
        by_dir.iter().map(|(source, numbers)| format!("  {} from {}\n", groups(numbers), shell_word(source)));
    format!(
        "{} becomes the new cluster's node, with:\n{}{}{}",
        shell_word(dir),
        lines.collect::<String>(),
        list("lost: ", losses),
        list("", cautions)
    )
}

fn combine(command: &Command<'_>, choices: &[Choice], combination: &Combination, running: bool) -> String {
    let mut text = format!("{NO_DIRECTORY_IS_COMPLETE} Combine them.\n");
    if !combination.losses.is_empty() {
        text += &each_alone(choices);
        text += "If you combine them:\n";
    }
    let command = command.on(&all_directories(choices)) + " --combine";
    text + &combined(combination) + &steps(&command, running)
}

fn ask_application(choices: &[Choice]) -> String {
    format!(
        "{NO_DIRECTORY_IS_COMPLETE}\n\
         {}Do not recover a single directory yet. --combine or --fill-from may lose less,\n\
         but only the application's own binary can read and copy its state on disk. Run:\n  \
         APPLICATION recover {}\n\
         {PAGE} explains the procedure.\n",
        each_alone(choices),
        all_directories(choices)
    )
}

fn choose(
    command: &Command<'_>,
    choices: &[Choice],
    not_combined: Option<RecoveryError>,
    running: bool,
) -> String {
    let possible: Vec<&Choice> = choices.iter().filter(|choice| choice.obstacle.is_none()).collect();
    if possible.is_empty() {
        return each_alone(choices)
            + "Keep these directories. Pass those of other nodes too, or restore a backup.\n";
    }
    let mut text = format!("{NO_DIRECTORY_IS_COMPLETE}\n{}", each_alone(choices));
    if let Some(error) = not_combined {
        let _ = writeln!(text, "Note: {error}.");
    }
    let mut commands = String::from("Run one of these commands:");
    for choice in possible {
        let _ = write!(commands, "\n       {}", command.of(choice));
    }
    text + &steps(&commands, running)
}

/// What the recovery of each single directory would lose.
fn each_alone(choices: &[Choice]) -> String {
    let mut text = String::new();
    for choice in choices {
        let dir = shell_word(&choice.dir);
        let _ = match &choice.obstacle {
            Some(obstacle) => writeln!(text, "{dir} cannot be recovered: {obstacle}."),
            None => write!(text, "If you recover {dir}{}:\n{}", fill_from(choice), consequences(choice)),
        };
    }
    text
}

fn all_directories(choices: &[Choice]) -> String {
    let dirs: Vec<String> = choices.iter().map(|choice| shell_word(&choice.dir)).collect();
    dirs.join(" ")
}

fn consequences(choice: &Choice) -> String {
    list("", &choice.changes) + &list("lost: ", &choice.losses) + &list("", &choice.cautions)
}

fn steps(command: &str, running: bool) -> String {
    let stop = if running { "First stop the nodes that are still running.\n" } else { "" };
    format!(
        "If a majority of the voters can still be started, start them: nothing is lost.\n\
         Otherwise, create a new cluster from what is left. Any writes missing from the\n\
         directories that you use are lost.\n\
         {stop}  1. Switch the other nodes off, and make sure that they cannot start again.\n  \
         2. {command}\n  \
         3. Move their directories aside, and keep them until the new cluster serves\n     \
         all your data.\n\
         {PAGE} explains each step.\n"
    )
}
