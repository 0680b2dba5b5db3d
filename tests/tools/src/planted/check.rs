//! The groups of tests that are run with a defect.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use super::defect::{Defect, Mode};
use super::process::{self, Ended};
use super::scratch::Scratch;
use super::twins::IN_FORCE;

/// A group of checks: one column of the table.
#[derive(Debug)]
pub struct Check {
    /// Its name.
    pub name: &'static str,
    /// What it runs, in words.
    pub what: &'static str,
    /// The directories whose code it runs. It is run only with defects there.
    runs: &'static [&'static str],
    /// The programs that it runs, one after the other.
    programs: &'static [Program],
    /// The time limit. A test that exceeds it hangs, and so has noticed the defect. A search that exceeds it
    /// has only given up, and so have seeds of whole nodes.
    limit: Duration,
    searches: bool,
    /// If it runs only seeds of whole nodes. Then it is run with the defects that name this mode, wherever they are.
    pub seeds: Option<Mode>,
}

/// What cargo builds, to be run with these arguments.
#[derive(Debug)]
struct Program {
    package: &'static str,
    target: Target,
    arguments: &'static [&'static str],
}

#[derive(Debug)]
enum Target {
    /// The tests beside the code.
    Unit,
    /// A file or directory of `tests/`.
    Test(&'static str),
    Bin(&'static str),
}

/// This test reads the engine's source, and would fail because of the twins.
const READS_THE_SOURCE: &str = "every_call_that_changes_the_engine";

const EVERY_SCENARIO: &str = "scenarios::every_scenario_says_what_happens";

/// The packages of the protocol, and the directories of their code.
const ENGINE: &str = "openraft-engine";
const REPLICATION: &str = "openraft-replication";
const CORE: &str = "openraft-core";
const TESTS: &str = "openraft-tests";
const PROTOCOL: &[&str] = &["engine/", "replication/", "openraft-core/"];

const ADAPTERS: &str = "openraft-adapters";

/// Many groups on one node.
const MULTI: &str = "openraft-multi";
/// The code of that package, and the parts of the core that serve only many groups.
const GROUPS: &[&str] =
    &["multi-raft/", "openraft-core/src/host/tickets.rs", "openraft-core/src/core/campaign.rs"];

/// The adapters that are shipped.
const LOG: &str = "openraft-log-store";
const SLED: &str = "openraft-storage-sled";
const HTTP: &str = "openraft-network-http";

/// The tables for states on disk.
const STORE: &str = "openraft-tables";

/// The simulation of whole nodes.
const NODES: &str = "openraft-node-simulation";
const NODE_SCENARIOS: &str = "openraft-node-scenarios";

/// The seeds that may find a defect.
const SEEDS: &str = "0..200";

/// The server that speaks etcd's API.
const META: &str = "raft-meta";

/// The checks, the fastest first; those of the adapters and of whole nodes last.
pub const CHECKS: &[Check] = &[
    Check {
        name: "engine",
        what: "unit tests of the engine",
        runs: PROTOCOL,
        programs: &[unit(ENGINE, &["--skip", READS_THE_SOURCE])],
        limit: Duration::from_secs(120),
        searches: false,
        seeds: None,
    },
    Check {
        name: "tables",
        what: "the engine's tables in text files, compared with a slower and simpler version",
        runs: PROTOCOL,
        programs: &[test(ENGINE, "tables", &[])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "replication",
        what: "`line_rate_loop` on virtual time",
        runs: PROTOCOL,
        programs: &[unit(REPLICATION, &[]), test(REPLICATION, "line_rate", &[])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "scenarios",
        what: "`tests/engine-scenarios`",
        runs: PROTOCOL,
        programs: &[test(TESTS, "it", &["--exact", EVERY_SCENARIO])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "walks",
        what: "random steps over several engines (`tests/tools/tests/world`)",
        runs: PROTOCOL,
        programs: &[test(TESTS, "it", &["world::"])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "lanes",
        what: "the order in which a core submits writes to its log store (`tests/tools/tests/lanes.rs`)",
        runs: PROTOCOL,
        programs: &[test(TESTS, "it", &["lanes::"])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "core",
        what: "unit tests of `openraft-core`, and clusters in memory on virtual time (`tests/tools/tests/clusters`)",
        runs: &["openraft-core/"],
        programs: &[unit(CORE, &[]), test(TESTS, "it", &["clusters::"])],
        limit: Duration::from_secs(120),
        searches: false,
        seeds: None,
    },
    Check {
        name: "adapters",
        what: "unit tests of `adapters`: client sessions, and the adapters in memory",
        runs: &["adapters/"],
        programs: &[unit(ADAPTERS, &[])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "simulate",
        what: "whole clusters on virtual time, `simulate --seeds 0..500 --steps 20000`, until the first violation",
        runs: &["engine/", "replication/", "openraft-core/", "adapters/"],
        programs: &[bin(
            "simulate",
            &["--seeds", "0..500", "--steps", "20000", "--no-shrink", "--threads", "1"],
        )],
        limit: Duration::from_secs(3_600),
        searches: false,
        seeds: None,
    },
    Check {
        name: "search",
        what: "every order of events in small clusters, `explore --scope ci`",
        runs: PROTOCOL,
        programs: &[bin("explore", &["--scope", "ci", "--threads", "6"])],
        limit: Duration::from_secs(600),
        searches: true,
        seeds: None,
    },
    Check {
        name: "groups",
        what: "groups of three nodes in memory, on virtual time (`multi-raft/tests`)",
        // One of these tests measures the memory of idle nodes, over the real network.
        runs: &[GROUPS[0], GROUPS[1], GROUPS[2], "network-http/src/client/connect.rs"],
        programs: &[unit(MULTI, &[]), test(MULTI, "groups", &[])],
        limit: Duration::from_secs(60),
        searches: false,
        seeds: None,
    },
    Check {
        name: "simulate-groups",
        what: "nodes with several groups on virtual time, `simulate --groups --seeds 0..1000`, until the first violation",
        runs: GROUPS,
        programs: &[bin("simulate", &["--groups", "--seeds", "0..1000", "--threads", "1"])],
        limit: Duration::from_secs(600),
        searches: false,
        seeds: None,
    },
    Check {
        name: "log-store",
        what: "tests of `log-store`: power failures, damaged files, the real syncs, the conformance suite, changed input for its decoders",
        runs: &["log-store/", "adapters/src/system/"],
        programs: &[
            unit(LOG, &[]),
            test(LOG, "system_calls", &[]),
            test(LOG, "it", &[]),
            test(LOG, "hostile", &[]),
        ],
        limit: Duration::from_secs(300),
        searches: false,
        seeds: None,
    },
    Check {
        name: "sled",
        what: "tests of `storage-sled`: the conformance suite, crashes, damaged files, changed input for its decoders",
        runs: &["storage-sled/"],
        programs: &[unit(SLED, &[]), test(SLED, "hostile", &[]), test(SLED, "it", &[])],
        limit: Duration::from_secs(300),
        searches: false,
        seeds: None,
    },
    Check {
        name: "http",
        what: "tests of `network-http`: good and bad peers over real connections, changed input for its decoders",
        runs: &["network-http/"],
        programs: &[unit(HTTP, &[]), test(HTTP, "hostile", &[]), test(HTTP, "network", &[])],
        limit: Duration::from_secs(300),
        searches: false,
        seeds: None,
    },
    Check {
        name: "store",
        what: "tests of `tables`: beside a map, with power failures, damaged files and a full disk",
        runs: &["tables/"],
        programs: &[test(STORE, "it", &[])],
        limit: Duration::from_secs(120),
        searches: false,
        seeds: None,
    },
    seeds(
        "nodes",
        "`simulate-nodes --seeds 0..200`, until the first violation",
        Mode::Plain,
        &[nodes(&["--seeds", SEEDS])],
    ),
    seeds(
        "nodes-on-disk",
        "the same with `--on-disk`",
        Mode::OnDisk,
        &[nodes(&["--seeds", SEEDS, "--on-disk"])],
    ),
    seeds("nodes-plan", "the same with `--plan`", Mode::Plan, &[nodes(&["--seeds", SEEDS, "--plan"])]),
    seeds(
        "nodes-tables",
        "the same with `--tables`",
        Mode::Tables,
        &[nodes(&["--seeds", SEEDS, "--tables"])],
    ),
    seeds("nodes-moves", "the same with `--moves`", Mode::Moves, &[nodes(&["--seeds", SEEDS, "--moves"])]),
    Check {
        name: "stories",
        what: "the written stories of whole nodes, on virtual time (`tests/node-scenarios`)",
        runs: &[
            "adapters/src/plan.rs",
            "client/",
            "node/",
            "multi-raft/src/lifecycle/",
            "multi-raft/src/table.rs",
            "storage-sled/src/states.rs",
        ],
        programs: &[test(NODE_SCENARIOS, "nodes", &["::"])],
        limit: Duration::from_secs(1_200),
        searches: false,
        seeds: None,
    },
    Check {
        name: "meta",
        what: "`raft-meta` on virtual time: the hub of its watchers, what requests share, seeds of concurrent clients, then its other simulated tests",
        runs: &["raft-meta/", "node/src/state/disk/sharing.rs"],
        programs: &[
            unit(META, &["server::hub", "server::notices"]),
            test(META, "it", &["sharing::", "--skip", "main_thread"]),
            test(META, "it", &["--ignored", "simulated_clients"]),
            test(
                META,
                "it",
                &[
                    "users::",
                    "locks::",
                    "lists::",
                    "watches::",
                    "leases::",
                    "keys::",
                    "differ::",
                    "--include-ignored",
                    "--skip",
                    "beside_etcd",
                    "--skip",
                    "a_process",
                ],
            ),
        ],
        limit: Duration::from_secs(600),
        searches: false,
        seeds: None,
    },
    Check {
        name: "meta-ports",
        what: "a member of `raft-meta` is removed, among real processes",
        runs: &["raft-meta/src/program/"],
        programs: &[test(META, "it", &["a_removed_member_closes_its_port"])],
        limit: Duration::from_secs(300),
        searches: false,
        seeds: None,
    },
];

const fn seeds(name: &'static str, what: &'static str, mode: Mode, programs: &'static [Program]) -> Check {
    Check {
        name,
        what,
        runs: &[],
        programs,
        limit: Duration::from_secs(1_200),
        searches: false,
        seeds: Some(mode),
    }
}

const fn nodes(arguments: &'static [&'static str]) -> Program {
    Program { package: NODES, target: Target::Bin("simulate-nodes"), arguments }
}

const fn unit(package: &'static str, arguments: &'static [&'static str]) -> Program {
    Program { package, target: Target::Unit, arguments }
}

const fn test(package: &'static str, name: &'static str, arguments: &'static [&'static str]) -> Program {
    Program { package, target: Target::Test(name), arguments }
}

const fn bin(name: &'static str, arguments: &'static [&'static str]) -> Program {
    Program { package: TESTS, target: Target::Bin(name), arguments }
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// It noticed nothing.
    Passed {
        /// How long it took.
        seconds: f64,
    },
    /// It failed.
    Noticed {
        /// The time until the failure.
        seconds: f64,
        /// What failed.
        by: String,
    },
    /// It did not end.
    Hung {
        /// After how long it was ended.
        seconds: f64,
    },
    /// It was ended before it had searched everything.
    GaveUp {
        /// After how long.
        seconds: f64,
    },
}

impl Verdict {
    /// Whether the defect was noticed.
    pub fn is_caught(&self) -> bool {
        matches!(self, Verdict::Noticed { .. } | Verdict::Hung { .. })
    }

    /// With its time to a tenth of a second.
    pub(super) fn rounded(mut self) -> Self {
        let (Verdict::Passed { seconds }
        | Verdict::Noticed { seconds, .. }
        | Verdict::Hung { seconds }
        | Verdict::GaveUp { seconds }) = &mut self;
        *seconds = (*seconds * 10.0).round() / 10.0;
        self
    }
}

/// The programs that were built, by package, and kind and name of the target.
pub type Executables = BTreeMap<(String, String, String), Executable>;

/// Where a program is, and the directory in which cargo would run it.
#[derive(Clone, Debug)]
pub struct Executable {
    path: PathBuf,
    directory: PathBuf,
}

/// Packages that are named together whenever one of them is built, so that cargo builds what they have in
/// common with the same features, once.
const BUILT_TOGETHER: &[&[&str]] = &[
    &[ENGINE, ADAPTERS, REPLICATION, CORE, TESTS],
    &[MULTI],
    &[LOG, SLED, HTTP],
    &[STORE],
    &[NODES, NODE_SCENARIOS],
    &[META],
];

/// Cargo builds a package's binaries, with the same features, whenever it builds one of its integration
/// tests. This test is built to get the binaries.
const BESIDE_THE_PROGRAMS: &str = "it";

/// Builds what `checks` run.
///
/// # Errors
/// What cargo says, if it does not compile.
pub fn build(scratch: &Scratch, checks: &[&Check]) -> Result<Executables, String> {
    let mut executables = Executables::new();
    for packages in BUILT_TOGETHER {
        let programs = checks.iter().flat_map(|check| check.programs);
        let programs: Vec<_> = programs.filter(|program| packages.contains(&program.package)).collect();
        if !programs.is_empty() {
            executables.append(&mut build_together(scratch, packages, &programs)?);
        }
    }
    Ok(executables)
}

/// Checks that the code compiles with all defects in it. Reuses the compiled dependencies in `target`.
///
/// # Errors
/// What cargo says, if it does not.
pub fn compile(scratch: &Scratch, target: &Path) -> Result<(), String> {
    let mut cargo = cargo(scratch, target);
    cargo.args(["check", "--lib", "--locked", "--quiet"]);
    cargo.args(
        BUILT_TOGETHER.iter().flat_map(|packages| *packages).flat_map(|package| ["--package", package]),
    );
    let output = cargo.output().map_err(|error| format!("{cargo:?}: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn cargo(scratch: &Scratch, target: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(&scratch.workspace).env("CARGO_TARGET_DIR", target).stdin(Stdio::null());
    cargo
}

fn build_together(
    scratch: &Scratch,
    packages: &[&str],
    programs: &[&Program],
) -> Result<Executables, String> {
    let mut cargo = cargo(scratch, &scratch.target);
    if packages.contains(&NODES) {
        cargo.args(["build", "--profile", "simulation", "--bins"]);
        // Whole nodes use little of the other simulation, and it is built again for each defect.
        cargo.args(["--config", "profile.simulation.package.openraft-simulation.opt-level=0"]);
    } else {
        cargo.args(["test", "--no-run"]);
        if programs.iter().any(|program| matches!(program.target, Target::Unit)) {
            cargo.arg("--lib");
        }
    }
    let mut tests: BTreeSet<&str> = programs.iter().filter_map(|program| program.target.test()).collect();
    // That test is in another package.
    tests.retain(|test| !packages.contains(&NODES) || *test != BESIDE_THE_PROGRAMS);
    cargo.args(tests.iter().flat_map(|test| ["--test", test]));
    cargo.args(["--locked", "--message-format=json-render-diagnostics"]);
    cargo.args(packages.iter().flat_map(|package| ["--package", package]));
    let output = cargo.output().map_err(|error| format!("{cargo:?}: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(executables(&output.stdout))
}

/// Finds the built programs in cargo's JSON messages.
fn executables(messages: &[u8]) -> Executables {
    let mut executables = Executables::new();
    for line in messages.split(|byte| *byte == b'\n') {
        let Ok(message) = serde_json::from_slice::<serde_json::Value>(line) else { continue };
        let Some(path) = message["executable"].as_str() else { continue };
        let target = &message["target"];
        let words =
            [&message["manifest_path"], &target["kind"][0], &target["name"]].map(|word| word.as_str());
        let [Some(manifest), Some(kind), Some(name)] = words else { continue };
        let Some(package) = message["package_id"].as_str().and_then(package_name) else { continue };
        let directory = Path::new(manifest).parent().unwrap_or(Path::new(manifest)).to_owned();
        let key = (package.to_owned(), kind.to_owned(), name.to_owned());
        executables.insert(key, Executable { path: path.into(), directory });
    }
    executables
}

/// The name in cargo's id of a package: `…/directory#name@version`, or `…/name#version` if the directory has
/// the package's name.
fn package_name(id: &str) -> Option<&str> {
    let (path, rest) = id.rsplit_once('#')?;
    rest.split_once('@').map(|(name, _)| name).or_else(|| path.rsplit('/').next())
}

impl Check {
    /// Whether it runs code that the defect changes.
    pub fn concerns(&self, defect: &Defect) -> bool {
        let runs = |file: &str| self.runs.iter().any(|directory| file.starts_with(directory));
        (self.seeds.is_some() && self.seeds == defect.seeds)
            || defect.edits.iter().any(|edit| runs(&edit.file))
    }

    /// Runs the check with the defect of that number active. If it is a search, `search` limits its time. Its
    /// programs must have been built.
    ///
    /// # Errors
    /// If a program is missing or cannot be started.
    pub fn run(
        &self,
        executables: &Executables,
        in_force: Option<u32>,
        search: Duration,
    ) -> Result<Verdict, String> {
        let limit = if self.searches { search } else { self.limit };
        let (may_give_up, mut before) = (self.searches || self.seeds.is_some(), 0.0);
        for program in self.programs {
            let ended = program.run(executables, in_force, program.arguments, limit)?;
            let seconds = before + ended.after.as_secs_f64();
            match ended {
                Ended { passed: true, .. } => before = seconds,
                Ended { hung, ref output, .. } if may_give_up && (hung || out_of_memory(output)) => {
                    return Ok(Verdict::GaveUp { seconds });
                }
                Ended { hung: true, .. } => return Ok(Verdict::Hung { seconds }),
                Ended { output, .. } => {
                    return Ok(Verdict::Noticed { seconds, by: clue(program, &output) });
                }
            }
        }
        Ok(Verdict::Passed { seconds: before })
    }

    /// Runs seeds of whole nodes without a defect: the one that has failed with `verdict`, or all if that names none.
    ///
    /// # Errors
    /// If they fail too. Then `verdict` proves nothing.
    pub fn pass_without_defect(&self, executables: &Executables, verdict: &Verdict) -> Result<(), String> {
        let seed = match verdict {
            Verdict::Noticed { by, .. } => {
                by.strip_prefix("seed ").and_then(|it| it.split_once(':')?.0.parse().ok())
            }
            _ => None,
        };
        let seeds = seed.map_or(SEEDS.to_owned(), |seed: u64| format!("{seed}..{}", seed + 1));
        for program in self.programs {
            let arguments: Vec<&str> =
                program.arguments.iter().map(|it| if *it == SEEDS { &seeds } else { *it }).collect();
            let ended = program.run(executables, None, &arguments, self.limit)?;
            if !ended.passed {
                return Err(format!("with nothing planted: {}", clue(program, &ended.output)));
            }
        }
        Ok(())
    }
}

impl Program {
    fn run(
        &self,
        executables: &Executables,
        in_force: Option<u32>,
        arguments: &[&str],
        limit: Duration,
    ) -> Result<Ended, String> {
        let (kind, name) = match self.target {
            Target::Unit => ("lib", self.package.replace('-', "_")),
            Target::Test(name) => ("test", name.to_owned()),
            Target::Bin(name) => ("bin", name.to_owned()),
        };
        let key = (self.package.to_owned(), kind.to_owned(), name);
        let found = executables.get(&key).ok_or_else(|| format!("cargo has built no {key:?}"))?;
        let mut command = Command::new(&found.path);
        command.args(arguments).env("RUST_BACKTRACE", "0").current_dir(&found.directory);
        if let Some(number) = in_force {
            command.env(IN_FORCE, number.to_string());
        }
        let fails = if kind == "bin" { program_failed } else { test_failed };
        process::run(command, limit, fails)
    }
}

impl Target {
    /// The integration test that must be built to get this target.
    fn test(&self) -> Option<&'static str> {
        match self {
            Target::Unit => None,
            Target::Test(name) => Some(name),
            Target::Bin(_) => Some(BESIDE_THE_PROGRAMS),
        }
    }
}

fn test_failed(line: &str) -> bool {
    line.starts_with("test ") && line.ends_with(" ... FAILED")
}

/// Whether a line reports a panic, or a scope of the search that has a violation or misses an expected state.
fn program_failed(line: &str) -> bool {
    (line.starts_with("thread '") && line.contains(" panicked at "))
        || (line.starts_with("scope=") && (line.contains(" broken=") || line.contains(" missing=")))
}

/// Whether a program wanted more memory than it gets.
fn out_of_memory(output: &str) -> bool {
    output.lines().any(|line| line.starts_with("memory allocation of"))
}

/// A short description of a failure: the failed scenarios, the violated invariant, or the name of the test.
fn clue(program: &Program, output: &str) -> String {
    let lines = || output.lines().map(str::trim);
    let scenarios: Vec<&str> =
        lines().filter_map(|line| Some(line.split_once(" does not say what happens")?.0)).collect();
    let test =
        lines().filter(|line| test_failed(line)).find_map(|line| line.split(' ').nth(1)?.rsplit("::").next());
    let scope = lines().find(|line| line.starts_with("scope=") && program_failed(line)).and_then(|line| {
        let name = line.strip_prefix("scope=")?.split(' ').next()?;
        let what = line.find(" broken=").or_else(|| line.find(" missing="))?;
        Some(format!("{name}:{}", &line[what..]))
    });
    let broken = lines().find_map(|line| {
        line.split_once("BROKEN: ").map(|(_, what)| what).or(line.starts_with("broken by ").then_some(line))
    });
    let panic = lines().skip_while(|line| !line.contains(" panicked at ")).nth(1);
    let said = match (&program.target, program.arguments) {
        _ if !scenarios.is_empty() => Some(scenarios.join(" ")),
        (Target::Bin(_), _) | (_, ["world::"] | [_, EVERY_SCENARIO]) => {
            scope.or(broken.or(panic).or(test).map(str::to_owned))
        }
        _ => test.or(broken).or(panic).map(str::to_owned),
    };
    shortened(said.as_deref().unwrap_or(if out_of_memory(output) {
        "it wants all memory"
    } else {
        "it ended with an error"
    }))
}

/// The longest description of a failure, in characters.
const CLUE_MAX: usize = 160;

fn shortened(words: &str) -> String {
    match words.char_indices().nth(CLUE_MAX) {
        Some((end, _)) => format!("{}…", &words[..end]),
        None => words.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_is_named_after_its_directory_or_beside_it() {
        assert_eq!(package_name("path+file:///w/storage-sled#openraft-storage-sled@0.1.0"), Some(SLED));
        assert_eq!(package_name("path+file:///w/openraft-core#0.1.0"), Some("openraft-core"));
    }

    #[test]
    fn the_package_of_every_program_is_built() {
        for program in CHECKS.iter().flat_map(|check| check.programs) {
            assert!(BUILT_TOGETHER.concat().contains(&program.package), "{program:?}");
        }
    }
}
