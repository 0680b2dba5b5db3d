//! `go-back`: prepares a directory for a downgrade to an earlier release.

use openraft_node::storage_sled::Release;

use crate::exit::Failure;
use crate::options::GoBackOptions;
use crate::output::say;
use crate::progress::Progress;

/// Converts the directory, and says which releases can use it.
pub async fn go_back(options: GoBackOptions) -> Result<(), Failure> {
    let dir = options.dir.display();
    let progress = Progress::begin(format_args!("converting {dir} to an earlier format"));
    openraft_node::go_back(&options.dir).await.map_err(|error| Failure::error(error.to_string()))?;
    drop(progress);
    let releases =
        match Release::oldest_for(&options.dir).map_err(|error| Failure::error(error.to_string()))? {
            Some(Release::V0_1) => "Release 0.2.0 or 0.1.0 can now use".to_owned(),
            Some(release) => {
                format!("The cluster version is too new for release 0.1.0. Release {release} can now use")
            }
            None => {
                return Err(Failure::error(format!(
                    "the current release has reopened {dir} in the meantime: stop the node first"
                )));
            }
        };
    say(format!(
        "{releases} {dir}. If you start the current release on it, rerun this command before rolling back.\n"
    ))
}
