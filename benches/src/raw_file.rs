//! The least that a durable log must do: one write over blocks that exist, and one sync.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;

use crate::load::{Load, Outcome, closed_loop};

const FILE_BYTES: u64 = 64 << 20;
const BLOCK: usize = 4096;

/// The queue of a [started](RawFile::start) file: the length of each append, and who waits for it.
pub type Appends<W> = mpsc::Sender<(usize, W)>;

/// A file that is written from its beginning to its end, and then again. It has no records and no checksums.
pub struct RawFile {
    file: File,
    /// The bytes in the last block, which the next append writes again.
    last_block: Vec<u8>,
    /// Where the last block begins.
    at: u64,
}

impl RawFile {
    /// Creates the file and fills it with zeros.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn create(path: &Path) -> io::Result<Self> {
        let mut file = File::create(path)?;
        for _ in 0..FILE_BYTES >> 20 {
            file.write_all(&[0; 1 << 20])?;
        }
        // The log store does this too, because small writes into large cached pages are slow.
        openraft_log_store::system::forget_cached(&file.try_clone()?.into(), path)?;
        Ok(Self { file, last_block: Vec::new(), at: 0 })
    }

    /// Appends `bytes` and makes them durable.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let blocks = &mut self.last_block;
        blocks.extend_from_slice(bytes);
        let len = blocks.len();
        // Whole blocks, so that the system need not read them first.
        blocks.resize(len.next_multiple_of(BLOCK), 0);
        if self.at + blocks.len() as u64 > FILE_BYTES {
            self.at = 0;
        }
        self.file.seek(SeekFrom::Start(self.at))?;
        self.file.write_all(blocks)?;
        let full = len / BLOCK * BLOCK;
        blocks.truncate(len);
        blocks.drain(..full);
        self.at += full as u64;
        self.file.sync_data()
    }

    /// Moves the file to a thread. In each round, the thread appends the total length of all waiting appends,
    /// syncs, passes the waiter of each to `synced`, and sleeps for `pause`. It ends when every sender is
    /// dropped, and panics if the disk fails.
    pub fn start<W: Send + 'static>(
        mut self,
        pause: Duration,
        synced: impl Fn(W) + Send + 'static,
    ) -> (Appends<W>, JoinHandle<()>) {
        let (queue, waiting) = mpsc::channel::<(usize, W)>();
        let thread = std::thread::spawn(move || {
            while let Ok(first) = waiting.recv() {
                let round: Vec<_> = [first].into_iter().chain(waiting.try_iter()).collect();
                self.append(&vec![7; round.iter().map(|(bytes, _)| bytes).sum()]).expect("the disk works");
                round.into_iter().for_each(|(_, waiter)| synced(waiter));
                std::thread::sleep(pause);
            }
        });
        (queue, thread)
    }
}

/// A raw file for each node of a cluster, with a thread that writes all that waits and syncs it. There is no
/// Raft and no network.
pub struct RawLogs {
    /// The length of an append.
    bytes: usize,
    queues: Vec<Appends<oneshot::Sender<()>>>,
    threads: Vec<JoinHandle<()>>,
}

impl RawLogs {
    /// Creates the files in `dir`. Each append has `bytes`.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn create(dir: &Path, nodes: u64, bytes: usize) -> io::Result<Self> {
        let mut logs = Self { bytes, queues: Vec::new(), threads: Vec::new() };
        for node in 1..=nodes {
            let file = RawFile::create(&dir.join(format!("raw-{node}")))?;
            let (queue, thread) = file.start(Duration::ZERO, |synced: oneshot::Sender<()>| {
                // The caller does not wait for a minority.
                let _ = synced.send(());
            });
            logs.queues.push(queue);
            logs.threads.push(thread);
        }
        Ok(logs)
    }

    /// Appends to all files. Returns when a majority has synced, the first file among them: a leader applies
    /// only what it has stored.
    ///
    /// # Panics
    /// If the disk fails.
    pub async fn append(&self) {
        let mut answers = self.queues.iter().map(|queue| {
            let (synced, answer) = oneshot::channel();
            queue.send((self.bytes, synced)).expect("the disk works");
            answer
        });
        let (own, mut others) = (answers.next(), answers.collect::<FuturesUnordered<_>>());
        own.expect("there is a file").await.expect("the disk works");
        for _ in 0..self.queues.len() / 2 {
            others.next().await.and_then(Result::ok).expect("the disk works");
        }
    }

    /// Lets the clients of `load` append.
    pub async fn measure(self, load: Load) -> Outcome {
        let logs = Arc::new(self);
        let client = |_| {
            let logs = logs.clone();
            move || {
                let logs = logs.clone();
                async move {
                    logs.append().await;
                    1
                }
            }
        };
        closed_loop(load, client).await
    }
}

impl Drop for RawLogs {
    fn drop(&mut self) {
        self.queues.clear();
        for thread in self.threads.drain(..) {
            // A thread that has panicked has already printed its message.
            let _ = thread.join();
        }
    }
}
