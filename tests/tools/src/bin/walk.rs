//! Walks README and guide from a fresh clone of this checkout: runs every command and program on them and
//! compares what comes out. A failure names page, line and command.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::error::Error;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use openraft_tests::chaos::program::UNOPTIMIZED;
use openraft_tests::walk::page::{Step, steps};
use openraft_tests::walk::pages;
use openraft_tests::walk::walker::Walker;
use tokio::signal::unix::{SignalKind, signal};

/// How long a new user should need for the pages, without compiling.
const BUDGET: Duration = Duration::from_secs(180);
/// The page with the `Cargo.toml` that is also used for the programs on other pages.
const GUIDE: &str = "docs/getting-started.md";

/// Walks README and guide from a fresh clone of the checkout that it is started in.
#[derive(Parser)]
struct Arguments {
    /// Only these pages.
    pages: Vec<String>,
    /// Keep the clone and the files of the walk.
    #[arg(long)]
    keep: bool,
    /// Take the workspace's programs from this directory instead of compiling them in the clone, and give the
    /// reader's own packages one set of features. The library is then compiled once instead of three times.
    #[arg(long, value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // Dropping the walk ends all its processes, also after an interrupt.
    let outcome = tokio::select! {
        biased;
        () = termination_signal() => Err("interrupted".into()),
        outcome = walk(&arguments) => outcome,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("walk: FAILED\n{error}");
            ExitCode::FAILURE
        }
    }
}

async fn termination_signal() {
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

async fn walk(arguments: &Arguments) -> Result<(), Box<dyn Error>> {
    let checkout = PathBuf::from(git(Path::new("."), &["rev-parse", "--show-toplevel"])?);
    let target = match std::env::var_os("CARGO_TARGET_DIR") {
        Some(target) => std::path::absolute(target)?,
        None => checkout.join("target"),
    }
    .join(UNOPTIMIZED);
    let begun = Instant::now();
    let scratch = ScratchDir::new(&target, arguments.keep)?;
    scratch.compile_fast()?;
    let clone = scratch.path.join("openraft");
    git(&checkout, &["clone", "--quiet", &checkout.display().to_string(), &clone.display().to_string()])?;
    println!("walk: a fresh clone in {} after {:.1} s", clone.display(), begun.elapsed().as_secs_f64());
    let changed = git(&checkout, &["status", "--porcelain", "--untracked-files=no"])?;
    if !changed.is_empty() {
        println!("walk: NOT in the clone, because not committed:\n{changed}");
    }
    pages::check_all_listed(&clone)?;
    pages::check_prose(&clone)?;
    let guide = steps(GUIDE, &pages::read(&clone, GUIDE)?)?;
    let manifest = guide.iter().find_map(|step| match step {
        Step::File { path, text, .. } if path.ends_with("Cargo.toml") => Some(text.clone()),
        _ => None,
    });
    // The clone's own crates are compiled again; what they depend on is shared with earlier walks.
    let mut walker = Walker::new(&scratch.path, &clone, manifest, Some(clone.join("Cargo.lock")))
        .with_variable("CARGO_TARGET_DIR", &target);
    if let Some(programs) = &arguments.programs {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let directories = || std::env::split_paths(&path);
        let cargo = directories().map(|directory| directory.join("cargo")).find(|cargo| cargo.is_file());
        let path = std::env::join_paths([scratch.wrap_cargo()?].into_iter().chain(directories()))?;
        walker = walker
            .with_variable("WALK_CARGO", cargo.ok_or("cargo is not on the PATH")?)
            .with_variable("WALK_PROGRAMS", std::path::absolute(programs)?)
            .with_variable("PATH", path);
    }
    for page in pages::WALKED {
        if !arguments.pages.is_empty() && !arguments.pages.iter().any(|wanted| wanted == page) {
            continue;
        }
        let tally = walker.walk(page, &steps(page, &pages::read(&clone, page)?)?).await?;
        println!(
            "walk: {page}: {} commands, {} files, {} lines as shown",
            tally.commands, tally.files, tally.shown
        );
    }
    let (compiling, rest) = walker.times();
    println!(
        "walk: all as the pages say; {:.0} s of compiling, {:.0} s without, of which {} s are allowed{}",
        compiling.as_secs_f64(),
        rest.as_secs_f64(),
        BUDGET.as_secs(),
        if rest > BUDGET { ": TOO LONG for a newcomer" } else { "" }
    );
    Ok(())
}

/// The profile of the workspace, for the packages beside the clone too. So their dependencies are compiled
/// only once.
const PROFILE: &str = "[profile.dev]
debug = false
lto = \"off\"
incremental = false
codegen-units = 4
";

/// The walk's temporary directory. Its name is always the same, so that the target directory does not grow
/// with each walk.
struct ScratchDir {
    path: PathBuf,
    keep: bool,
}

impl ScratchDir {
    fn new(target: &Path, keep: bool) -> Result<Self, Box<dyn Error>> {
        let name: String = target.display().to_string().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let path = std::env::temp_dir().join(format!("walk{name}"));
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(format!("{} cannot be emptied: {error}", path.display()).into());
            }
            _ => std::fs::create_dir_all(&path)?,
        }
        Ok(Self { path, keep })
    }

    /// Sets [`PROFILE`] for every package below this directory.
    fn compile_fast(&self) -> std::io::Result<()> {
        let directory = self.path.join(".cargo");
        std::fs::create_dir_all(&directory)?;
        std::fs::write(directory.join("config.toml"), PROFILE)
    }

    /// Returns a directory with the `cargo` that `--programs` uses.
    fn wrap_cargo(&self) -> std::io::Result<PathBuf> {
        let directory = self.path.join("bin");
        std::fs::create_dir_all(&directory)?;
        std::fs::write(directory.join("cargo"), include_str!("../walk/cargo.sh"))?;
        std::fs::set_permissions(directory.join("cargo"), Permissions::from_mode(0o755))?;
        Ok(directory)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if self.keep {
            println!("walk: kept {}", self.path.display());
        } else {
            let _ = std::fs::remove_dir_all(&self.path); // What is left lies in the directory for temporary files.
        }
    }
}

fn git(directory: &Path, arguments: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = Command::new("git").args(arguments).current_dir(directory).output();
    let output = output.map_err(|error| format!("git cannot be run: {error}"))?;
    if !output.status.success() {
        let words = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(format!("git {}: {words}", arguments.join(" ")).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}
