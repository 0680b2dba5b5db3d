//! The results: stored between runs, and summarized on request.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::check::{CHECKS, Check, Verdict};
use super::defect::{Defect, Kind};
use super::origin::{Commit, Tests};

/// The name for the results without a defect.
const NOTHING: &str = "(nothing planted)";

/// The file with the results, relative to the workspace.
pub const KEPT: &str = "tests/planted/results.json";

/// What is known of each defect.
#[derive(Debug, Default, PartialEq)]
pub struct Results {
    of: BTreeMap<String, Known>,
}

/// What is known of one defect.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Known {
    fingerprint: String,
    verdicts: BTreeMap<String, Found>,
}

/// The result of one check, and the commit with which it was found.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Found {
    #[serde(flatten)]
    verdict: Verdict,
    #[serde(flatten)]
    commit: Commit,
}

impl Results {
    /// Reads the stored results of the workspace at `root`, without those whose test is no longer there.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn open(root: &Path) -> Result<Self, String> {
        let path = root.join(KEPT);
        let failed = |error: String| format!("{}: {error}", path.display());
        let mut of: BTreeMap<String, Known> = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(failed(error.to_string())),
            Ok(text) => serde_json::from_slice(&text).map_err(|error| failed(error.to_string()))?,
        };
        let tests = Tests::of(root)?;
        of.values_mut().for_each(|known| known.verdicts.retain(|_, found| tests.have(&found.verdict)));
        Ok(Self { of })
    }

    /// Writes the results, one defect on each line. Drops those of defects that no longer exist.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn keep(&mut self, root: &Path, kinds: &[Kind]) -> Result<(), String> {
        let named =
            |name: &str| kinds.iter().flat_map(|kind| &kind.defects).any(|defect| defect.name == name);
        self.of.retain(|name, _| name == NOTHING || named(name));
        let line = |(name, known): (&String, &Known)| {
            let known = serde_json::to_string(known).expect("plain data");
            format!("{}:{known}", serde_json::to_string(name).expect("plain data"))
        };
        let lines: Vec<String> = self.of.iter().map(line).collect();
        let path = root.join(KEPT);
        let text = format!("{{\n{}\n}}\n", lines.join(",\n"));
        std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// The stored result of `check` with `defect`. If that is `None`, the result without a defect.
    pub fn get(&self, defect: Option<&Defect>, check: &str) -> Option<&Verdict> {
        self.found(defect, check).map(|found| &found.verdict)
    }

    fn found(&self, defect: Option<&Defect>, check: &str) -> Option<&Found> {
        let (name, fingerprint) = key(defect);
        self.of.get(name).filter(|known| known.fingerprint == fingerprint)?.verdicts.get(check)
    }

    /// The newest commit at which a check has noticed the defect, as it is today.
    pub fn last_noticed(&self, defect: &Defect) -> Option<&Commit> {
        let found = CHECKS.iter().filter_map(|check| self.found(Some(defect), check.name));
        found.filter(|found| found.verdict.is_caught()).map(|found| &found.commit).max()
    }

    /// The commits that the results name.
    pub fn commits(&self) -> impl Iterator<Item = &Commit> {
        self.of.values().flat_map(|known| known.verdicts.values()).map(|found| &found.commit)
    }

    /// Records the result of `check` at `commit`.
    pub fn put(&mut self, defect: Option<&Defect>, check: &str, verdict: Verdict, commit: Commit) {
        let (name, fingerprint) = key(defect);
        let known = self.of.entry(name.to_owned()).or_default();
        if known.fingerprint != fingerprint {
            *known = Known { fingerprint, verdicts: BTreeMap::new() };
        }
        known.verdicts.insert(check.to_owned(), Found { verdict: verdict.rounded(), commit });
    }

    /// Summarizes the results in three Markdown tables.
    pub fn report(&self, kinds: &[Kind]) -> String {
        let defects = || kinds.iter().flat_map(|kind| &kind.defects);
        let mut text = HEAD.to_owned();
        for check in CHECKS {
            let asked = defects().filter(|defect| self.get(Some(defect), check.name).is_some()).count();
            let caught = || defects().filter(|defect| self.is_caught(defect, check.name));
            let alone = |defect: &&Defect| {
                CHECKS.iter().all(|other| other.name == check.name || !self.is_caught(defect, other.name))
            };
            let clean = match self.get(None, check.name) {
                _ if check.seeds.is_some() => "-".to_owned(),
                None => "?".to_owned(),
                Some(Verdict::Passed { seconds }) => format!("{seconds:.1}"),
                Some(_) => "fails".to_owned(),
            };
            let counts = format!("{asked} | {} | {}", caught().count(), caught().filter(alone).count());
            say(&mut text, &format!("| {} | {} | {clean} | {counts} |", check.name, check.what));
        }
        say(&mut text, AREAS);
        for kind in kinds {
            let caught =
                |check: &Check| kind.defects.iter().filter(|d| self.is_caught(d, check.name)).count();
            let counts =
                CHECKS.iter().map(|check| (check.name, caught(check))).filter(|(_, count)| *count > 0);
            let counts: Vec<String> = counts.map(|(name, count)| format!("{name} {count}")).collect();
            let commits = || kind.defects.iter().map(|defect| self.last_noticed(defect));
            let [oldest, newest] = [commits().min(), commits().max()].map(|commit| match commit.flatten() {
                Some(Commit { date, hash }) => format!("{date} ({hash})"),
                None => "never".to_owned(),
            });
            let (title, defects, counts) = (&kind.title, kind.defects.len(), counts.join(", "));
            say(&mut text, &format!("| {title} | {defects} | {counts} | {oldest} | {newest} |"));
        }
        say(&mut text, SEEDS);
        for (defect, check) in defects().filter_map(|defect| Some((defect, seeds_of(defect)?))) {
            let Some(Found { verdict, commit }) = self.found(Some(defect), check.name) else { continue };
            let found = match verdict {
                Verdict::Noticed { by, .. } => by.replace('|', "\\|"),
                Verdict::Passed { .. } => "no seed".to_owned(),
                other => cell(other),
            };
            say(&mut text, &format!("| {} | {} | {found} | {} |", defect.name, check.name, commit.hash));
        }
        text
    }

    fn is_caught(&self, defect: &Defect, check: &str) -> bool {
        self.get(Some(defect), check).is_some_and(Verdict::is_caught)
    }
}

/// The seeds of whole nodes that must find `defect`.
pub fn seeds_of(defect: &Defect) -> Option<&'static Check> {
    CHECKS.iter().find(|check| check.seeds.is_some() && check.concerns(defect))
}

fn key(defect: Option<&Defect>) -> (&str, String) {
    defect.map_or((NOTHING, String::new()), |defect| (&defect.name, defect.fingerprint()))
}

fn say(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("a string takes every line");
}

/// A verdict in a table.
pub fn cell(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Passed { .. } => "-".to_owned(),
        Verdict::Noticed { seconds, .. } => format!("{seconds:.1}"),
        Verdict::Hung { seconds } => format!("hangs ({seconds:.0})"),
        Verdict::GaveUp { seconds } => format!("gave up ({seconds:.0})"),
    }
}

/// The text before the first table.
const HEAD: &str = "\
## Groups of tests

*Seconds* is how long the group takes without a defect. *Tried* counts the defects it was run with, which are only those
in code that it uses. *Noticed alone* counts the defects that no other group notices. A group that exceeds its time
limit has noticed the defect, except for `search` and the seeds of whole nodes, which have only given up.

| group | what it runs | seconds | tried | noticed | noticed alone |
|---|---|---|---|---|---|
";

/// The text before the second table.
const AREAS: &str = "
## Defects by area

Each defect was last noticed at some commit. The last two columns show the oldest and the newest of those commits.

| area | defects | noticed by | oldest | newest |
|---|---|---|---|---|";

/// The text before the third table.
const SEEDS: &str = "
## Found by seeds

The simulation of whole nodes finds these defects without a test written for them. A defect also changes the course of
a run, so check that the violation is really its own.

| defect | group | the first seed that fails, and how | commit |
|---|---|---|---|";
