//! What `recover` advises when it only looks.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use openraft_node::{Choice, Combination, Comparison, Survivor};

use super::{PAGE, for_a_shell};
use crate::doctor::text::{groups, list};

/// `command` is how the operator calls `recover`. `running` is whether a member of the old cluster answers.
pub(super) fn advice(
    command: &Command<'_>,
    survivors: &[Survivor],
    compared: &Comparison,
    running: bool,
) -> String {
    let mut text = String::from("Nothing was changed.\n");
    if let Some(reason) = &compared.incomparable {
        let _ = writeln!(text, "No directory is recommended: {reason}.");
        return text;
    }
    if survivors.len() > 1 && compared.groups.len() > 1 {
        text += &who_holds_most(compared);
    }
    let Some(best) = compared.best else {
        return text + &without_best(command, survivors, compared, running);
    };
    let (survivor, choice) = (&survivors[best], &compared.choices[best]);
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

/// How the operator calls `recover`.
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
        let own = if self.own_snapshots { " --own-snapshots" } else { "" };
        format!("{} recover {dir} --new-cluster{own}", self.program)
    }
}

fn fill_from(choice: &Choice) -> String {
    choice.fill_from.iter().map(|source| format!(" --fill-from {}", shell_word(source))).collect()
}

fn shell_word(dir: &Path) -> String {
    for_a_shell(&dir.display().to_string())
}

/// A line for all groups of which the same directories hold most.
fn who_holds_most(compared: &Comparison) -> String {
    let mut by_holders = BTreeMap::<&[PathBuf], Vec<u64>>::new();
    for group in &compared.groups {
        by_holders.entry(&group.holds_most).or_default().push(group.group);
    }
    let mut lines: Vec<_> = by_holders.into_iter().collect();
    lines.sort_by_key(|(_, numbers)| numbers[0]);
    let line = |(holders, numbers): (&[PathBuf], Vec<u64>)| {
        let holders: Vec<_> = holders.iter().map(|dir| shell_word(dir)).collect();
        let holders =
            if holders.is_empty() { "no directory has everything".to_owned() } else { holders.join(", ") };
        format!("  {}: {holders}\n", groups(&numbers))
    };
    format!("Most advanced directories:\n{}", lines.into_iter().map(line).collect::<String>())
}

/// Where a combination takes each group from, and what it loses.
pub(super) fn combined(Combination { dir, groups: sources, losses, cautions, .. }: &Combination) -> String {
    let mut by_dir = BTreeMap::<&Path, Vec<u64>>::new();
    sources.iter().for_each(|(group, source)| by_dir.entry(source).or_default().push(*group));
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

fn without_best(
    command: &Command<'_>,
    survivors: &[Survivor],
    compared: &Comparison,
    running: bool,
) -> String {
    let choices = &compared.choices;
    // With one group, a combination is the recovery of one directory.
    match Combination::of(survivors).ok().filter(|_| compared.groups.len() > 1) {
        Some(combination) if combination.losses.is_empty() => {
            let dirs: Vec<String> = choices.iter().map(|choice| shell_word(&choice.dir)).collect();
            let command = command.on(&dirs.join(" ")) + " --combine";
            let text = "No directory is recommended: each lacks something that another has. Combine them.\n";
            text.to_owned() + &combined(&combination) + &steps(&command, running)
        }
        Some(combination) => {
            let instead = "Alternatively, with all directories and --combine:";
            format!("{}{instead}\n{}", one_of(command, choices, running), combined(&combination))
        }
        None => one_of(command, choices, running),
    }
}

fn one_of(command: &Command<'_>, choices: &[Choice], running: bool) -> String {
    let possible = choices.iter().any(|choice| choice.obstacle.is_none());
    let mut text = String::new();
    if possible {
        text += "No directory is recommended: each lacks something that another has.\n";
    }
    for choice in choices {
        let dir = shell_word(&choice.dir);
        let _ = match &choice.obstacle {
            Some(obstacle) => writeln!(text, "{dir} cannot be recovered: {obstacle}."),
            None => write!(text, "If you recover {dir}{}:\n{}", fill_from(choice), consequences(choice)),
        };
    }
    if !possible {
        return text + "Keep these directories. Pass those of other nodes too, or restore a backup.\n";
    }
    text + &steps(&command.on("DIR"), running)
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
