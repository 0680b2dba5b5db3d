//! The leader job that keeps the feeds of its group within their common limit.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::PlanEdit;
use openraft_adapters::codec::encode_value;
use openraft_client::{ReadError, SlotSet, WriteError};
use openraft_engine::ClusterVersion;
use openraft_tables::{AnyFeed, FeedSurvey, View};

use super::leader::Leader;
use crate::plan::stored::copying::CopyStep;
use crate::plan::stored::owned_slots::RowChange;
use crate::tables::{Store, TableApp};

/// How often a busy group is checked.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// A survey reads every feed, so once they fit, the job pauses for this many times as long as that took.
const PAUSE_PER_SURVEY: u32 = 4;
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum Stall {
    #[error("that needs cluster version {}: run `raftctl raise-version`", ClusterVersion::SHARED_FEEDS.0)]
    OldVersion,
    #[error("they cannot be read: {0}")]
    Unreadable(#[from] ReadError),
    #[error("they cannot be trimmed: {0}")]
    Failed(#[from] WriteError),
}

/// What the last survey has found, if that was within the limit. It spares the job another one for as long as the feeds certainly fit.
struct Surveyed {
    slots: SlotSet,
    remaining_bytes: u64,
    /// See [`View::emitted_event_bytes`].
    emitted_bytes: u64,
}

impl Surveyed {
    fn still_fits(&self, slots: &SlotSet, emitted_bytes: u64, limit_bytes: u64) -> bool {
        // The count starts over if the replica replaces its state.
        let Some(new_bytes) = emitted_bytes.checked_sub(self.emitted_bytes) else { return false };
        self.slots == *slots && self.remaining_bytes.saturating_add(new_bytes) <= limit_bytes
    }
}

enum Round {
    /// The feeds fit. The next check is due after this pause, and once another entry has been applied.
    Fits(Duration),
    /// The next survey shows whether that was enough.
    Trimmed,
}

struct Job<A: TableApp> {
    leader: Leader<Store<A>>,
    feeds: Arc<[AnyFeed]>,
    limit_bytes: u64,
    surveyed: Option<Surveyed>,
}

/// See [`NodeBuilder::feed_limit`](crate::NodeBuilder::feed_limit). An idle job sends no messages, so its group can quiesce.
pub(crate) async fn run<A: TableApp>(leader: Leader<Store<A>>, feeds: Arc<[AnyFeed]>, limit_bytes: u64) {
    let env = leader.env.clone();
    let mut job = Job { leader, feeds, limit_bytes, surveyed: None };
    let mut is_stalled = false;
    loop {
        let applied = job.leader.state.gauges().applied().unwrap_or(0);
        match job.check().await {
            Ok(Round::Fits(pause)) => {
                is_stalled = false;
                env.sleep(pause).await;
                job.leader.applied_beyond(applied).await;
            }
            Ok(Round::Trimmed) => is_stalled = false,
            Err(reason) => {
                env.sleep(MIN_PAUSE).await;
                // If the term had ended, this job would have been dropped by now.
                if !is_stalled {
                    is_stalled = true;
                    let group = job.leader.group();
                    tracing::warn!(group, %reason, "the common limit of the feeds is not enforced");
                }
                if matches!(reason, Stall::OldVersion) {
                    job.leader.applied_beyond(applied).await;
                }
            }
        }
    }
}

impl<A: TableApp> Job<A> {
    /// Trims the feeds if they exceed the limit.
    async fn check(&mut self) -> Result<Round, Stall> {
        if self.leader.cluster_version() < ClusterVersion::SHARED_FEEDS {
            return Err(Stall::OldVersion);
        }
        // A group that serves nothing, as after a restore, would ignore the trims.
        if self.leader.state.gauges().gate().is_some_and(|gate| gate.slots_for(None).is_none()) {
            return Ok(Round::Fits(MIN_PAUSE));
        }
        // Read the slots first: if some arrive during the survey, the next check notices.
        let slots = self.leader.slots();
        let emitted_bytes =
            self.leader.reader().read_with(|tables: &View| Ok(tables.emitted_event_bytes())).await?;
        let limit_bytes = self.limit_bytes;
        if self.surveyed.as_ref().is_some_and(|last| last.still_fits(&slots, emitted_bytes, limit_bytes)) {
            return Ok(Round::Fits(MIN_PAUSE));
        }

        self.surveyed = None;
        let feeds = self.feeds.clone();
        let started = self.leader.env.now();
        let FeedSurvey { remaining_bytes, trims } = self
            .leader
            .reader()
            .read_with(move |tables: &View| Ok(tables.survey_feeds(&feeds, limit_bytes)?))
            .await?;
        if trims.is_empty() {
            self.surveyed = Some(Surveyed { slots, remaining_bytes, emitted_bytes });
            let survey_time = self.leader.env.now().since(started);
            return Ok(Round::Fits(MIN_PAUSE.max(survey_time * PAUSE_PER_SURVEY)));
        }
        for trim in trims {
            let change = RowChange::of(CopyStep::TrimFeeds(encode_value(&trim).into()));
            self.leader
                .write_own_entry(PlanEdit::unconditional_attachment(change.encode()), WRITE_TIMEOUT)
                .await?;
        }
        Ok(Round::Trimmed)
    }
}
