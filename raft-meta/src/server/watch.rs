//! One stream of watchers. It only runs when its connection polls for the next message, so a slow client costs
//! no more than the places of its events.
//!
//! The stream works in rounds. A round takes the hub's revision, and sends one page up to that revision to each
//! watcher that has events. After a progress request, the revision is pinned until all watchers have reached it,
//! because a client resumes after the reported revision and would otherwise get later events twice.

use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, ReadyChunks};
use futures::{FutureExt, StreamExt, TryStreamExt};
use openraft_node::Consistency;
use openraft_node::engine::Timestamp;
use tokio::sync::Notify;

use super::Server;
use super::hub::Next;
use super::notices::{Notice, WatcherEvent};
use crate::api::{Error, Filter, Span, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::store::{Gap, Rights, Selection, Use, View, split_fault};

/// The id in a message that is not addressed to a particular watcher.
const NO_WATCHER: i64 = -1;
/// How many requests are taken from the connection at a time.
const REQUEST_BATCH: usize = 64;
/// How long a new watcher waits for the member to apply everything that was committed before it.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);

struct Stream {
    server: Server,
    number: u64,
    wake: Arc<Notify>,
    /// `None` once the client has closed its sending half. It still receives messages.
    requests: Option<ReadyChunks<BoxStream<'static, Result<WatchRequest, Error>>>>,
    unhandled: VecDeque<WatchRequest>,
    watchers: BTreeMap<i64, Watcher>,
    key_bytes: usize,
    next_id: i64,
    /// The revision of the current round.
    revision: i64,
    /// The watchers that have not had their page in this round.
    round: Vec<i64>,
    owes_progress: bool,
    /// The client's rights, and the auth revision at which they were read. At auth revision 0, everything is
    /// allowed.
    rights: (Result<Rights, Error>, u64),
    /// The auth revision when the round began.
    auth_revision: u64,
    next_tick: Timestamp,
    unsent: VecDeque<Notice>,
}

struct Watcher {
    selection: Selection,
    start: i64,
    key_bytes: usize,
    wants_progress: bool,
    takes_fragments: bool,
    /// Whether it has had events since the last tick.
    is_busy: bool,
}

impl Server {
    /// Serves a stream of watchers. It ends only with an error.
    pub fn watch(
        self,
        requests: BoxStream<'static, Result<WatchRequest, Error>>,
    ) -> BoxStream<'static, Result<WatchResponse, Error>> {
        self.notify(requests).map_ok(|notice| notice.to_response()).boxed()
    }

    /// Like [`watch`](Self::watch), without a copy of the events.
    pub(super) fn notify(
        self,
        requests: BoxStream<'static, Result<WatchRequest, Error>>,
    ) -> BoxStream<'static, Result<Notice, Error>> {
        let (number, wake) = self.shared.hub.lock().open_stream();
        let stream = Stream {
            next_tick: self.shared.env.now() + self.shared.settings.progress_interval,
            server: self,
            number,
            wake,
            requests: Some(requests.ready_chunks(REQUEST_BATCH)),
            unhandled: VecDeque::new(),
            watchers: BTreeMap::new(),
            key_bytes: 0,
            next_id: 0,
            revision: 0,
            round: Vec::new(),
            owes_progress: false,
            rights: (Ok(Rights::ALL), 0),
            auth_revision: 0,
            unsent: VecDeque::new(),
        };
        stream::try_unfold(stream, async |mut stream| Ok(Some((stream.next().await?, stream)))).boxed()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        while let Some(id) = self.watchers.keys().next().copied() {
            self.remove(id);
        }
        self.server.shared.hub.lock().close_stream(self.number);
    }
}

impl Stream {
    async fn next(&mut self) -> Result<Notice, Error> {
        loop {
            if let Some(message) = self.unsent.pop_front() {
                return Ok(message);
            } else if self.rights.1 < self.auth_revision {
                self.check_rights().await?;
            } else if let Some(id) = self.round.pop() {
                self.advance(id).await?;
            } else if self.owes_progress {
                self.settle_progress().await?;
            } else if let Some(request) = self.unhandled.pop_front() {
                self.handle(request);
            } else {
                self.wait().await?;
            }
        }
    }

    /// Waits until there is something to do, and begins a round.
    async fn wait(&mut self) -> Result<(), Error> {
        let shared = self.server.shared.clone();
        let has_events = shared.hub.lock().due(self.number, i64::MAX).next().is_some();
        let requests =
            self.requests.as_mut().map_or(pending().left_future(), |requests| requests.next().right_future());
        tokio::select! {
            biased;
            arrived = requests => self.accept(arrived).await?,
            () = ready(()), if has_events => {}
            () = self.wake.notified() => {}
            () = shared.env.sleep_until(self.next_tick) => {}
        }
        let is_tick = shared.env.now() >= self.next_tick;
        if is_tick {
            self.next_tick = shared.env.now() + shared.settings.progress_interval;
            self.server.check_follows().await?;
        }
        self.begin_round();
        if is_tick {
            self.notify_quiet_watchers();
        }
        Ok(())
    }

    async fn accept(&mut self, arrived: Option<Vec<Result<WatchRequest, Error>>>) -> Result<(), Error> {
        match arrived {
            Some(requests) => self.unhandled = requests.into_iter().collect::<Result<_, _>>()?,
            None => self.requests = None,
        }
        let server = &self.server;
        server.caught_up().await?;
        let mut new = self.unhandled.iter().filter_map(|request| request.create_request.as_ref());
        if new.any(|create| create.start_revision == 0 || server.caller.is_some()) {
            // Otherwise a follower could report a write that the client made earlier as a new event, or miss a
            // permission. As in etcd, a partitioned member watches from the state that it has.
            if server.check_leader().is_ok() {
                let confirming = server.node.confirm_read(Consistency::Linearizable);
                drop(server.shared.env.timeout(CONFIRMED_WITHIN, confirming).await);
            }
            server.check_follows().await?;
        }
        Ok(())
    }

    fn begin_round(&mut self) {
        let hub = self.server.shared.hub.lock();
        self.revision = hub.revision();
        self.auth_revision = hub.auth_revision();
        self.round = hub.due(self.number, self.revision).rev().collect();
    }

    /// Cancels the watchers whose keys the client may no longer read.
    async fn check_rights(&mut self) -> Result<(), Error> {
        let caller = self.server.caller.clone();
        let reading = self.server.read(Consistency::Stale, move |view| {
            Ok((split_fault(view.rights(caller.as_deref()))?, view.head().auth_revision))
        });
        let (rights, seen) = reading.await?;
        self.rights = (rights, seen.max(self.auth_revision));
        let refused = self
            .watchers
            .iter()
            .filter_map(|(id, watcher)| Some((*id, self.check_span(&watcher.selection.span).err()?)));
        for (id, cancel_reason) in refused.collect::<Vec<_>>() {
            self.remove(id);
            // A revision in the header would imply that the watcher has received all events up to it.
            self.send(WatchResponse { canceled: true, cancel_reason, ..self.message(id, 0) });
        }
        self.round.retain(|id| self.watchers.contains_key(id));
        Ok(())
    }

    /// Fails with the text by which etcd's client recognizes the error.
    fn check_span(&self, span: &Span) -> Result<(), String> {
        let checked =
            self.rights.0.as_ref().map_err(Error::clone).and_then(|rights| rights.check(Use::Read, span));
        if checked.is_err() {
            self.server.record_denied_watch(span);
        }
        checked.map_err(|error| format!("rpc error: code = {:?} desc = {}", error.code, error.message))
    }

    /// Sends a watcher its next page.
    async fn advance(&mut self, id: i64) -> Result<(), Error> {
        let shared = self.server.shared.clone();
        let Some(next) = shared.hub.lock().next((self.number, id), self.revision) else { return Ok(()) };
        let page = match next {
            Next::Events(events, next) => Ok((events, next)),
            Next::Unread(events) => {
                self.server.read_previous_versions(&events).await;
                self.round.push(id);
                return Ok(());
            }
            Next::Stored(runs, through) => {
                let selection = self.watchers[&id].selection.clone();
                let max_bytes = shared.answer_bytes;
                let query = move |view: &View| view.page_of(&selection, &runs, through, max_bytes);
                let page =
                    self.server.read_with_permit(&shared.permits.pages, Consistency::Stale, query).await?;
                page.map(|page| (page.events.into_iter().map(WatcherEvent::from).collect(), page.next))
            }
        };
        match page {
            Ok((events, next)) => {
                shared.hub.lock().pass((self.number, id), next);
                self.send_events(id, events);
            }
            Err(gap) => {
                self.remove(id);
                self.send_gap(id, gap);
            }
        }
        Ok(())
    }

    fn send(&mut self, message: WatchResponse) {
        self.unsent.push_back(message.into());
    }

    fn message(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: self.server.header(revision), watch_id, ..WatchResponse::default() }
    }

    /// Reports any gap as a compaction, because listing again is the only recovery that clients know.
    fn send_gap(&mut self, id: i64, gap: Gap) {
        let (compact_revision, cancel_reason) = match gap {
            Gap::Compacted(revision) => (revision, String::new()),
            Gap::TooLarge(revision) => {
                (revision + 1, format!("the events of revision {revision} exceed --max-answer-bytes"))
            }
        };
        self.send(WatchResponse { canceled: true, compact_revision, cancel_reason, ..self.message(id, 0) });
    }

    fn send_events(&mut self, id: i64, events: Vec<WatcherEvent>) {
        if events.is_empty() {
            return;
        }
        let empty = self.message(id, self.revision);
        let watcher = self.watchers.get_mut(&id).expect("only its watchers are behind");
        watcher.is_busy = true;
        let max_bytes =
            if watcher.takes_fragments { self.server.shared.settings.max_request_bytes } else { usize::MAX };
        let lengths = fragment_lengths(&events, max_bytes);
        let mut events = events.into_iter();
        for length in lengths {
            let response = WatchResponse { fragment: true, ..empty.clone() };
            self.unsent.push_back(Notice { response, events: events.by_ref().take(length).collect() });
        }
        self.unsent.push_back(Notice { response: empty, events: events.collect() });
    }

    async fn settle_progress(&mut self) -> Result<(), Error> {
        let shared = self.server.shared.clone();
        {
            let mut hub = shared.hub.lock();
            self.round = hub.due(self.number, self.revision).rev().collect();
            if !self.round.is_empty() {
                return Ok(());
            }
            self.owes_progress =
                self.watchers.keys().any(|id| !hub.has_all((self.number, *id), self.revision));
            if self.owes_progress {
                hub.await_scan(self.number);
            }
        }
        if self.owes_progress {
            let scanned = shared.env.timeout(shared.settings.progress_interval, self.wake.notified()).await;
            return if scanned.is_ok() { Ok(()) } else { self.server.check_follows().await };
        }
        // The response applies to all watchers. One that starts at a future revision would resume too early.
        let latest_start = self.watchers.values().map(|watcher| watcher.start).max();
        if latest_start.is_some_and(|start| start <= self.revision + 1) {
            self.send(self.message(NO_WATCHER, self.revision));
        }
        Ok(())
    }

    fn notify_quiet_watchers(&mut self) {
        let progress = self.message(NO_WATCHER, self.revision);
        let hub = self.server.shared.hub.lock();
        for (id, watcher) in &mut self.watchers {
            if !watcher.is_busy
                && watcher.wants_progress
                && hub.has_all((self.number, *id), self.revision)
                && watcher.start <= self.revision + 1
            {
                self.unsent.push_back(WatchResponse { watch_id: *id, ..progress.clone() }.into());
            }
            watcher.is_busy = false;
        }
    }

    fn handle(&mut self, request: WatchRequest) {
        let revision = self.server.shared.hub.lock().revision();
        if let Some(create) = request.create_request {
            if let Err(reason) = self.create(&create) {
                let refusal =
                    WatchResponse { created: true, canceled: true, ..self.message(NO_WATCHER, revision) };
                self.send(WatchResponse { cancel_reason: reason, ..refusal });
            }
        } else if let Some(cancel) = request.cancel_request {
            if self.remove(cancel.watch_id) {
                self.send(WatchResponse { canceled: true, ..self.message(cancel.watch_id, revision) });
            }
        } else if request.progress_request.is_some() {
            self.begin_round();
            self.owes_progress = true;
        }
    }

    fn create(&mut self, request: &WatchCreateRequest) -> Result<(), String> {
        // Copy the keys, because the bytes of a request share their connection's buffer.
        let key = Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        let span = Span::new(&key, &Bytes::copy_from_slice(&request.range_end));
        let key_bytes = key.len() + request.range_end.len();
        self.check_span(&span)?;
        let shared = self.server.shared.clone();
        let mut hub = shared.hub.lock();
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted".into());
        } else if !span.contains(&key) {
            return Err("mvcc: watcher range is empty".into());
        } else if request.watch_id != 0 && self.watchers.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".into());
        } else if hub.watchers() >= self.server.shared.memory.watchers
            || self.key_bytes + key_bytes > self.server.shared.memory.watch_key_bytes
        {
            return Err("etcdserver: too many requests".into());
        }
        let id = if request.watch_id == 0 { self.draw_id() } else { request.watch_id };
        let revision = hub.revision();
        let compacted = hub.compacted();
        let start = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        if start >= compacted {
            let puts = !request.filters.contains(&Filter::NoPut.into());
            let deletions = !request.filters.contains(&Filter::NoDelete.into());
            let selection =
                Selection { span, puts, deletions, prev_kv_after: request.prev_kv.then_some(compacted) };
            hub.add((self.number, id), selection.clone(), start);
            let wants_progress = request.progress_notify;
            let takes_fragments = request.fragment;
            self.watchers.insert(
                id,
                Watcher { selection, start, key_bytes, wants_progress, takes_fragments, is_busy: false },
            );
            self.key_bytes += key_bytes;
        }
        drop(hub);
        self.send(WatchResponse { created: true, ..self.message(id, revision) });
        if start < compacted {
            self.send_gap(id, Gap::Compacted(compacted));
        }
        Ok(())
    }

    fn draw_id(&mut self) -> i64 {
        let id = (self.next_id..)
            .find(|id| !self.watchers.contains_key(id))
            .expect("there are fewer watchers than ids");
        self.next_id = id + 1;
        id
    }

    /// Returns whether there was such a watcher.
    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        self.server.shared.hub.lock().remove((self.number, id));
        self.key_bytes -= watcher.key_bytes;
        true
    }
}

/// Splits `events` into fragments of about `max_bytes`. Returns the number of events in each but the last.
fn fragment_lengths(events: &[WatcherEvent], max_bytes: usize) -> Vec<usize> {
    let mut lengths = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, event) in events.iter().enumerate() {
        // Each event has a few bytes of framing.
        let event_bytes = event.encoded_len() + 8;
        if bytes > 0 && bytes + event_bytes > max_bytes {
            lengths.push(index - start);
            start = index;
            bytes = 0;
        }
        bytes += event_bytes;
    }
    lengths
}
