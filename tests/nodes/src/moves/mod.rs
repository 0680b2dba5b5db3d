//! Runs in which slots move between groups. All parts are futures of one task, and the first violation ends it.
//!
//! - `registers`: the application. `users`: who writes, reads and lists. `record`: what they were told.
//! - `site`: what all parts share. `faults`: what happens to processes and lines. `operator`: resizes, and takes backups.
//! - `endings`: a restore, and recoveries. `verdict`: the checks at the end. `copies`: which disks have which rows.
//!
//! Three to five nodes keep 200 compare-and-set registers in slotted tables. The operator resizes to
//! between one and five groups. In a quarter of the seeds the plan also splits large groups. Another
//! quarter start at the cluster version of release 0.3.0, which must refuse a resize until it is raised.
//!
//! Throughout a run, reads show every acknowledged write, no write is applied twice or after a refusal, the
//! versions of a key rise, a listing has each key exactly once, and no node stops on its own. No replica
//! deletes rows before three nodes have them in another group. Histories, which include listed values,
//! must be linearizable until the ending, which the seed modulo 4 selects:
//!
//! - 0: a resize under load. Nothing may be lost.
//! - 1: a backup taken during a resize is restored. Writes that were not acknowledged when the backup began
//!   may be lost.
//! - 2: the source or target of a move loses two nodes, and the groups without a majority are recovered.
//!   Writes in the slots that `recover-groups` names may be lost, unless a survivor has applied them. Those
//!   must be served, or be set aside in a file.
//! - 3: all nodes lose power during a move, and the cluster is recovered. With four or five nodes, all
//!   directories are combined and nothing may be lost. With three, one directory is used, which may lose
//!   the writes since shortly after the faults and the slots reported as emptied.
//!
//! Afterwards, each group must serve exactly its planned slots. One more resize must finish within three
//! minutes without losing a write or reviving a lost one. A watcher that saw a lost write must be told of
//! the cut, the cluster must be healthy, and no replica may differ.

mod copies;
mod endings;
mod faults;
mod operator;
mod record;
mod registers;
mod site;
mod users;
mod verdict;

use std::cell::RefCell;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, select_all};
use openraft_adapters::simulation::sleep;
use openraft_node::SlotSet;
use openraft_simulation::sim::{Failure, Options, Report};

pub use self::registers::{Done, Register, Registers, Set, Stray};
use self::site::{Site, State};
use self::verdict::Due;
use crate::run::Outcome;

const SECOND: Duration = Duration::from_secs(1);
/// How long the faults go on, unless the steps of the run are used up before.
const FAULTS_FOR: Duration = Duration::from_secs(40);
const USERS: u64 = 5;

/// An error is a violation, in a sentence.
type Checked = Result<(), String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Sound,
    /// Of a backup that was taken while slots moved.
    Restore,
    /// The source or the target of a move loses its majority.
    LostGroups,
    /// Of the whole cluster, during a move.
    Recovery,
}

/// Simulates one cluster whose groups are split and merged, on virtual time and on a tokio runtime of its own.
///
/// # Errors
/// The first violation, with the end of the story that led to it.
pub fn run_with_moves(options: &Options) -> Result<Outcome, Box<Failure>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread").block_on(simulate(options))
}

async fn simulate(options: &Options) -> Result<Outcome, Box<Failure>> {
    let ending =
        [Ending::Sound, Ending::Restore, Ending::LostGroups, Ending::Recovery][(options.seed % 4) as usize];
    // The group 0 must keep its majority when two nodes are lost.
    let least_nodes = if ending == Ending::LostGroups { 5 } else { 3 };
    // A recovery may refuse a directory with damage that nobody has met yet. The runs with `--tables` judge that.
    let site = Site::new(options.seed, least_nodes, matches!(ending, Ending::Sound | Ending::Restore));
    site.cluster.ids().into_iter().for_each(|id| site.cluster.launch(id));
    let played = beside(vec![site.supervise().boxed_local()], play(&site, options, ending)).await;
    let world = site.cluster.world();
    let panic = world.take_panics().first().map(|panic| format!("a task has panicked: {panic}"));
    let (record, story, faults) = (site.record.take(), site.story.take(), site.faults.take());
    if let Some(what) = panic.or(played.err()) {
        let events = story[story.len().saturating_sub(options.shown)..].to_vec();
        return Err(Box::new(Failure { seed: options.seed, step: world.steps(), what, events, faults }));
    }
    let report = Report {
        steps: world.steps(),
        faults: faults.len() as u64,
        commits: record.acknowledged,
        operations: record.history.len() as u64,
        digest: world.digest(),
        ..Report::default()
    };
    Ok(Outcome { report, meetings: site.meetings.take(), excuses: Default::default(), time: site.now() })
}

/// Does `work` while `others` run. These end only with a violation, and are dropped when `work` is done.
async fn beside<T>(
    others: Vec<LocalBoxFuture<'_, Checked>>,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let work = Box::pin(work);
    tokio::select! {
        biased;
        (ended, ..) = select_all(others) => Err(ended.expect_err("only a violation ends it")),
        done = work => done,
    }
}

fn all_users(site: &Site) -> Vec<LocalBoxFuture<'_, Checked>> {
    let each = (1..=USERS).map(|user| users::work(site, user).boxed_local());
    each.chain([users::keep_listing(site).boxed_local()]).collect()
}

/// The faults and the operator. Returns the last backup, when the cluster is healthy again.
async fn disturb(site: &Site, options: &Options) -> Result<Option<operator::Taken>, String> {
    let (backup, world) = (RefCell::new(None), site.cluster.world());
    let (end, last_step) = (site.now() + FAULTS_FOR, world.steps() + options.steps);
    let lanes = (0..faults::LANES).map(|lane| faults::keep_causing(site, options, lane).boxed_local());
    let waiting = async {
        while site.now() < end && world.steps() < last_step {
            sleep(SECOND / 10).await;
        }
        Ok(())
    };
    let others =
        [operator::keep_ordering(site, &backup).boxed_local(), faults::keep_counting(site).boxed_local()];
    beside(lanes.chain(others).collect(), waiting).await?;
    faults::heal(site);
    operator::raise_version(site).await?;
    // An order that is still on its way must not replace a later one.
    sleep(5 * SECOND).await;
    verdict::until_healthy(site).await?;
    Ok(backup.take())
}

/// Runs the clients through the faults, and on until `last` is done. Their history must be linearizable.
async fn under_load<T>(
    site: &Site,
    options: &Options,
    last: impl AsyncFnOnce(Option<operator::Taken>) -> Result<T, String>,
) -> Result<T, String> {
    let work = async move {
        let backup = disturb(site, options).await?;
        last(backup).await
    };
    let done = beside(all_users(site), work).await?;
    site.record.borrow().check_history()?;
    Ok(done)
}

async fn play(site: &Site, options: &Options, ending: Ending) -> Checked {
    let client = site.connect::<State>(10 * SECOND);
    users::set(site, client.get(), "key 0").await?;
    users::with_each_key(async |key: String| users::set(site, client.get(), &key).await).await?;
    drop(client);
    site.tell(format_args!("all keys are written; the ending will be {ending:?}"));
    if site.is_upgraded {
        operator::check_that_nothing_moves(site).await?;
    }
    let due = match ending {
        Ending::Sound => {
            under_load(site, options, async |_| operator::resize_to_the_end(site).await).await?;
            Due::all()
        }
        Ending::Restore => {
            let choose = async |earlier: Option<operator::Taken>| {
                if let Some(taken) = earlier.filter(|_| site.chance.one_in(2)) {
                    return Ok(taken);
                }
                operator::until_moving(site).await?;
                site.until("a backup", async || operator::backup(site).await).await
            };
            let taken = under_load(site, options, choose).await?;
            endings::restore(site, &taken.bytes).await?;
            Due { before: taken.begun, except: SlotSet::default() }
        }
        Ending::LostGroups => {
            let moving = under_load(site, options, async |_| operator::until_moving(site).await).await?;
            Due { except: endings::recover_groups(site, moving).await?, ..Due::all() }
        }
        Ending::Recovery => {
            let wait = async |_: Option<operator::Taken>| {
                // Every replica gets what was acknowledged until now.
                let spread = site.instant();
                sleep(3 * SECOND).await;
                operator::until_moving(site).await.map(|_| spread)
            };
            let (spread, members) = (under_load(site, options, wait).await?, site.members());
            if members.len() == 3 {
                // One node has all groups, and they may be of different moments.
                Due { before: spread, except: endings::recover_cluster(site, &[site.any_member()]).await? }
            } else {
                endings::recover_cluster(site, &members).await?;
                Due::all()
            }
        }
    };
    Box::pin(verdict::check(site, &due)).await
}
