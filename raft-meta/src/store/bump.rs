//! Passes the request of `recover --bump-revision` on to the member's next start.
//!
//! The command cannot raise the revision itself, because the state may lack entries that are only applied at
//! startup. So it leaves the amount in a file in the member's directory, which the store reads at the history
//! cut.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use openraft_node::StateError;

const FILE: &str = "bump-revision";

/// The file in a member's directory that requests a revision bump.
#[derive(Clone, Debug)]
pub struct Bump(PathBuf);

impl Bump {
    /// The file in the directory `data`.
    pub fn of(data: &Path) -> Self {
        Self(data.to_owned())
    }

    /// Requests that the revision be raised by `by`, or with `None` withdraws the request. Durable on return.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn order(&self, by: Option<i64>) -> io::Result<()> {
        let path = self.0.join(FILE);
        match by {
            Some(by) => {
                let part = path.with_extension("part");
                let mut file = File::create(&part)?;
                writeln!(file, "{by}")?;
                // Root may run the command for a member that runs as another user.
                file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
                file.sync_all()?;
                fs::rename(part, path)?;
            }
            None if path.try_exists()? => fs::remove_file(path)?,
            None => return Ok(()),
        }
        File::open(&self.0)?.sync_all()
    }

    pub(super) fn requested(&self) -> Result<Option<i64>, StateError> {
        let path = self.0.join(FILE);
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unusable(&path, &error.to_string())),
            Ok(text) => match text.trim().parse() {
                Ok(by @ 1..) => Ok(Some(by)),
                _ => Err(unusable(&path, "its content is not a positive number")),
            },
        }
    }
}

fn unusable(path: &Path, cause: &str) -> StateError {
    StateError::new(format!("{} must contain the amount to raise the revision by: {cause}", path.display()))
}
