//! Runs every command that any message of the library advises, even if its fault is hard to bring about.

use std::collections::BTreeSet;
use std::path::Path;

use super::{Site, said};

const PACKAGES: [&str; 7] =
    ["adapters", "client", "ctl", "multi-raft", "node", "openraft-core", "storage-sled"];
/// What messages fill in, or leave to the operator. No node, group or directory has this name, so nothing is changed.
const PLACEHOLDERS: [&str; 10] =
    ["{}", "ID", "GROUP", "{id}", "{0}", "{member}", "{node}", "{source}", "{group}", "DIR"];
const UNKNOWN: &str = "9";
/// These commands contact no node.
const OFFLINE: [&str; 3] = ["recover ", "resume-cluster ", "skip-command --dir "];
/// Messages refer to this command without arguments, because it needs the directories of other machines.
const ONLY_NAMED: &str = "recover";

/// Adds the arguments of each `raftctl` command that the sources in `dir` have in backticks.
fn collect_commands(dir: &Path, commands: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_commands(&path, commands);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = product_code(&std::fs::read_to_string(&path).unwrap());
            for rest in code.split("`raftctl ").skip(1) {
                commands.insert(rest.split('`').next().unwrap().to_owned());
            }
        }
    }
}

/// Leaves out comments and tests, and joins the lines of a string.
fn product_code(source: &str) -> String {
    let lines = source.lines().map(str::trim_start).take_while(|line| *line != "mod tests {");
    let code: Vec<&str> = lines.filter(|line| !line.starts_with("//")).collect();
    code.join("\n").replace("\\\n", "")
}

fn command_line(site: &Site, advised: &str) -> String {
    if advised == ONLY_NAMED {
        return format!("object-names {advised} --help");
    }
    let mut arguments = advised.replace("ADDRESS", site.address(4));
    // Such a command is sent only if the node exists. Node 2 is not the endpoint.
    if let Some((before, after)) = arguments.split_once("--node ") {
        let flags = after.split_once(' ').map_or("", |(_, flags)| flags);
        arguments = format!("{before}--node 2 {flags}");
    }
    for placeholder in PLACEHOLDERS {
        arguments = arguments.replace(placeholder, UNKNOWN);
    }
    if OFFLINE.iter().any(|command| arguments.starts_with(command)) {
        return format!("object-names {arguments}");
    }
    let without_endpoints = arguments.split(" --endpoints ").next().unwrap();
    format!("object-names {without_endpoints} {}", site.connection(1))
}

#[test]
fn every_advised_command_is_understood_and_gets_past_tls_and_the_token() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut commands = BTreeSet::new();
    for package in PACKAGES {
        collect_commands(&root.join(package).join("src"), &mut commands);
    }
    assert!(
        commands.len() > 25 && commands.contains("discard {group} --node {node} --force"),
        "{commands:?}"
    );

    let site = Site::start();
    for advised in commands {
        let output = site.shell(&command_line(&site, &advised)).output().unwrap();
        let answer = said(&output);
        let is_usage_error = output.status.code() == Some(2);
        let is_shut_out =
            ["valid token", "certificate", "no endpoint", "not among the endpoints", "is reachable"]
                .iter()
                .any(|sign| answer.contains(sign));
        assert!(!is_usage_error && (output.status.success() || !is_shut_out), "raftctl {advised}: {answer}");
    }
    site.check_has_all_objects(1);
}
