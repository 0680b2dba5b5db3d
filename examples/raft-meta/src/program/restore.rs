//! `restore` and `import`: the first directory of a new cluster, from a backup or from a snapshot of etcd.
//!
//! What is not a plain backup becomes one in a temporary file. The library restores that, so no member ever starts on a part.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use openraft_ctl::Restored;
use openraft_ctl::backup::{restore, restore_converted};
use openraft_ctl::exit::Failure;
use openraft_ctl::options::RestoreOptions;
use openraft_ctl::output::say;
use openraft_ctl::progress::Progress;
use openraft_node::{Backup, StateError};
use tempfile::NamedTempFile;
use tokio::task::block_in_place;

use super::options::USUAL_TOKEN;
use crate::server::{BLOCK_BYTES, sealed_bytes};
use crate::store::{Import, Imported, raise_revision};

pub(super) const BUMP: &str = "bump-revision";
const GONE_BACK: &str = "Revisions have gone back: restart every client that watches or keeps a cache, or restore with --bump-revision.\n";

/// Adds `import`, and the flag that raises the revision.
pub(super) fn declare(program: Command) -> Command {
    let bump = Arg::new(BUMP).long(BUMP).value_name("REVISIONS").value_parser(clap::value_parser!(i64).range(1..)).help(
        "Raise the revision by so many, and mark all earlier ones as compacted. Clients that keep a cache then list again. \
         Give more than the writes that are lost, such as 1000000000",
    );
    let import = RestoreOptions::augment_args(Command::new("import"))
        .about("Make the first member of a new cluster from a snapshot of etcd, with its revisions, leases and users")
        .mut_arg("file", |file| file.help("The file that `etcdctl snapshot save` wrote"))
        .mut_arg("name", |name| name.help("The --initial-cluster-token of the new cluster [default: etcd-cluster]"));
    program.subcommand(import).mut_subcommands(|command| match command.get_name() {
        "restore" | "import" => command.arg(bump.clone()).mut_arg("data", |data| data.alias("data-dir")),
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
    let (data, address) = (node.data.display(), &node.address);
    format!(
        "Start it with\n  raft-meta --data-dir {data} --listen-peer-urls http://{address} --initial-cluster-state existing\n\
         and give it its --name and its URLs for clients too. Add each other member with `etcdctl member add`, and start\n\
         that on an empty directory with --initial-cluster-state existing.\n"
    )
}

pub(super) async fn run(is_import: bool, matches: &ArgMatches) -> Result<(), Failure> {
    let options =
        RestoreOptions::from_arg_matches(matches).map_err(|error| Failure::Usage(error.to_string()))?;
    let (bump, file) = (matches.get_one::<i64>(BUMP).copied(), options.file().to_owned());
    let verb = if is_import { "imported" } else { "restored" };
    let refused = |error: StateError| Failure::error(format!("{} cannot be {verb}: {error}", file.display()));
    let goes_back = !is_import && bump.is_none() && options.data().is_some();
    let progress = Progress::begin(format_args!("reading {}", file.display()));
    let converted = block_in_place(|| if is_import { import(&options).map(Some) } else { unseal(&options) });
    let mut converted = converted.map_err(refused)?;
    let open = async |converted: &Option<NamedTempFile>| {
        Backup::open(converted.as_ref().map_or(&*file, NamedTempFile::path))
            .await
            .map_err(|error| Failure::error(error.to_string()))
    };
    if let Some(by) = bump {
        let backup = open(&converted).await?;
        converted = Some(block_in_place(|| raise(&backup, by, &options)).map_err(refused)?);
    }
    drop(progress);
    match converted {
        Some(_) => restore_converted(options, open(&converted).await?, how_to_start).await?,
        None => restore(options, how_to_start).await?,
    }
    if goes_back { say_beside(matches, GONE_BACK) } else { Ok(()) }
}

/// It lies beside the new directory if it can: the usual place for temporary files may be small.
fn temporary(options: &RestoreOptions) -> io::Result<NamedTempFile> {
    let beside = options
        .data()
        .and_then(Path::parent)
        .and_then(|parent| NamedTempFile::new_in(Path::new(".").join(parent)).ok());
    beside.map_or_else(NamedTempFile::new, Ok)
}

/// The file, if it is an ordinary one, and whether etcd has written it.
fn inspect(path: &Path) -> io::Result<Option<(File, bool)>> {
    if path.as_os_str() == "-" || !path.metadata()?.is_file() {
        return Ok(None);
    }
    let (file, mut first) = (File::open(path)?, Vec::new());
    (&file).take(20).read_to_end(&mut first)?;
    Ok(Some((file, Import::recognizes(&first))))
}

fn import(options: &RestoreOptions) -> Result<NamedTempFile, StateError> {
    let Some((file, true)) = inspect(options.file())? else {
        return Err(StateError::new(
            "it is no file of `etcdctl snapshot save` from etcd. One from raft-meta is read by `raft-meta restore`",
        ));
    };
    let bytes = sealed_bytes(&file)?.ok_or_else(|| {
        StateError::new(
            "it does not end with its checksum. It is cut short or damaged, or it is the file `db` of a member, which may lack \
             the last writes: save it again with `etcdctl snapshot save`",
        )
    })?;
    let (mut import, mut key) = (Import::open(file, bytes)?, vec![0; 32]);
    getrandom::fill(&mut key)
        .map_err(|error| StateError::new(format!("the system has no random numbers: {error}")))?;
    let (mut backup, mut found) = (temporary(options)?, Imported::default());
    // Patroni leaves a member whose term is lower than one that it has seen.
    Backup::write_state(&mut backup, USUAL_TOKEN, import.term()?, |out| {
        import.write(key.into(), out).map(|it| found = it)
    })?;
    let Imported { revision, versions, leases, users, roles, .. } = found;
    let authentication = if found.has_authentication { "on" } else { "off" };
    eprintln!(
        "revision: {revision}, history from: {}, versions of keys: {versions}, leases: {leases}, users: {users}, roles: {roles}, \
         authentication: {authentication}",
        found.compacted.max(1)
    );
    if found.is_marked_corrupt {
        eprintln!(
            "warning: etcd had the alarm CORRUPT, so its members may differ. This file has the data of one of them"
        );
    }
    Ok(backup)
}

/// The backup inside a file of `etcdctl snapshot save`. `None` if it is no such file.
fn unseal(options: &RestoreOptions) -> Result<Option<NamedTempFile>, StateError> {
    let Some((mut file, is_of_etcd)) = inspect(options.file())? else { return Ok(None) };
    if is_of_etcd {
        return Err(StateError::new("etcd has written it: use `raft-meta import`"));
    }
    let Some(last_block) = sealed_bytes(&file)?.and_then(|bytes| bytes.checked_sub(BLOCK_BYTES)) else {
        return Ok(None);
    };
    // A backup ends with a line of text.
    let mut block = [0; BLOCK_BYTES as usize];
    file.read_exact_at(&mut block, last_block)?;
    let bytes = last_block + block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
    let mut backup = temporary(options)?;
    file.rewind()?;
    io::copy(&mut file.take(bytes), backup.as_file_mut())?;
    Ok(Some(backup))
}

fn raise(backup: &Backup, by: i64, options: &RestoreOptions) -> Result<NamedTempFile, StateError> {
    let (mut raised, mut revision) = (temporary(options)?, 0);
    backup.rewrite_state(&mut raised, |old, new| raise_revision(old, new, by).map(|it| revision = it))?;
    eprintln!("the revision is raised to {revision}, and all earlier ones are compacted");
    Ok(raised)
}
