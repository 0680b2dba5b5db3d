//! Where the programs come from: this workspace, or for `raft-kv` also a revision of its history.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::shell;

/// Builds `raft-kv` in the profile and the target directory of this program.
///
/// # Errors
/// If cargo cannot be run, or the build fails.
pub fn build() -> Result<PathBuf, String> {
    build_program("raft-kv", "raft-kv")
}

/// Like [`build`], for the program `name` of `package`.
///
/// # Errors
/// If cargo cannot be run, or the build fails.
pub fn build_program(package: &str, name: &str) -> Result<PathBuf, String> {
    let me = std::env::current_exe().map_err(|e| format!("this program has no path: {e}"))?;
    let profile = me.parent().ok_or("this program is in no directory")?;
    let target = profile.parent().ok_or("this program is in no target directory")?;
    let release: &[&str] = if profile.ends_with("release") { &["--release"] } else { &[] };
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml");
    let status = Command::new("cargo")
        .args(["build", "--quiet", "--locked", "--package", package, "--manifest-path"])
        .arg(workspace)
        .arg("--target-dir")
        .arg(target)
        .args(release)
        .status()
        .map_err(|e| format!("cargo cannot be run: {e}; give --{name} the path of the program"))?;
    if !status.success() {
        return Err(format!("{name} cannot be built"));
    }
    Ok(profile.join(name))
}

/// The name of the made-up next release, for [`find`].
pub const NEXT_RELEASE: &str = "next-release";

/// The program that `given` names: its path; a revision of this repository; or [`NEXT_RELEASE`], which is
/// this workspace with a made-up addition of every kind. What is built is not optimized, and kept in this
/// program's target directory.
///
/// # Errors
/// If it is none of them, or cannot be built.
pub fn find(given: &str) -> Result<PathBuf, String> {
    find_of(["raft-kv"; 2], given)
}

/// The package and the name of the program `graph`.
pub const GRAPH: [&str; 2] = ["graph-partitions", "graph"];

/// Like [`find`], for the program with this package and name.
///
/// # Errors
/// Like [`find`].
pub fn find_of(which: [&str; 2], given: &str) -> Result<PathBuf, String> {
    if Path::new(given).is_file() {
        return std::path::absolute(given).map_err(|e| e.to_string());
    }
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let me = std::env::current_exe().map_err(|e| format!("this program has no path: {e}"))?;
    let target = me.ancestors().nth(2).ok_or("this program is in no target directory")?;
    let place = target.join("revisions");
    if given == NEXT_RELEASE {
        return build_in(which, &place, &repository, given, &["--features", NEXT_RELEASE]);
    }
    let git =
        |arguments: &[&str]| shell::output(Command::new("git").arg("-C").arg(&repository).args(arguments));
    let commit = git(&["rev-parse", "--verify", "--end-of-options", &format!("{given}^{{commit}}")])
        .map_err(|error| format!("{given} is no program and no revision: {error}"))?;
    let commit = commit.trim();
    let program = place.join(format!("{}-{commit}", which[1]));
    if program.is_file() {
        return Ok(program);
    }
    let clone = place.join(commit);
    let path = clone.to_string_lossy();
    if !clone.join(".git").exists() {
        git(&["clone", "--quiet", "--no-checkout", ".", &path])?;
    }
    shell::output(Command::new("git").args(["-C", &path, "checkout", "--quiet", "--force", commit]))?;
    build_in(which, &place, &clone, commit, &[])
}

/// The directory below `target` for builds without optimization. They share their compiled dependencies.
pub const UNOPTIMIZED: &str = "unoptimized";

/// Builds a program of the workspace at `source` and keeps it in `place` under `name`.
fn build_in(
    [package, binary]: [&str; 2],
    place: &Path,
    source: &Path,
    name: &str,
    options: &[&str],
) -> Result<PathBuf, String> {
    let target = place.with_file_name(UNOPTIMIZED);
    std::fs::create_dir_all(place).map_err(|error| format!("{} cannot be made: {error}", place.display()))?;
    eprintln!("{binary} of {name} is built in {}", target.display());
    let build = Command::new("cargo")
        .args(["build", "--quiet", "--locked", "--package", package, "--target-dir"])
        .arg(&target)
        .args(["--config", "profile.dev.package.'*'.opt-level=0"])
        .args(options)
        .current_dir(source)
        .envs([
            ("CARGO_PROFILE_DEV_OPT_LEVEL", "0"),
            ("CARGO_PROFILE_DEV_DEBUG", "false"),
            ("CARGO_PROFILE_DEV_LTO", "off"),
            ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "4"),
            ("CARGO_INCREMENTAL", "0"),
        ])
        .status();
    match build {
        Ok(status) if status.success() => {}
        Ok(status) => return Err(format!("{binary} of {name} cannot be built: cargo ended with {status}")),
        Err(error) => {
            return Err(format!("cargo cannot be run: {error}; give the path of a program instead"));
        }
    }
    let program = place.join(format!("{binary}-{name}"));
    std::fs::copy(target.join("debug").join(binary), &program)
        .map_err(|error| format!("{} cannot be written: {error}", program.display()))?;
    Ok(program)
}
