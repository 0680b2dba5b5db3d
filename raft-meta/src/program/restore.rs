//! `restore` and `import`, which create the first directory of a new cluster from a backup or an etcd snapshot.
//!
//! The library loads the data straight into the tables, and no member can start on them before the file's
//! checksum is verified.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use openraft_ctl::Restored;
use openraft_ctl::backup::{read_into, show_import, show_restore};
use openraft_ctl::exit::Failure;
use openraft_ctl::options::RestoreOptions;
use openraft_ctl::output::say;
use openraft_ctl::progress::Progress;
use openraft_ctl::recover::for_a_shell;
use openraft_node::{Backup, BackupError, Opening, Restore, StateError, StateOpener};
use tempfile::{NamedTempFile, TempPath};
use tokio::task::block_in_place;

use super::database_file::DatabaseFile;
use super::directory::{check_target, has_store, taking_over};
use super::etcd_files::EtcdFiles;
use super::flags::{OMIT_MARKER, OMIT_MARKER_HELP};
use super::origin::{Origin, record};
use crate::server::{BLOCK_BYTES, Settings, sealed_bytes};
use crate::store::{Amendment, Import, Store, raise_revision};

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
    let omit_marker =
        Arg::new(OMIT_MARKER).long(OMIT_MARKER).action(ArgAction::SetTrue).help(OMIT_MARKER_HELP);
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
        "restore" | "import" => command.arg(bump.clone()).arg(omit_marker.clone()).mut_arg("data", |data| {
            data.alias("data-dir").help(
                "The new member's data directory. It may contain an installer's or etcd's files, but not a \
                 store",
            )
        }),
        // The revision is not known until the first start, so limit the amount to keep the sum in range.
        "recover" => command.arg(
            bump.clone()
                .requires("new_cluster")
                .value_parser(clap::value_parser!(i64).range(1..=i64::MAX / 8)),
        ),
        _ => command,
    })
}

/// Prints `text` after a command's output. It goes to standard error if standard output is JSON.
pub(super) fn print_notice(matches: &ArgMatches, text: &str) -> Result<(), Failure> {
    if !matches.get_flag("json") {
        return say(text);
    }
    eprint!("{text}");
    Ok(())
}

/// How to start a member that is alone in a new cluster. Neither a backup nor a directory records whether the members used
/// TLS, so this gives both commands.
pub(super) fn how_to_start(node: &Restored) -> String {
    let data = for_a_shell(&node.data.display().to_string());
    let command = |scheme: &str| {
        let url = for_a_shell(&format!("{scheme}://{}", node.address));
        format!("raft-meta --data-dir {data} --listen-peer-urls {url} --initial-cluster-state existing")
    };
    let plain = command("http");
    let encrypted = command("https");
    format!(
        "Start it with\n  {plain}\n\
         or, if the members use TLS with each other, with their --peer-* flags and\n  {encrypted}\n\
         Also pass its --name and client URLs. Add each other member with `etcdctl member add`, then\n\
         start it on an empty directory with --initial-cluster-state existing.\n"
    )
}

pub(super) async fn run(is_import: bool, matches: &ArgMatches) -> Result<(), Failure> {
    let options =
        RestoreOptions::from_arg_matches(matches).map_err(|error| Failure::Usage(error.to_string()))?;
    let bump = matches.get_one::<i64>(BUMP).copied();
    let data = options.data().map(Path::to_owned);
    if let Some(data) = &data {
        check_target(data)?;
    }
    let input = Input { name: options.file(), data: data.as_deref(), is_import, is_bumped: bump.is_some() };
    let source = block_in_place(|| input.open()).map_err(|error| input.refused(error))?;
    let amendment = Arc::new(Amendment { bump, ..Amendment::default() });
    let backup = match options.restore().zip(data.as_deref()) {
        Some((restore, data)) => {
            let restoring = input.restore(source, restore.into_states(&opener(amendment.clone())));
            marking(data, matches.get_flag(OMIT_MARKER), taking_over(data, restoring)).await?
        }
        None => input.check(source, &amendment).await?,
    };
    if is_import && let Some(data) = &data {
        block_in_place(|| record(data, Origin::Imported));
    }
    if bump.is_some() {
        let revision = amendment.revision.load(Relaxed);
        eprintln!("raised the revision to {revision} and marked all earlier revisions as compacted");
    }
    match is_import {
        true => show_import(options, backup, how_to_start)?,
        false => show_restore(options, backup, how_to_start)?,
    }
    let goes_back = !is_import && bump.is_none() && data.is_some();
    if goes_back { print_notice(matches, GONE_BACK) } else { Ok(()) }
}

/// Runs `restore`, and leaves the marker if it succeeds.
///
/// A member that finds a store without the marker moves etcd's log at once, which ends the way back. So beside a log, where it
/// has no effect yet, the marker comes first.
async fn marking(
    data: &Path,
    omits_marker: bool,
    restore: impl Future<Output = Result<Backup, Failure>>,
) -> Result<Backup, Failure> {
    let files = EtcdFiles::of(data);
    let marks_first = !omits_marker && files.has_log() && !files.has_marker();
    if marks_first {
        block_in_place(|| mark_directory(data, false));
    }
    let restored = restore.await;
    if restored.is_ok() {
        block_in_place(|| mark_directory(data, omits_marker));
    } else if marks_first && !has_store(data) {
        block_in_place(|| mark_directory(data, true));
    }
    restored
}

/// A failure is only a warning. The member tries again when it starts.
fn mark_directory(data: &Path, omits_marker: bool) {
    let files = EtcdFiles::of(data);
    let marked = if omits_marker { files.omit_marker() } else { files.write_marker() };
    if let Err(error) = marked {
        eprintln!("warning: {} cannot be changed: {error}", files.path().display());
    }
}

fn opener(amendment: Arc<Amendment>) -> StateOpener {
    StateOpener::new(move |opening: &Opening| {
        let store = Store::open(opening, Settings::default().cache_bytes, None)?;
        Ok(if opening.group == 0 { store.with_amendment(amendment.clone()) } else { store })
    })
}

/// The file that the operator has named.
struct Input<'a> {
    name: &'a Path,
    /// The new directory, unless the file is only checked.
    data: Option<&'a Path>,
    is_import: bool,
    is_bumped: bool,
}

/// The kind of file that the input turned out to be.
enum Source {
    Database(Box<DatabaseFile>),
    /// A backup in the library's format, and the temporary file that keeps its path valid, if any.
    Backup(PathBuf, Option<Temporary>),
}

impl Input<'_> {
    fn refused(&self, error: impl std::fmt::Display) -> Failure {
        let verb = if self.is_import { "imported" } else { "restored" };
        Failure::error(format!("{} cannot be {verb}: {error}", self.name.display()))
    }

    fn path(&self) -> &Path {
        if self.name.as_os_str() == "-" { Path::new("/dev/stdin") } else { self.name }
    }

    fn is_piped(&self) -> bool {
        self.path().metadata().is_ok_and(|found| found.file_type().is_fifo())
    }

    fn open(&self) -> Result<Source, StateError> {
        let _progress = Progress::begin(format_args!("reading {}", self.name.display()));
        // Checking a plain backup reads it only once, and must work without free space for a copy.
        let is_copied = self.is_piped() && (self.is_import || self.is_bumped || self.data.is_some());
        let mut copy = is_copied.then(|| Temporary::copy_of(self.path(), self.data)).transpose()?;
        match inspect(copy.as_ref().map_or(self.path(), |copy| &copy.path))? {
            Some((file, true)) => {
                return Ok(Source::Database(DatabaseFile::open(file, self.is_import)?.into()));
            }
            _ if self.is_import => return Err(StateError::new(NOT_OF_ETCD)),
            Some((file, false)) => copy = unseal(file, self.data)?.or(copy),
            None => {}
        }
        Ok(Source::Backup(copy.as_ref().map_or(self.path(), |copy| &copy.path).to_owned(), copy))
    }

    async fn restore(&self, source: Source, restore: Restore) -> Result<Backup, Failure> {
        match source {
            Source::Backup(path, _copy) => read_into(restore, &path).await,
            Source::Database(database) => {
                let origin = database.origin.clone();
                let progress = self.progress(&database);
                restore.write_state(&origin, move |out| database.write(out, progress)).await.map_err(
                    |error| match error {
                        BackupError::State { reason } => self.refused(reason),
                        error => Failure::error(error.to_string()),
                    },
                )
            }
        }
    }

    /// Verifies the file, and that its revision can be raised as requested.
    async fn check(&self, source: Source, amendment: &Amendment) -> Result<Backup, Failure> {
        let (path, _copy) = match source {
            Source::Backup(path, copy) => (path, copy),
            Source::Database(database) => {
                let converted =
                    block_in_place(|| self.convert(*database)).map_err(|error| self.refused(error))?;
                (converted.path.clone(), Some(converted))
            }
        };
        let _progress = Progress::begin(format_args!("checking {}", self.name.display()));
        let advice = if self.is_piped() && !self.is_import && !self.is_bumped { NO_PIPE } else { "" };
        let backup = Backup::open(path).await.map_err(|error| Failure::error(format!("{error}{advice}")))?;
        if let Some(by) = amendment.bump {
            let raise = |old: &mut dyn Read, new: &mut dyn io::Write| {
                raise_revision(old, new, by).map(|revision| amendment.revision.store(revision, Relaxed))
            };
            block_in_place(|| backup.rewrite_state(&mut io::sink(), raise))
                .map_err(|error| self.refused(error))?;
        }
        Ok(backup)
    }

    /// Converts a database to a temporary backup.
    fn convert(&self, database: DatabaseFile) -> Result<Temporary, StateError> {
        let mut backup = Temporary::near(None)?;
        let origin = database.origin.clone();
        let progress = self.progress(&database);
        Backup::write_state_from(&origin, &mut backup.file, |out| database.write(out, progress))?;
        Ok(backup)
    }

    fn progress(&self, database: &DatabaseFile) -> Progress {
        Progress::begin(format_args!("reading {}", self.name.display())).of_total(Some(database.bytes))
    }
}

/// A temporary file that the library can open by path. Where the system allows it, the file is unnamed, so
/// that a killed process leaves no copy of the data behind.
struct Temporary {
    file: File,
    path: PathBuf,
    _name: Option<TempPath>,
}

impl Temporary {
    /// Creates the file in or beside the new directory if possible, because the system's temporary directory may
    /// be small.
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

/// Opens `path` if it is a regular file. Also returns whether it is an etcd database.
fn inspect(path: &Path) -> io::Result<Option<(File, bool)>> {
    if !path.metadata()?.is_file() {
        return Ok(None);
    }
    let mut file = File::open(path)?;
    let mut first = Vec::new();
    (&file).take(20).read_to_end(&mut first)?;
    file.rewind()?;
    Ok(Some((file, Import::recognizes(&first))))
}

/// Extracts the backup from an old-format file of `etcdctl snapshot save`. Returns `None` for any other file.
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;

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
