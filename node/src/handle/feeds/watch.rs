//! `Watch`: the task that hears which feeds of one group have changed, and wakes their readers.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_client::ReadError;
use openraft_tables::feed_id;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Followers;
use super::source::{Place, Source};
use crate::base::task::AbortOnDrop;
use crate::host::reads::shutting_down;
use crate::plan::stored::messages::{ChangedFeeds, FeedNews, FeedRequest, LogCursor};

/// The id of a feed, and the number of one of its readers.
type ReaderKey = (u64, u64);

pub(super) struct Watch {
    state: Arc<Mutex<State>>,
    _task: AbortOnDrop,
}

#[derive(Clone, Default)]
pub(super) enum Progress {
    #[default]
    Starting,
    /// Readers have been woken for all changes up to this cursor, and will be for all later ones.
    At(LogCursor),
    Ended(ReadError),
}

#[derive(Default)]
struct State {
    progress: Progress,
    readers: BTreeMap<ReaderKey, Arc<Notify>>,
    last_number: u64,
}

impl State {
    fn record(&mut self, news: FeedNews) {
        self.progress = Progress::At(news.cursor);
        let ChangedFeeds::Only(ids) = news.feeds else { return self.wake_all() };
        for id in ids {
            for (_, wake) in self.readers.range((id, 0)..=(id, u64::MAX)) {
                wake.notify_one();
            }
        }
    }

    fn has_ended(&self) -> bool {
        matches!(self.progress, Progress::Ended(_))
    }

    fn end(&mut self, error: ReadError) {
        if !self.has_ended() {
            self.progress = Progress::Ended(error);
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        for wake in self.readers.values() {
            wake.notify_one();
        }
    }
}

/// Tells the readers if the task is dropped, as it is with its runtime.
struct Running(Arc<Mutex<State>>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.lock().end(shutting_down());
    }
}

impl Watch {
    fn start(source: &Arc<dyn Source>, place: Place, feed: &FeedRequest) -> Arc<Self> {
        let state = Arc::<Mutex<State>>::default();
        let watching = run(source.clone(), place, feed.clone(), Running(state.clone()));
        Arc::new(Self { state, _task: AbortOnDrop(source.host().env.spawn("feed-watch", watching)) })
    }
}

/// `feed` is any feed at `place`. It serves to find the group's replicas.
async fn run(source: Arc<dyn Source>, place: Place, feed: FeedRequest, running: Running) {
    let mut seen = None;
    loop {
        match source.news(place, &feed, seen).await {
            Ok(news) => {
                seen = Some(news.cursor);
                running.0.lock().record(news);
            }
            Err(error) => return running.0.lock().end(error),
        }
    }
}

/// A reader's interest in one feed. The watch runs for as long as it has any.
pub(super) struct Registration {
    pub(super) place: Place,
    watch: Arc<Watch>,
    key: ReaderKey,
    wake: Arc<Notify>,
}

impl Registration {
    pub(super) fn new(source: &Arc<dyn Source>, place: Place, feed: &FeedRequest) -> Self {
        let mut watches = Followers::on(source.host()).watches.lock();
        let id = (source.origin(), place);
        let watch = match watches.get(&id) {
            Some(watch) if !watch.state.lock().has_ended() => watch,
            _ => {
                let watch = Watch::start(source, place, feed);
                watches.insert(id, &watch);
                watch
            }
        };
        drop(watches);

        let wake = Arc::new(Notify::new());
        let mut state = watch.state.lock();
        state.last_number += 1;
        let key = (feed_id(&feed.table, feed.routing_key.as_deref()), state.last_number);
        state.readers.insert(key, wake.clone());
        drop(state);
        Self { place, watch, key, wake }
    }

    pub(super) fn progress(&self) -> Progress {
        self.watch.state.lock().progress.clone()
    }

    /// Completes if the feed may have changed since this last completed, or the watch has started or ended.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.watch.state.lock().readers.remove(&self.key);
    }
}
