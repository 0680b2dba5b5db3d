//! Where the programs come from: this workspace, or a revision of its history.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::shell;

/// Builds the program `name` in the profile and the target directory of this program.
///
/// # Errors
/// If cargo cannot be run, or the build fails.
pub fn build(name: &str) -> Result<PathBuf, String> {
    let me = std::env::current_exe().map_err(|e| format!("this program has no path: {e}"))?;
    let profile = me.parent().ok_or("this program is in no directory")?;
    let target = profile.parent().ok_or("this program is in no target directory")?;
    let release: &[&str] = if profile.ends_with("release") { &["--release"] } else { &[] };
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../Cargo.toml");
    let status = Command::new("cargo")
        .args(["build", "--quiet", "--locked", "--package", package_of(name), "--manifest-path"])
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

/// The program `name` that `given` stands for: its path; a revision of this repository; or [`NEXT_RELEASE`],
/// which is this workspace with a made-up addition of every kind. What is built is not optimized, and kept in
/// this program's target directory.
///
/// # Errors
/// If it is none of them, or cannot be built.
pub fn find(name: &str, given: &str) -> Result<PathBuf, String> {
    if Path::new(given).is_file() {
        return std::path::absolute(given).map_err(|e| e.to_string());
    }
    Ok(build_revision(given, &[name])?.join(name))
}

/// Builds these programs of a revision or of [`NEXT_RELEASE`], and returns the directory that has them. One
/// call of cargo builds all, so that they share the library.
///
/// # Errors
/// If there is no such revision, or it cannot be built.
pub fn build_revision(revision: &str, names: &[&str]) -> Result<PathBuf, String> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let me = std::env::current_exe().map_err(|e| format!("this program has no path: {e}"))?;
    let target = me.ancestors().nth(2).ok_or("this program is in no target directory")?;
    let place = target.join("revisions");
    if revision == NEXT_RELEASE {
        return build_in(names, target, &repository, place.join(revision), &["--features", NEXT_RELEASE]);
    }
    let git =
        |arguments: &[&str]| shell::output(Command::new("git").arg("-C").arg(&repository).args(arguments));
    let commit = git(&["rev-parse", "--verify", "--end-of-options", &format!("{revision}^{{commit}}")])
        .map_err(|error| format!("{revision} is no program and no revision: {error}"))?;
    let commit = commit.trim();
    let programs = place.join(format!("programs-{commit}"));
    if names.iter().all(|name| programs.join(name).is_file()) {
        return Ok(programs);
    }
    let clone = place.join(commit);
    let path = clone.to_string_lossy();
    if !clone.join(".git").exists() {
        git(&["clone", "--quiet", "--no-checkout", ".", &path])?;
    }
    shell::output(Command::new("git").args(["-C", &path, "checkout", "--quiet", "--force", commit]))?;
    build_in(names, target, &clone, programs, &[])
}

/// The directory below `target` for builds without optimization. They share their compiled dependencies.
pub const UNOPTIMIZED: &str = "unoptimized";

/// The package that has the program `name`.
fn package_of(name: &str) -> &str {
    match name {
        "graph" => "graph-partitions",
        "raftctl" => "openraft-ctl",
        name => name,
    }
}

/// Builds programs of the workspace at `source`, and copies them into the directory `programs`.
fn build_in(
    names: &[&str],
    target: &Path,
    source: &Path,
    programs: PathBuf,
    options: &[&str],
) -> Result<PathBuf, String> {
    let (target, what) = (target.join(UNOPTIMIZED), format!("{} of {}", names.join(", "), source.display()));
    std::fs::create_dir_all(&programs)
        .map_err(|error| format!("{} cannot be made: {error}", programs.display()))?;
    eprintln!("building {what} in {}", target.display());
    let build = Command::new("cargo")
        .args(["build", "--quiet", "--locked", "--target-dir"])
        .arg(&target)
        .args(names.iter().flat_map(|name| ["--package", package_of(name)]))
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
        Ok(status) => return Err(format!("{what} cannot be built: cargo ended with {status}")),
        Err(error) => {
            return Err(format!("cargo cannot be run: {error}; give the path of a program instead"));
        }
    }
    for name in names {
        // A program that is there counts as whole, so it gets its name last.
        let (part, program) = (programs.join(format!("{name}.part")), programs.join(name));
        std::fs::copy(target.join("debug").join(name), &part)
            .and_then(|_| std::fs::rename(&part, &program))
            .map_err(|error| format!("{} cannot be written: {error}", program.display()))?;
    }
    Ok(programs)
}
