//! Tests of a busy leader: the follower that its quorum does not need gets fewer appends, and nobody waits
//! long because of this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::memory::{Fate, MessageKind, Transit};
use openraft_core::{Config, ReadPolicy};
use openraft_tests::cluster::Cluster;
use parking_lot::Mutex;

const MS: Duration = Duration::from_millis(1);

/// Three nodes. An append takes one millisecond to the follower `near`, and two to the follower `far`.
struct Busy {
    cluster: Cluster,
    env: Env,
    leader: u64,
    near: u64,
    far: u64,
    /// How many appends each follower was sent.
    appends: Arc<Mutex<BTreeMap<u64, u32>>>,
}

impl Busy {
    /// `nth` chooses which follower is near. The leader has found this out.
    async fn start(nth: usize) -> Self {
        let cluster = Cluster::start(3, Config::default()).await;
        let leader = cluster.leader().await;
        let (near, far) = (cluster.others(leader)[nth], cluster.others(leader)[1 - nth]);
        let appends = Arc::<Mutex<BTreeMap<_, _>>>::default();
        let counted = appends.clone();
        cluster.router.set_faults(move |message: &Transit<u64>| {
            if message.kind != MessageKind::Append || message.reply {
                return Fate::Deliver;
            }
            *counted.lock().entry(message.to).or_default() += 1;
            Fate::Delay(if message.to == near { MS } else { 2 * MS })
        });
        let busy = Self { cluster, env: Env::tokio(), leader, near, far, appends };
        busy.write_until_one_is_left_out(20).await;
        busy.appends.lock().clear();
        busy
    }

    /// Returns the index of the write, and how long it took.
    async fn write(&self) -> (u64, Duration) {
        let began = self.env.now();
        let written = self.cluster.raft(self.leader).client_write("x".into()).await.unwrap();
        (written.log_id.index, self.env.now().since(began))
    }

    /// Writes `count` times, and then until a write that is sent to `far` is followed by one that is not.
    /// Returns the index of the last.
    async fn write_until_one_is_left_out(&self, count: usize) -> u64 {
        let sent = || self.appends.lock().get(&self.far).copied();
        let mut last_was_sent = false;
        for nth in 0..count + 10 {
            let (before, (index, _)) = (sent(), self.write().await);
            if nth >= count && last_was_sent && sent() == before {
                return index;
            }
            last_was_sent = sent() != before;
        }
        panic!("every write goes to all followers");
    }
}

#[tokio::test(start_paused = true)]
async fn the_slower_follower_gets_an_append_every_five_milliseconds_and_no_write_takes_longer() {
    for nth in 0..2 {
        let busy = Busy::start(nth).await;
        for _ in 0..200 {
            assert_eq!(busy.write().await.1, MS);
        }
        let appends = busy.appends.lock().clone();
        assert_eq!(appends[&busy.near], 200);
        assert!((40..=45).contains(&appends[&busy.far]), "{appends:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_spare_follower_gets_the_last_write_with_the_notice_of_its_commit() {
    let busy = Busy::start(0).await;
    let (index, written) = (busy.write_until_one_is_left_out(0).await, busy.env.now());
    busy.cluster.applied(busy.far, index).await;
    assert_eq!(busy.env.now().since(written), MS + 2 * MS);
    assert_eq!(busy.cluster.names(busy.far), busy.cluster.names(busy.leader));
}

#[tokio::test(start_paused = true)]
async fn a_needed_follower_that_falls_silent_delays_one_write_by_five_milliseconds() {
    let busy = Busy::start(0).await;
    let near = busy.near;
    busy.cluster.router.set_faults(move |message: &Transit<u64>| match message.to == near {
        true => Fate::Drop,
        false => Fate::Deliver,
    });
    let mut delays = Vec::new();
    for _ in 0..50 {
        delays.extend(Some(busy.write().await.1).filter(|took| !took.is_zero()));
    }
    assert_eq!(delays, [5 * MS]);
}

#[tokio::test(start_paused = true)]
async fn a_read_on_a_spare_follower_waits_only_for_the_line() {
    let busy = Busy::start(0).await;
    busy.write_until_one_is_left_out(0).await;
    let began = busy.env.now();
    busy.cluster.raft(busy.far).ensure_linearizable(ReadPolicy::Follower).await.unwrap();
    assert_eq!(busy.env.now().since(began), 2 * MS);
    assert_eq!(busy.cluster.names(busy.far), busy.cluster.names(busy.leader));
}

#[tokio::test(start_paused = true)]
async fn if_the_leader_is_lost_while_the_spare_follower_is_behind_the_first_timeout_elects_the_other() {
    let mut hastened = 0;
    // Every message of the leader draws a new timeout.
    for round in 0..20 {
        let busy = Busy::start(round % 2).await;
        busy.write_until_one_is_left_out(5 * round).await;
        busy.cluster.router.isolate(busy.leader);
        let isolated = busy.env.now();
        let (first, env) = (Arc::new(Mutex::new(None)), busy.env.clone());
        let noted = first.clone();
        busy.cluster.router.set_faults(move |message: &Transit<u64>| {
            if message.kind == MessageKind::Vote {
                noted.lock().get_or_insert((message.from, env.now()));
            }
            Fate::Deliver
        });
        assert_eq!(busy.cluster.leader_among(&[busy.near, busy.far]).await, busy.near);
        let (asked_first, at) = first.lock().expect("somebody has campaigned");
        assert_eq!(busy.env.now(), at.max(isolated + 500 * MS), "round {round}");
        assert_eq!(busy.cluster.names(busy.near), busy.cluster.names(busy.leader));
        hastened += u32::from(asked_first == busy.far);
    }
    assert!(hastened > 0, "the spare follower never timed out first");
}
