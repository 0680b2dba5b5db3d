//! `Bump`: the order of `recover --bump-revision`, on its way to the member's first start.
//!
//! The command cannot raise the revision itself, because the state may lack entries that only a start applies. So it
//! leaves the number in a file of the member's directory. The store reads that when it is told of the cut.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use openraft_node::StateError;

const FILE: &str = "bump-revision";

/// The place for the order in one member's directory.
#[derive(Clone, Debug)]
pub struct Bump(PathBuf);

impl Bump {
    /// That in the directory `data`.
    pub fn of(data: &Path) -> Self {
        Self(data.to_owned())
    }

    /// Orders to raise the revision by so many, or withdraws an earlier order. This is durable when it returns.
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
                // Root may run the command for a member with a user of its own.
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
        let unusable = |cause: String| {
            StateError::new(format!(
                "{} must contain the amount to raise the revision by: {cause}",
                path.display()
            ))
        };
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unusable(error.to_string())),
            Ok(text) => match text.trim().parse() {
                Ok(by @ 1..) => Ok(Some(by)),
                _ => Err(unusable("its content is not a positive number".to_owned())),
            },
        }
    }
}
