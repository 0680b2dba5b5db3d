//! Where a result comes from: the commit with which it was found, and the test that failed.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::check::Verdict;
use super::defect::read;
use super::report::KEPT;
use crate::chaos::shell;

/// A commit of this repository. Older ones come first in the order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Commit {
    /// Its day, as `2026-12-31`.
    pub date: String,
    /// The beginning of its hash.
    #[serde(rename = "commit")]
    pub hash: String,
}

impl Commit {
    /// The commit of the workspace at `root`.
    ///
    /// # Errors
    /// If files other than the results differ from it, because then no commit has the code that would be
    /// tested.
    pub fn of(root: &Path) -> Result<Self, String> {
        let changed = git(root, &["status", "--porcelain", "--", ".", &format!(":!{KEPT}")])?;
        if !changed.is_empty() {
            return Err(format!(
                "a stored result names its commit, so commit these changes first:\n{changed}"
            ));
        }
        let said = git(root, &["log", "-1", "--abbrev=7", "--format=%cs %h"])?;
        let (date, hash) =
            said.trim().split_once(' ').ok_or_else(|| format!("git names no commit: {said}"))?;
        Ok(Self { date: date.to_owned(), hash: hash.to_owned() })
    }

    /// The hashes of the commit at `root` and of all before it.
    ///
    /// # Errors
    /// If `root` does not have the whole history.
    pub fn history(root: &Path) -> Result<Vec<String>, String> {
        if git(root, &["rev-parse", "--is-shallow-repository"])?.trim() == "true" {
            return Err("this clone has only a part of the history".to_owned());
        }
        Ok(git(root, &["rev-list", "HEAD"])?.lines().map(str::to_owned).collect())
    }
}

fn git(root: &Path, arguments: &[&str]) -> Result<String, String> {
    shell::output(Command::new("git").arg("-C").arg(root).args(arguments))
}

/// The names of the functions and scenarios of a workspace.
#[derive(Debug, Default)]
pub struct Tests(BTreeSet<String>);

impl Tests {
    /// Those of the workspace at `root`.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn of(root: &Path) -> Result<Self, String> {
        let mut tests = Self::default();
        tests.collect(root)?;
        Ok(tests)
    }

    fn collect(&mut self, directory: &Path) -> Result<(), String> {
        let names =
            super::scratch::names(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        for name in names {
            let path = directory.join(&name);
            if path.is_dir() {
                self.collect(&path)?;
            } else if name.ends_with(".rs") {
                let text = read(&path)?;
                let functions =
                    text.split("fn ").skip(1).filter_map(|rest| rest.split(|c| !in_a_name(c)).next());
                self.0.extend(functions.map(str::to_owned));
            } else if directory.ends_with("tests/engine-scenarios") {
                self.0.insert(name);
            }
        }
        Ok(())
    }

    /// Whether the test that the verdict names is still there, or one of its scenarios. Searches and
    /// simulations name no test, but the invariant that was broken.
    pub fn have(&self, verdict: &Verdict) -> bool {
        let Verdict::Noticed { by, .. } = verdict else { return true };
        let names_tests =
            by.chars().all(in_a_name) || by.split(' ').next().is_some_and(|first| first.ends_with(".txt"));
        !names_tests || by.split(' ').any(|name| self.0.contains(name))
    }
}

fn in_a_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_counts_only_while_its_test_is_there() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("tests/engine-scenarios")).unwrap();
        std::fs::write(root.path().join("tests/engine-scenarios/here.txt"), "").unwrap();
        std::fs::write(root.path().join("tests/a.rs"), "// it_is_gone\nasync fn it_is_here() {}").unwrap();
        let tests = Tests::of(root.path()).unwrap();
        let counts = |by: &str| tests.have(&Verdict::Noticed { seconds: 1.0, by: by.to_owned() });
        assert!(
            counts("it_is_here") && counts("gone.txt here.txt") && counts("broken by seed 3: one leader")
        );
        assert!(!counts("it_is_gone") && !counts("it_is") && !counts("gone.txt"));
    }
}
