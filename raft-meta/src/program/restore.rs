//! `restore` and `import`: the first directory of a new cluster, from a backup or from a snapshot of etcd.
//!
//! What is not a plain backup becomes one in a temporary file. The library restores that, so no member ever starts on a part.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use openraft_ctl::Restored;
use openraft_ctl::backup::{import_converted, restore_converted};
use openraft_ctl::exit::Failure;
use openraft_ctl::options::RestoreOptions;
use openraft_ctl::output::say;
use openraft_ctl::progress::Progress;
use openraft_ctl::recover::for_a_shell;
use openraft_node::{Backup, BackupOrigin, StateError};
use tempfile::{NamedTempFile, TempPath};
use tokio::task::block_in_place;

use super::directory::{check_target, take_over};
use super::options::USUAL_TOKEN;
use super::origin::record_import;
use crate::server::{APP_VERSION, BLOCK_BYTES, sealed_bytes};
use crate::store::{Amended, Import, Imported, amend};

pub(super) const BUMP: &str = "bump-revision";
const NOT_OF_ETCD: &str = "it is not an etcd-format snapshot from `etcdctl snapshot save`. For other \
    raft-meta backups, use `raft-meta restore`";
const NO_PIPE: &str =
    ". To check a snapshot from `etcdctl snapshot save`, pass its file name instead of a pipe";
const GONE_BACK: &str = "Revisions have gone backwards: restart every client that watches or keeps a cache, \
    or restore with --bump-revision.\n";

/// Adds `import`, and the flag that raises the revision.
pub(super) fn declare(program: Command) -> Command {
    let bump = Arg::new(BUMP).long(BUMP).value_name("REVISIONS").value_parser(clap::value_parser!(i64).range(1..)).help(
        "Raise the revision by this amount and mark all earlier revisions as compacted, which forces caching \
         clients to relist. Choose more than the number of lost writes, such as 1000000000",
    );
    let import = RestoreOptions::augment_args(Command::new("import"))
        .about(
            "Create the first member of a new cluster from an etcd snapshot, keeping its revisions, leases \
             and users",
        )
        .long_about(None)
        .mut_arg("file", |file| file.help("The file that `etcdctl snapshot save` wrote"))
        .mut_arg("name", |name| {
            name.help("The --initial-cluster-token of the new cluster [default: etcd-cluster]")
        });
    program.subcommand(import).mut_subcommands(|command| match command.get_name() {
        "restore" | "import" => command.arg(bump.clone()).mut_arg("data", |data| {
            data.alias("data-dir").help(
                "The new member's data directory. It may contain an installer's or etcd's files, but not a \
                 store",
            )
        }),
        // Only the first start knows the revision, and must not find the sum too great.
        "recover" => command.arg(
            bump.clone()
                .requires("new_cluster")
                .value_parser(clap::value_parser!(i64).range(1..=i64::MAX / 8)),
        ),
        _ => command,
    })
}

/// Adds `text` to what a command has said: on standard error, if standard output is JSON.
pub(super) fn say_beside(matches: &ArgMatches, text: &str) -> Result<(), Failure> {
    if !matches.get_flag("json") {
        return say(text);
    }
    eprint!("{text}");
    Ok(())
}

/// How to start a member that is alone in a new cluster.
pub(super) fn how_to_start(node: &Restored) -> String {
    let (data, address) = (for_a_shell(&node.data.display().to_string()), &node.address);
    format!(
        "Start it with\n  raft-meta --data-dir {data} --listen-peer-urls http://{address} --initial-cluster-state existing\n\
         and also pass its --name and client URLs. Add each other member with `etcdctl member add`, then\n\
         start it on an empty directory with --initial-cluster-state existing.\n"
    )
}

pub(super) async fn run(is_import: bool, matches: &ArgMatches) -> Result<(), Failure> {
    let options =
        RestoreOptions::from_arg_matches(matches).map_err(|error| Failure::Usage(error.to_string()))?;
    let (bump, name) = (matches.get_one::<i64>(BUMP).copied(), options.file().display().to_string());
    let file = if name == "-" { Path::new("/dev/stdin") } else { options.file() };
    let (data, verb) = (options.data(), if is_import { "imported" } else { "restored" });
    let refused = |error: StateError| Failure::error(format!("{name} cannot be {verb}: {error}"));
    let open =
        async |path: &Path| Backup::open(path).await.map_err(|error| Failure::error(error.to_string()));
    let goes_back = !is_import && bump.is_none() && data.is_some();
    data.map_or(Ok(()), check_target)?;
    let progress = Progress::begin(format_args!("reading {name}"));
    let is_piped = file.metadata().is_ok_and(|found| found.file_type().is_fifo());
    // A check of a plain backup reads it once, and must work where there is no room for a copy.
    let is_copied = is_piped && (is_import || data.is_some());
    let copy = is_copied.then(|| block_in_place(|| Temporary::copy_of(file, data)));
    let copy = copy.transpose().map_err(|error| refused(error.into()))?;
    let file = copy.as_ref().map_or(file, |it| &it.path);
    let (mut converted, may_expect_members) =
        match block_in_place(|| inspect(file)).map_err(|error| refused(error.into()))? {
            Some((file, true)) => {
                (Some(block_in_place(|| convert(file, is_import, data)).map_err(refused)?), false)
            }
            _ if is_import => return Err(refused(StateError::new(NOT_OF_ETCD))),
            Some((file, false)) => (block_in_place(|| unseal(file, data)).map_err(refused)?, data.is_some()),
            None => (None, false),
        };
    let backup = Backup::open(converted.as_ref().map_or(file, |it| &it.path)).await;
    let advice = if is_piped && !is_copied { NO_PIPE } else { "" };
    let mut backup = backup.map_err(|error| Failure::error(format!("{error}{advice}")))?;
    // Looking first spares most restores the room for another copy.
    let expects_members =
        || Ok(may_expect_members && backup.groups.is_empty() && rewrite(&backup, &mut io::sink(), None)? > 0);
    if bump.is_some() || block_in_place(expects_members).map_err(refused)? {
        let mut amended = Temporary::near(data).map_err(|error| refused(error.into()))?;
        block_in_place(|| rewrite(&backup, &mut amended.file, bump)).map_err(refused)?;
        backup = open(&converted.insert(amended).path).await?;
    }
    drop(progress);
    data.map_or(Ok(()), take_over)?;
    let imported = data.filter(|_| is_import).map(Path::to_owned);
    match is_import {
        true => import_converted(options, backup, how_to_start).await?,
        false => restore_converted(options, backup, how_to_start).await?,
    }
    if let Some(data) = imported {
        block_in_place(|| record_import(&data));
    }
    if goes_back { say_beside(matches, GONE_BACK) } else { Ok(()) }
}

/// A file that the library can open by a path. Where the system allows that, it has no name, so a process that is killed leaves no
/// copy of the data behind.
struct Temporary {
    file: File,
    path: PathBuf,
    _name: Option<TempPath>,
}

impl Temporary {
    /// It lies in or beside the new directory if it can: the usual place for temporary files may be small.
    fn near(data: Option<&Path>) -> io::Result<Self> {
        let beside = data.and_then(Path::parent).map(|parent| Path::new(".").join(parent));
        let others: Vec<PathBuf> = beside.into_iter().chain([std::env::temp_dir()]).collect();
        if let Some(unnamed) =
            data.into_iter().chain(others.iter().map(PathBuf::as_path)).find_map(Self::unnamed)
        {
            return Ok(unnamed);
        }
        let named = NamedTempFile::new_in(&others[0]).or_else(|_| NamedTempFile::new())?;
        let (file, name) = named.into_parts();
        Ok(Self { file, path: name.to_path_buf(), _name: Some(name) })
    }

    fn copy_of(pipe: &Path, data: Option<&Path>) -> io::Result<Self> {
        let mut copy = Self::near(data)?;
        io::copy(&mut File::open(pipe)?, &mut copy.file)?;
        Ok(copy)
    }

    fn unnamed(place: &Path) -> Option<Self> {
        let file = tempfile::tempfile_in(place).ok()?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        File::open(&path).is_ok().then_some(Self { file, path, _name: None })
    }
}

/// The file, if it is an ordinary one, and whether it is a database of etcd's kind.
fn inspect(path: &Path) -> io::Result<Option<(File, bool)>> {
    if !path.metadata()?.is_file() {
        return Ok(None);
    }
    let (mut file, mut first) = (File::open(path)?, Vec::new());
    (&file).take(20).read_to_end(&mut first)?;
    file.rewind()?;
    Ok(Some((file, Import::recognizes(&first))))
}

/// A backup with the content of a database. An import takes any for one of etcd, and so replaces no cluster.
fn convert(file: File, is_import: bool, data: Option<&Path>) -> Result<Temporary, StateError> {
    let bytes = sealed_bytes(&file)?.ok_or_else(|| {
        StateError::new(
            "it does not end with a valid checksum. It is truncated or corrupt, or it is a member's `db` \
             file, which may lack the latest writes: save it again with `etcdctl snapshot save`",
        )
    })?;
    let (mut import, mut key) = (Import::open(file, bytes)?, vec![0; 32]);
    let origin = match is_import {
        // Patroni leaves a member whose term is lower than one that it has seen.
        true => BackupOrigin::elsewhere(USUAL_TOKEN, import.term()?, APP_VERSION),
        false => import
            .origin()?
            .ok_or_else(|| StateError::new("it was written by etcd: use `raft-meta import`"))?,
    };
    getrandom::fill(&mut key)
        .map_err(|error| StateError::new(format!("cannot generate random numbers: {error}")))?;
    let (mut backup, mut found) = (Temporary::near(data)?, Imported::default());
    Backup::write_state_from(&origin, &mut backup.file, |out| {
        import.write(key.into(), out).map(|it| found = it)
    })?;
    let Imported { revision, versions, leases, users, roles, .. } = found;
    let authentication = if found.has_authentication { "on" } else { "off" };
    eprintln!(
        "revision: {revision}, history from: {}, key versions: {versions}, leases: {leases}, users: {users}, \
         roles: {roles}, authentication: {authentication}",
        found.compacted.max(1)
    );
    if found.is_marked_corrupt {
        eprintln!(
            "warning: etcd had raised the CORRUPT alarm, so its members may have diverged. This file holds \
             the data of only one of them"
        );
    }
    Ok(backup)
}

/// The backup inside a file of `etcdctl snapshot save` that has the old form. `None` if it is no such file.
fn unseal(mut file: File, data: Option<&Path>) -> Result<Option<Temporary>, StateError> {
    let Some(last_block) = sealed_bytes(&file)?.and_then(|bytes| bytes.checked_sub(BLOCK_BYTES)) else {
        return Ok(None);
    };
    // A backup ends with a line of text.
    let mut block = [0; BLOCK_BYTES as usize];
    file.read_exact_at(&mut block, last_block)?;
    let bytes = last_block + block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
    let mut backup = Temporary::near(data)?;
    file.rewind()?;
    io::copy(&mut file.take(bytes), &mut backup.file)?;
    Ok(Some(backup))
}

/// Writes `backup` with its revision raised by `bump`, and without the members that were added and have never started: they belong
/// to the old cluster. Returns how many these are.
fn rewrite(backup: &Backup, out: &mut dyn Write, bump: Option<i64>) -> Result<usize, StateError> {
    let mut amended = Amended::default();
    backup.rewrite_state(out, |old, new| {
        amend(old, new, bump, |member| member.peer_urls.is_empty()).map(|it| amended = it)
    })?;
    if bump.is_some() {
        eprintln!(
            "raised the revision to {} and marked all earlier revisions as compacted",
            amended.revision
        );
    }
    Ok(amended.dropped_members)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_file_has_a_path_but_no_name_that_a_kill_could_leave() {
        let dir = tempfile::tempdir().unwrap();
        let mut temporary = Temporary::near(Some(&dir.path().join("new"))).unwrap();
        temporary.file.write_all(b"data").unwrap();
        assert_eq!(std::fs::read(&temporary.path).unwrap(), b"data");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
