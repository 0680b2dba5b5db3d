//! Imports for an application with keys.

use std::io::Read as _;

use openraft_adapters::system::fs::{self, File};
use openraft_node::tables::{TypedTable, Writer};
use openraft_node::{Backup, Json, Listing, StateError};

use super::files::*;
use super::*;

pub(super) const FILE: &str = "/imported";

fn attributes_of(dir: &str) -> Json<Attributes> {
    // Together, the rows of a group exceed one page of the import's copy.
    Json(Attributes::from([("dir".to_owned(), dir.repeat(12_000))]))
}

fn fill_directories(tables: &mut Writer) -> Result<(), StateError> {
    for dir in (0..KEYS).map(key) {
        FILES.of(&dir).put(tables, "kept", &attributes_of(&dir))?;
        FILES.of(&dir).put(tables, "expiring", &Json::default())?;
        DEADLINES.of(&dir).set(tables, "expiring", SECOND)?;
    }
    Ok(())
}

/// Runs `import` on a simulated machine, and returns the file that it has written.
pub(super) async fn run_import<A: Protocol>(
    cluster: &TestCluster<A>,
    import: impl FnOnce() -> Result<(), StateError> + Send + 'static,
) -> Result<Vec<u8>, String> {
    let importing = move || {
        let result = import().map_err(|error| error.to_string());
        assert!(fs::own_entry(format!("{FILE}.importing").as_ref()).is_err(), "its directory is left");
        assert_eq!(fs::own_entry(FILE.as_ref()).is_ok(), result.is_ok());
        result?;
        let mut bytes = Vec::new();
        File::open(FILE).unwrap().read_to_end(&mut bytes).unwrap();
        Ok(bytes)
    };
    let program = cluster.world().machine().start();
    let on_thread = async { openraft_adapters::system::thread::spawn_blocking(importing).await.unwrap() };
    program.run(on_thread).await.unwrap()
}

async fn check_directories(cluster: &FilesCluster) {
    for dir in (0..KEYS).map(key) {
        assert!(files_in(cluster, &dir).await == [("kept".to_owned(), attributes_of(&dir))], "{dir}");
    }
    let mut listed = 0;
    let mut next = Some(Listing::of(FILES.name()));
    while let Some(listing) = next {
        let page = cluster.client_of([1]).list(&listing).await.unwrap();
        for row in page.rows {
            assert_eq!(FILES.decode(&row.key, &row.value).unwrap().0, "kept");
            listed += 1;
        }
        next = page.next;
    }
    assert_eq!(listed, KEYS);
}

#[tokio::test(start_paused = true)]
async fn imported_rows_and_deadlines_are_in_the_groups_of_their_keys_and_survive_a_resize() {
    let plan = GroupPlan::new(3, 3);
    for imported_groups in [1, 3] {
        let cluster = start_files(3, move |builder| builder.plan(plan).expiry(Command::Tick)).await;
        let import = move || match imported_groups {
            1 => Backup::import::<Files>(FILE, "openraft", fill_directories),
            _ => Backup::import_sharded::<Files>(FILE, "openraft", plan, fill_directories),
        };
        let bytes = run_import(&cluster, import).await.unwrap();
        assert_eq!(restore(&cluster, &bytes).await.unwrap().groups, Vec::from_iter(1..=imported_groups));
        for id in [2, 3] {
            cluster.join(id).await.unwrap();
        }
        let on_all_nodes = |plan: &PlanStatus| groups_on(plan, 3).len() as u64 == imported_groups;
        assert_eq!(settled(&cluster, on_all_nodes).await.groups.len() as u64, imported_groups);
        sleep(10 * SECOND).await;
        // The deadlines wait for a first write, or else for five minutes.
        assert_eq!(files_in(&cluster, &key(0)).await.len(), 2);
        if imported_groups == 1 {
            cluster.client().write(Change::Expire(SECOND).in_dir(&key(0))).await.unwrap();
            sleep(3 * SECOND).await;
        } else {
            sleep(320 * SECOND).await;
        }
        check_directories(&cluster).await;

        order(&cluster, 2).await.unwrap();
        let ended = progress(&cluster, |progress| progress.goal.is_none() && progress.moving.is_none()).await;
        assert_eq!((ended.groups, ended.obstacle), (2, None));
        check_directories(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_added_after_an_import_does_not_stop_the_deadlines_that_move_into_it() {
    let plan = GroupPlan::new(1, 1);
    let cluster = start_files(1, move |builder| builder.plan(plan).expiry(Command::Tick)).await;
    let fill = |tables: &mut Writer| {
        fill_directories(tables)?;
        for dir in (0..KEYS).map(key) {
            DEADLINES.of(&dir).set(tables, "expiring", 800 * SECOND)?;
        }
        Ok(())
    };
    let import = move || Backup::import::<Files>(FILE, "openraft", fill);
    let bytes = run_import(&cluster, import).await.unwrap();
    restore(&cluster, &bytes).await.unwrap();
    sleep(10 * SECOND).await;
    cluster.client().write(Change::Expire(SECOND).in_dir(&key(0))).await.unwrap();
    sleep(680 * SECOND).await;

    order(&cluster, 2).await.unwrap();
    progress(&cluster, |progress| progress.goal.is_none() && progress.moving.is_none()).await;
    assert_eq!(files_in(&cluster, &key(1)).await.len(), 2);
    sleep(200 * SECOND).await;
    check_directories(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn an_import_that_cannot_be_divided_is_refused_and_leaves_nothing() {
    const SETTINGS: TypedTable<String, u64> = TypedTable::new("settings");
    let cluster = start_files(1, |builder| builder).await;
    let cases = [
        (GroupPlan::new(2, 3), "table settings is not slotted"),
        (GroupPlan::new(0, 3), "a plan needs 1 to 16384 groups"),
        (GroupPlan::deferred(), "needs a plan from `GroupPlan::new`"),
    ];
    for (plan, words) in cases {
        let fill = |tables: &mut Writer| Ok(SETTINGS.put(tables, "limit", &1)?);
        let import = move || Backup::import_sharded::<Files>(FILE, "openraft", plan, fill);
        let error = run_import(&cluster, import).await.unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}
