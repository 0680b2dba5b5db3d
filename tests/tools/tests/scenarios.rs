//! Every scenario in `scenarios/` says what happens (see `openraft_tests::script`). It also states its
//! guarantee below its title, and lists the related Rust tests.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use openraft_tests::script::{Scenario, run_file};

/// The scenario files, in the order of their names.
fn files() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine-scenarios");
    let entries = std::fs::read_dir(directory).expect("the scenarios' directory");
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.expect("a readable directory").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    files
}

#[test]
fn every_scenario_says_what_happens() {
    let write = std::env::var_os("SCENARIOS_WRITE").is_some_and(|value| value == "1");
    let files = files();
    assert!(!files.is_empty(), "there are no scenarios");
    let failures: Vec<String> = files.iter().filter_map(|file| run_file(file, write).err()).collect();
    assert!(failures.is_empty(), "{} of {} fail\n\n{}", failures.len(), files.len(), failures.join("\n\n"));
}

/// The names of all functions in the Rust sources below `directory`.
fn functions(directory: &Path, names: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(directory).expect("a readable directory") {
        let path = entry.expect("a readable directory").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            functions(&path, names);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).expect("a readable source");
            let heads = source.lines().filter_map(|line| line.trim_start().split_once("fn "));
            names.extend(heads.filter_map(|(_, rest)| Some(rest.split_once('(')?.0.to_owned())));
        }
    }
}

#[test]
fn every_scenario_states_its_guarantee_and_names_tests_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut tests = BTreeSet::new();
    functions(&root, &mut tests);

    let mut wrong = Vec::new();
    for file in files() {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let text = std::fs::read_to_string(&file).expect("a readable scenario");
        let guarantee = text.split("\n\n").nth(1).and_then(|second| second.strip_prefix("Guarantee: "));
        if guarantee.is_none_or(|guarantee| guarantee.trim().is_empty()) {
            wrong.push(format!("{name}: the paragraph after the title must begin with `Guarantee: `"));
        }
        let related = text.lines().skip_while(|line| *line != "Related tests:").skip(1);
        for test in related.map_while(|line| line.strip_prefix("- ")) {
            if !tests.contains(test) {
                wrong.push(format!("{name}: there is no test {test}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_source_file_that_the_protocol_page_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let page = std::fs::read_to_string(root.join("docs/internals/protocol.md")).expect("the page");
    let named: Vec<&str> = page.split('`').filter(|word| word.ends_with(".rs")).collect();
    assert!(!named.is_empty(), "the page names no source file");
    let missing: Vec<_> = named.into_iter().filter(|file| !root.join(file).exists()).collect();
    assert!(missing.is_empty(), "docs/internals/protocol.md names files that do not exist: {missing:?}");
}

const ALONE: &str = "A node alone\n\nIt elects itself.\n\n> cluster 1\n> elect 1\n> log\n";

#[test]
fn what_is_printed_stands_behind_its_command_and_running_again_changes_nothing() {
    let printed = Scenario::new("alone", ALONE).run().expect("it runs");
    assert!(printed.contains("> log\n  1: 0 1"), "{printed}");
    assert_eq!(Scenario::new("alone", &printed).run().expect("it runs"), printed);
}

#[test]
fn a_word_that_is_no_command_is_named_with_its_line() {
    let error = Scenario::new("odd", "Title\n\n> cluster 1\n> jump 1\n").run().expect_err("no command");
    assert_eq!(error, "odd:4: jump 1: there is no command jump");
}

#[test]
fn a_scenario_has_a_title() {
    assert!(Scenario::new("untitled", "> cluster 1\n").run().is_err());
}
