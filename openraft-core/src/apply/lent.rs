//! `LentSnapshots`: the snapshots of an on-disk state that other members are fetching in parts.
//!
//! Such a snapshot is made on demand, so all parts must come from the one that was made for the first part.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use litemap::LiteMap;
use openraft_adapters::{Env, RaftTypeConfig, Snapshot, SnapshotAccess, StorageError};
use parking_lot::Mutex;

/// A snapshot is dropped if its member requests no part for this long.
const IDLE: Duration = Duration::from_secs(60);

type ByMember<C> = Mutex<LiteMap<<C as RaftTypeConfig>::NodeId, Loan<C>>>;

type Made<C> = Result<Option<Arc<Snapshot<C>>>, StorageError>;
type Making<C> = Shared<BoxFuture<'static, Made<C>>>;

/// At most one snapshot for each member.
pub(super) struct LentSnapshots<C: RaftTypeConfig> {
    loans: Arc<ByMember<C>>,
    making: Mutex<LiteMap<C::NodeId, Making<C>>>,
}

struct Loan<C: RaftTypeConfig> {
    snapshot: Arc<Snapshot<C>>,
    /// Whether a part was requested since the last expiry check.
    was_used: bool,
}

impl<C: RaftTypeConfig> LentSnapshots<C> {
    pub(super) fn new() -> Self {
        Self { loans: Arc::default(), making: Mutex::default() }
    }

    /// Makes a snapshot for `member`. Measuring its length can take longer than the request's timeout, so a
    /// retried request waits for the same snapshot.
    pub(super) async fn make(&self, member: C::NodeId, access: &Arc<dyn SnapshotAccess<C>>) -> Made<C> {
        let access = access.clone();
        let making = self
            .making
            .lock()
            .entry(member)
            .or_insert_with(|| {
                async move { Ok(access.current_snapshot().await?.map(Arc::new)) }.boxed().shared()
            })
            .clone();
        let made = making.await;
        self.making.lock().remove(&member);
        made
    }

    pub(super) fn get(&self, member: C::NodeId) -> Option<Arc<Snapshot<C>>> {
        let mut loans = self.loans.lock();
        let loan = loans.get_mut(&member)?;
        loan.was_used = true;
        Some(loan.snapshot.clone())
    }

    pub(super) fn insert(&self, env: &Env, member: C::NodeId, snapshot: &Arc<Snapshot<C>>) {
        let before = self.loans.lock().insert(member, Loan { snapshot: snapshot.clone(), was_used: false });
        drop(before);
        env.spawn(
            "lent-snapshot",
            expire(env.clone(), Arc::downgrade(&self.loans), member, Arc::downgrade(snapshot)),
        );
    }

    pub(super) fn remove(&self, member: C::NodeId) {
        let loan = self.loans.lock().remove(&member);
        drop(loan);
    }
}

async fn expire<C: RaftTypeConfig>(
    env: Env,
    loans: Weak<ByMember<C>>,
    member: C::NodeId,
    lent: Weak<Snapshot<C>>,
) {
    loop {
        env.sleep(IDLE).await;
        let Some(loans) = loans.upgrade() else { return };
        let mut loans = loans.lock();
        let Some(loan) = loans.get_mut(&member) else { return };
        if Arc::as_ptr(&loan.snapshot) != lent.as_ptr() {
            // The member has a newer loan, with an expiry task of its own.
            return;
        }
        if !std::mem::take(&mut loan.was_used) {
            drop(loans.remove(&member));
            return;
        }
    }
}
