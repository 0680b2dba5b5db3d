//! Builds a backup from rows that the application writes.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::{PlanEdit, PlanTable};
use openraft_client::{SlotMap, SlotSet};
use openraft_tables::{Cursor, Pool, Store, View, Writer};

use super::TableApp;
use crate::offline::backup::origin::BackupOrigin;
use crate::offline::backup::{Backup, make};
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::layout::Layout;
use crate::plan::stored::rows::{self, OPEN};
use crate::state::disk::error::StateError;

const CACHE_BYTES: usize = 32 << 20;
/// How many bytes of rows are in memory at a time, while they are copied into the tables of their group.
const PAGE_BYTES: u64 = 1 << 20;
const DEFAULT_REPLICAS: u8 = 3;

// The names of the tables in the scratch directory.
const ALL_ROWS: &str = "all";
const ONE_GROUP: &str = "group";

impl Backup {
    /// Writes a backup `file` of the application `A`, whose state is whatever `fill` writes into empty
    /// tables. [Restore](Self::restore) it to start a cluster named `cluster` with data from another system.
    /// This call blocks.
    ///
    /// The data need not fit in memory, and `fill` can read its own writes. It is fastest if it writes each
    /// table in key order. The tables are built in the directory `FILE.importing`, so the disk needs space
    /// for the data twice.
    ///
    /// ```no_run
    /// # use openraft_node::tables::{TableApp, TypedTable};
    /// # use openraft_node::{Backup, StateError};
    /// # fn import<Kv: TableApp>(rows: Vec<(String, u64)>) -> Result<(), StateError> {
    /// const DATA: TypedTable<String, u64> = TypedTable::new("data");
    ///
    /// Backup::import::<Kv>("kv.backup", "openraft", |tables| {
    ///     Ok(rows.iter().try_for_each(|(key, value)| DATA.put(tables, key, value))?)
    /// })
    /// # }
    /// ```
    ///
    /// The cluster starts at application version 0, unless `fill` calls [`Writer::set_import_version`].
    ///
    /// If `A` has [keys](crate::Protocol::keys), the cluster gets a plan of one group with three replicas,
    /// even if its nodes ask for another plan or for none. You can [resize](crate::Node::resize) it later, but **the
    /// number of replicas is permanent**. To choose both numbers, call [`import_sharded`](Self::import_sharded).
    ///
    /// # Errors
    /// Fails if `file` exists, or if `fill` or the disk fails. No file is left behind.
    pub fn import<A: TableApp>(
        file: impl AsRef<Path>,
        cluster: &str,
        fill: impl FnOnce(&mut Writer) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        if A::keys().is_some() {
            return Self::import_sharded::<A>(file, cluster, GroupPlan::new(1, DEFAULT_REPLICAS), fill);
        }
        let scratch = Scratch::beside(file.as_ref())?;
        let tables = scratch.create_tables(ALL_ROWS)?;
        let origin = load(&tables, cluster, fill)?;
        scratch.write_backup(|out| {
            Self::write_state_from(&origin, out, |state| A::snapshot(&tables.view(), state))
        })
    }

    /// Like [`import`](Self::import), for an application with [keys](crate::Protocol::keys). The rows are
    /// divided among the groups of `plan`, so `fill` may write only slotted tables. The disk needs additional
    /// space for the rows of one group.
    ///
    /// The backup records the numbers of groups and replicas. Start the restored cluster with the same `plan`.
    ///
    /// # Errors
    /// The same as for [`import`](Self::import). Also fails if `A` has no keys, if `plan` is
    /// [deferred](GroupPlan::deferred), or if a table that is not slotted has rows.
    pub fn import_sharded<A: TableApp>(
        file: impl AsRef<Path>,
        cluster: &str,
        plan: GroupPlan,
        fill: impl FnOnce(&mut Writer) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        if A::keys().is_none() {
            return Err(StateError::new(
                "an application without keys cannot be sharded: use `Backup::import`",
            ));
        }
        let layout = imported_layout(plan)?;
        let scratch = Scratch::beside(file.as_ref())?;
        let tables = scratch.create_tables(ALL_ROWS)?;
        let origin = load(&tables, cluster, fill)?;
        let all_rows = tables.view();
        if let Some(table) = all_rows.plain_table()? {
            return Err(StateError::new(format!(
                "table {table} is not slotted, so its rows belong to no group: declare it as slotted"
            )));
        }

        let owners = layout.slots.owners();
        scratch.write_backup(|out| {
            make::write_groups(out, &origin, &plan_edits(&layout), |group, state| {
                // Group 0 owns no slots.
                let slots = owners.get(&group).cloned().unwrap_or_default();
                snapshot_slots::<A>(&all_rows, &slots, &scratch, state)
            })
        })
    }
}

/// Runs `fill`, and returns the origin of a backup at the application version that it has chosen.
fn load(
    tables: &Store,
    cluster: &str,
    fill: impl FnOnce(&mut Writer) -> Result<(), StateError>,
) -> Result<BackupOrigin, StateError> {
    tables.load(|writer| {
        writer.begin_import();
        fill(writer)?;
        Ok(BackupOrigin::elsewhere(cluster, 0, writer.app_version()))
    })
}

/// The layout is that of a plan whose group rows were lost in a recovery. The restored cluster therefore adopts the
/// groups that it finds, and never creates one empty.
fn imported_layout(plan: GroupPlan) -> Result<Layout, StateError> {
    let size = plan.size().ok_or_else(|| StateError::new("an import needs a plan from `GroupPlan::new`"))?;
    size.check().map_err(StateError::new)?;
    Ok(Layout {
        slots: SlotMap::even(size.groups),
        replicas: size.replicas,
        begun_by: None,
        is_adopted: false,
        moves: None,
    })
}

/// The edits that create the plan table of each group, starting with group 0.
fn plan_edits(layout: &Layout) -> Vec<Vec<PlanEdit>> {
    let empty = PlanTable::default();
    let mut edits = vec![vec![layout.edit(&empty)]];
    for _group in layout.groups() {
        edits.push(vec![rows::write(&empty, OPEN, &layout.first_groups())]);
    }
    edits
}

/// Writes a snapshot of only the rows in `slots`. The application decides its format, so it gets tables of their own.
fn snapshot_slots<A: TableApp>(
    all_rows: &View,
    slots: &SlotSet,
    scratch: &Scratch,
    out: &mut dyn Write,
) -> Result<(), StateError> {
    if *slots == SlotSet::all() {
        return A::snapshot(all_rows, out);
    }
    let tables = scratch.create_tables(ONE_GROUP)?;
    tables.load(|writer| copy_slots(all_rows, slots, writer))?;
    A::snapshot(&tables.view(), out)?;
    drop(tables);
    Ok(fs::remove_dir_all(&scratch.dir.join(ONE_GROUP))?)
}

fn copy_slots(from: &View, slots: &SlotSet, to: &mut Writer) -> Result<(), StateError> {
    for range in slots.ranges() {
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            let mut page = Vec::new();
            next = from.export_page(&range, &cursor, PAGE_BYTES, &mut page)?;
            // A page ends with a complete row.
            to.import_piece(&page, true)?;
        }
    }
    Ok(())
}

fn check_is_new(file: &Path) -> Result<(), StateError> {
    match fs::own_entry(file) {
        Ok(_) => Err(StateError::new(format!(
            "{} already exists: choose another name for the backup",
            file.display()
        ))),
        Err(_) => Ok(()),
    }
}

/// The directory in which a backup `file` is built. It is removed on drop.
struct Scratch {
    dir: PathBuf,
    file: PathBuf,
}

impl Scratch {
    fn beside(file: &Path) -> Result<Self, StateError> {
        check_is_new(file)?;
        let dir = file.with_added_extension("importing");
        fs::create_dir(&dir, 0o700).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::AlreadyExists => ". Unless another import is running, delete it",
                _ => "",
            };
            StateError::new(format!("cannot create {}: {error}{advice}", dir.display()))
        })?;
        Ok(Self { dir, file: file.to_owned() })
    }

    /// Creates empty tables in the subdirectory `name`.
    fn create_tables(&self, name: &str) -> Result<Store, StateError> {
        let dir = self.dir.join(name);
        fs::create_dir(&dir, 0o700)?;
        Ok(Store::open(&dir, &Pool::default(), CACHE_BYTES)?)
    }

    /// Creates the backup file with what `write` produces. It gets its name only once it is complete and durable.
    fn write_backup(
        &self,
        write: impl FnOnce(&mut dyn Write) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let unfinished = self.dir.join("backup");
        let mut out = BufWriter::new(File::private(&unfinished, Open::New)?);
        write(&mut out)?;
        out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        check_is_new(&self.file)?;
        fs::rename(&unfinished, &self.file)?;
        Ok(fs::sync_dir(self.file.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new(".")))?)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next import of the same file reports the leftover directory.
        drop(fs::remove_dir_all(&self.dir));
    }
}
