//! `go-back`: makes a directory ready for an earlier release.

use openraft_node::storage_sled::Release;

use crate::exit::Failure;
use crate::options::GoBackOptions;
use crate::output::say;
use crate::progress::Progress;

/// Makes the directory ready.
pub async fn go_back(options: GoBackOptions) -> Result<(), Failure> {
    let dir = options.dir.display();
    let progress = Progress::begin(format_args!("changing the format of {dir}"));
    openraft_node::go_back(&options.dir).await.map_err(|error| Failure::error(error.to_string()))?;
    drop(progress);
    let releases =
        match Release::oldest_for(&options.dir).map_err(|error| Failure::error(error.to_string()))? {
            Some(Release::V0_1) => "Release 0.2.0 or release 0.1.0 can use".to_owned(),
            Some(release) => {
                format!("The cluster's version is too new for release 0.1.0. Release {release} can use")
            }
            None => {
                return Err(Failure::error(format!(
                    "this release has opened {dir} again meanwhile: stop the node first"
                )));
            }
        };
    say(format!(
        "{releases} {dir} now. If this release starts on it, run this command again before you go back.\n"
    ))
}
