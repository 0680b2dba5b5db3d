//! Upgrades a cluster of `raft-kv` or `lock-service` from one release to another and back, one node at a time, under load, and
//! judges what clients saw.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use openraft_tests::chaos::program;
use openraft_tests::upgrade::{Settings, Story, run};

/// Starts three nodes of one release on loopback, replaces them one by one by those of another, back, and
/// forth again; then raises the version of the cluster. Without `go-back`, the first release must then be
/// refused. On the way, the cluster changes to TLS and back. Exit codes: 0 if nothing was lost, refused or
/// out of order; 1 if something was; 2 if it could not be run.
#[derive(Parser)]
struct Arguments {
    /// What is done. The description above is that of the first story.
    #[arg(long, value_enum, default_value_t)]
    story: Story,
    /// The release to begin with: the path of the story's program, or a revision of this repository, which is
    /// built.
    #[arg(long, default_value = "8b7edf21")]
    from: String,
    /// The release to go to, in the same form, or `next-release`: this workspace with a made-up message,
    /// entry and file format, which must not be used before the version of the cluster allows it. Without it,
    /// the program of this workspace.
    #[arg(long)]
    to: Option<String>,
    /// How long there is load in each phase, at least, in seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(3..=100_000))]
    seconds: u64,
    /// How many clients there are.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(2..=1_000))]
    clients: u64,
    /// Keep data, logs and histories. They are kept too if something is wrong.
    #[arg(long)]
    keep: bool,
    /// Only build these programs of a revision, and print the directory that has them.
    #[arg(long, num_args = 2.., value_names = ["REVISION", "PROGRAM"], exclusive = true)]
    build: Vec<String>,
    /// Only build the program `graph` of this revision, and print its path. `--build` replaces it.
    #[arg(long, value_name = "REVISION", exclusive = true, hide = true)]
    print_graph: Option<String>,
}

fn main() -> ExitCode {
    match upgrade(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("upgrade: {reason}");
            ExitCode::from(2)
        }
    }
}

fn upgrade(arguments: &Arguments) -> Result<bool, String> {
    if let [revision, names @ ..] = &arguments.build.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        println!("{}", program::build_revision(revision, names)?.display());
        return Ok(true);
    }
    if let Some(revision) = &arguments.print_graph {
        println!("{}", program::find("graph", revision)?.display());
        return Ok(true);
    }
    let name = arguments.story.program();
    let from = program::find(name, &arguments.from)?;
    let to = arguments.to.as_ref().map_or_else(|| program::build(name), |to| program::find(name, to))?;
    let dir: PathBuf = std::env::temp_dir().join(format!("raft-upgrade-{}", std::process::id()));
    println!("upgrade: from {} to {}", from.display(), to.display());
    let (seconds, clients) = (arguments.seconds, arguments.clients);
    let result = run(&Settings { story: arguments.story, from, to, dir: dir.clone(), seconds, clients });
    if arguments.keep || !matches!(result, Ok(true)) {
        eprintln!("upgrade: kept {}", dir.display());
    } else {
        let _ = std::fs::remove_dir_all(&dir); // What is left lies in the directory for temporary files.
    }
    result
}
