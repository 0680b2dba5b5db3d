//! What happens to our cluster between two steps of a script. None of it may change an answer.

use raft_meta::server::Settings;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::play::Stage;
use crate::client::Client;
use crate::members::{IDS, Members};
use crate::plain::Form;

#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) transfers: u32,
    pub(crate) restarts: u32,
    pub(crate) snapshots: u32,
}

pub(crate) struct Disturbed {
    members: Members,
    dice: SmallRng,
    one_in: u32,
    form: Form,
    /// The member that gets the calls, and one that is cut off.
    asked: u64,
    cut_off: Option<u64>,
    counts: Counts,
}

impl Disturbed {
    pub(crate) async fn start(seed: u64, one_in: u32) -> Self {
        // With a small ring, watchers also read the database.
        let settings =
            Settings { ring_bytes: if seed % 3 == 2 { 2_000 } else { 1 << 20 }, ..Settings::default() };
        Self {
            members: Members::start_with(seed, settings).await,
            dice: SmallRng::seed_from_u64(seed),
            one_in,
            form: if seed % 4 == 3 { Form::Json } else { Form::Grpc },
            asked: 1,
            cut_off: None,
            counts: Counts::default(),
        }
    }

    async fn heal(&mut self) {
        if let Some(id) = self.cut_off.take() {
            self.members.outrun(self.asked).await;
            self.counts.snapshots += u32::from(self.members.needs_snapshot(id).await);
            self.members.cluster.heal();
            self.asked = id;
        }
        self.members.settle().await;
    }

    async fn disturb(&mut self) {
        self.heal().await;
        let (cluster, id) = (&self.members.cluster, self.dice.random_range(1..=3));
        match self.dice.random_range(0..5) {
            0 => {
                let moved = cluster.on(id, async |node| node.transfer_leader(None).await.is_ok()).await;
                self.counts.transfers += u32::from(moved == Ok(true));
                self.asked = id;
            }
            1 | 2 => {
                let victims = if self.dice.random_ratio(1, 3) { &IDS[..] } else { &[id] };
                victims.iter().for_each(|id| cluster.crash(*id));
                futures::future::join_all(victims.iter().map(|id| self.members.restart(*id))).await;
                self.counts.restarts += 1;
                self.asked = id;
            }
            _ => {
                cluster.partition(&[id]);
                (self.cut_off, self.asked) = (Some(id), id % 3 + 1);
            }
        }
        self.members.client(self.asked).settle().await;
    }

    pub(crate) async fn end(mut self) -> Counts {
        self.heal().await;
        self.members.check_hashes();
        self.counts
    }
}

impl Stage for Disturbed {
    async fn next_client(&mut self, is_whole: bool) -> Client {
        if self.dice.random_ratio(1, self.one_in) {
            self.disturb().await;
        }
        if is_whole {
            self.heal().await;
        }
        Client { form: self.form, ..self.members.client(self.asked) }
    }
}
