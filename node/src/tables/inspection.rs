//! Verifies tables and reads their records without the application, for `doctor`.

use std::io::Write;
use std::path::Path;

use openraft_client::Protocol;
use openraft_engine::LogId;
use openraft_tables::{View, Writer};

use super::{Store, TableApp};
use crate::state::disk::app::Opening;
use crate::state::disk::database::StateOpener;
use crate::state::disk::error::StateError;

const CACHE_BYTES: usize = 1 << 20;

/// A placeholder for an unknown application.
struct Unknown;

impl Protocol for Unknown {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
}

impl TableApp for Unknown {
    fn apply(&self, _: &mut Writer, _: LogId<u64>, (): &()) -> Result<(), StateError> {
        Err(StateError::new("only the application can apply a command"))
    }

    fn query(_: &View, (): ()) -> Result<(), StateError> {
        Ok(())
    }

    /// Writes nothing, because the application may use its own format. Every page was verified before this call.
    fn snapshot(_: &View, _: &mut dyn Write) -> Result<(), StateError> {
        Ok(())
    }
}

impl StateOpener {
    /// Opens any application's tables in place and read-only, for inspection.
    pub(crate) fn of_any_tables() -> Self {
        let inspect = |opening: &Opening| {
            let tables =
                openraft_tables::Store::inspect(&opening.directory, opening.reporter.pool(), CACHE_BYTES)?;
            Ok(Store::on(Unknown, opening, tables))
        };
        Self { only_inspects_tables: true, ..Self::new(inspect) }
    }

    /// Whether this can open the state in `dir`.
    pub(crate) fn can_open(&self, dir: &Path) -> bool {
        !self.only_inspects_tables || openraft_tables::Store::is_in(dir).unwrap_or(false)
    }
}
