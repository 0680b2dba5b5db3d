//! Bodies that arrive on virtual time.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures::{StreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::{Frame, SizeHint};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::*;

const KIB: u64 = 1 << 10;
const SHARE: u64 = 1000 * KIB;
const LIMIT: u64 = 2 * SHARE;
const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(1_000_000);

/// The memory of a node.
#[derive(Clone)]
struct Memory {
    env: Env,
    memory: Arc<BodyMemory>,
    reserved: Arc<AtomicU64>,
}

struct Reserved(Arc<AtomicU64>, u64);

impl Drop for Reserved {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl Memory {
    fn new() -> Self {
        Self { env: Env::tokio(), memory: Arc::new(BodyMemory::new(SHARE)), reserved: Arc::default() }
    }

    async fn read(&self, body: impl Body<Data = Bytes, Error: Display> + Unpin) -> Result<u64, BodyError> {
        let reserve = |bytes| {
            assert!(self.reserved.fetch_add(bytes, Relaxed) + bytes <= SHARE, "the rest is for entries");
            Ok(Box::new(Reserved(self.reserved.clone(), bytes)) as Box<dyn Send>)
        };
        read(body, LIMIT, &self.env, &self.memory, &reserve).await.map(|bytes| bytes.len() as u64)
    }

    /// Reads a body of unknown length, whose pieces have these sizes and come after these pauses.
    fn upload(&self, pieces: Vec<(Duration, u64)>) -> JoinHandle<Result<u64, BodyError>> {
        let frames = stream::iter(pieces).then(|(pause, bytes)| async move {
            sleep(pause).await;
            Ok::<_, String>(Frame::data(Bytes::from(vec![0; bytes as usize])))
        });
        let (memory, body) = (self.clone(), StreamBody::new(frames.boxed()));
        tokio::spawn(async move { memory.read(body).await })
    }

    fn silent_after(&self, bytes: u64) -> JoinHandle<Result<u64, BodyError>> {
        self.upload(vec![(MILLISECOND, bytes), (NEVER, 1)])
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_falls_silent_holds_what_has_arrived_and_is_ended_after_half_a_minute() {
    let (memory, began) = (Memory::new(), Instant::now());
    let silent = memory.silent_after(900 * KIB);
    sleep(SECOND).await;
    assert_eq!(memory.reserved.load(Relaxed), 900 * KIB);
    assert!(matches!(silent.await.unwrap(), Err(BodyError::TooSlow { .. })));
    assert_eq!((began.elapsed().as_secs(), memory.reserved.load(Relaxed)), (30, 0));
}

#[tokio::test(start_paused = true)]
async fn a_body_may_take_any_time_at_the_least_rate_and_not_below() {
    let memory = Memory::new();
    let at = |rate| memory.upload(vec![(SECOND, rate); 100]);
    assert_eq!(at(MIN_RATE).await.unwrap(), Ok(100 * MIN_RATE));
    assert!(matches!(at(MIN_RATE / 2).await.unwrap(), Err(BodyError::TooSlow { .. })));
}

#[tokio::test(start_paused = true)]
async fn the_bodies_that_are_furthest_behind_make_room_and_no_more_of_them_than_needed() {
    let (memory, mut silent) = (Memory::new(), Vec::new());
    for _ in 0..4 {
        silent.push(memory.silent_after(SHARE / 4));
        sleep(SECOND).await;
    }
    assert_eq!(memory.upload(vec![(MILLISECOND, SHARE / 4); 2]).await.unwrap(), Ok(SHARE / 2));
    sleep(MILLISECOND).await;
    assert_eq!(silent.iter().map(JoinHandle::is_finished).collect::<Vec<_>>(), [true, true, false, false]);
    assert!(matches!(silent.remove(0).await.unwrap(), Err(BodyError::TooSlow { .. })));
}

#[tokio::test(start_paused = true)]
async fn while_bodies_that_keep_the_rate_take_all_memory_only_small_and_complete_ones_are_read() {
    let memory = Memory::new();
    let first = memory.upload(vec![(MILLISECOND, SHARE), (SECOND / 2, 0)]);
    sleep(10 * MILLISECOND).await;
    let large = memory.upload(vec![(MILLISECOND, 10 * KIB); 2]).await.unwrap();
    assert!(matches!(large, Err(BodyError::Overloaded { .. })), "{large:?}");
    assert_eq!(memory.upload(vec![(MILLISECOND, 8 * KIB); 2]).await.unwrap(), Ok(16 * KIB));
    assert_eq!(memory.read(Full::new(Bytes::from(vec![0; SHARE as usize]))).await, Ok(SHARE));
    assert_eq!(first.await.unwrap(), Ok(SHARE));
}

#[tokio::test(start_paused = true)]
async fn of_many_bodies_that_do_not_fit_together_some_arrive_and_none_waits() {
    let (memory, began) = (Memory::new(), Instant::now());
    let uploads: Vec<_> = (0..20).map(|_| memory.upload(vec![(MILLISECOND, 20 * KIB); 20])).collect();
    let results = futures::future::try_join_all(uploads).await.unwrap();
    assert_eq!(results.iter().filter(|result| **result == Ok(400 * KIB)).count(), 2);
    assert!(began.elapsed() < SECOND && memory.reserved.load(Relaxed) == 0);
}

#[tokio::test(start_paused = true)]
async fn bodies_may_overlap_although_the_budget_barely_fits_the_largest_entry() {
    let config =
        Config { memory_budget_bytes: 8 * SHARE, max_proposal_bytes: 4 * SHARE, ..Config::default() };
    let memory = Memory { memory: memory_for(&config).into(), ..Memory::new() };
    let uploads: Vec<_> = (0..4).map(|_| memory.upload(vec![(MILLISECOND, 50 * KIB); 4])).collect();
    sleep(3 * MILLISECOND).await;
    assert_eq!(memory.reserved.load(Relaxed), 0, "the budget stays free for the largest entry");
    assert_eq!(futures::future::try_join_all(uploads).await.unwrap(), vec![Ok(200 * KIB); 4]);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_alone_may_be_as_large_as_its_limit_and_a_larger_one_is_measured() {
    let memory = Memory::new();
    let quarters = |count| memory.upload(vec![(MILLISECOND, LIMIT / 4); count]);
    assert_eq!(quarters(4).await.unwrap(), Ok(LIMIT));
    assert_eq!(quarters(8).await.unwrap(), Err(BodyError::TooLarge { size: Some(2 * LIMIT), limit: LIMIT }));
    assert_eq!(quarters(1000).await.unwrap(), Err(BodyError::TooLarge { size: None, limit: LIMIT }));
    assert_eq!(memory.reserved.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn a_body_whose_connection_breaks_is_not_taken_for_a_shorter_one() {
    let frames = stream::iter([Ok(Frame::data(Bytes::from("the beginning"))), Err("reset")]);
    let read = Memory::new().read(StreamBody::new(frames)).await;
    assert_eq!(read, Err(BodyError::Incomplete { cause: "reset".to_owned() }));
}

/// Announces one byte, and ends without it.
struct Short;

impl Body for Short {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        Poll::Ready(None)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(1)
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_ends_before_its_announced_length_is_incomplete() {
    assert!(matches!(Memory::new().read(Short).await, Err(BodyError::Incomplete { .. })));
}

#[test]
fn bodies_leave_room_for_the_largest_entry_and_a_quarter_of_what_entries_may_take() {
    let share = |budget: u64, proposal: u64| {
        let (memory_budget_bytes, max_proposal_bytes) = (budget << 20, proposal << 20);
        share_of(&Config { memory_budget_bytes, max_proposal_bytes, ..Config::default() })
    };
    assert_eq!([share(64, 1), share(64, 16), share(64, 32)], [24 << 20, (16 << 20) - 96, 0]);
}
