//! `recover --new-cluster`: the library's command, with a flag that raises the revision.

use clap::{ArgMatches, FromArgMatches};
use openraft_ctl::exit::Failure;
use openraft_ctl::options::RecoverOptions;
use openraft_ctl::recover::new_cluster;
use openraft_node::{Recovery, StateOpener};

use super::restore::{BUMP, print_notice};
use crate::store::Bump;

pub(super) async fn run(matches: &ArgMatches, opener: &StateOpener) -> Result<(), Failure> {
    let options =
        RecoverOptions::from_arg_matches(matches).map_err(|error| Failure::Usage(error.to_string()))?;
    let by = matches.get_one::<i64>(BUMP).copied();
    let request_bump = |Recovery { dir, .. }: &Recovery| {
        Bump::of(dir)
            .order(by)
            .map_err(|error| Failure::error(format!("{} cannot be written: {error}", dir.display())))
    };
    new_cluster(&super::PROGRAM, options, matches.get_flag("combine"), Some(opener), &request_bump).await?;
    let notice = match by {
        Some(by) => format!(
            "At its first start, the member raises the revision by {by} and marks all earlier revisions as \
             compacted.\n"
        ),
        None => "Revisions may have gone backwards, because --bump-revision was not given: restart every \
            client that watches or keeps a cache. Alternatively, before the member first starts, write a \
            number such as 1000000000 to the file `bump-revision` in its directory.\n"
            .to_owned(),
    };
    print_notice(matches, &notice)
}
