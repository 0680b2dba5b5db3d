//! A TCP proxy in front of a node. It simulates a line that has a limited rate, and breaks now and then.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// The proxy buffers little, so that data waits at its sender, as with a real slow line.
const BUFFER_BYTES: u32 = 64 * 1024;
const PIECE_BYTES: usize = 16 * 1024;

/// The settings of a line.
#[derive(Clone, Debug, clap::Args)]
pub struct Line {
    /// Where the line begins.
    #[arg(long)]
    listen: SocketAddr,
    /// The node where it ends.
    #[arg(long)]
    to: SocketAddr,
    /// How many bytes it carries in a second, each way. Without it, the line has no limit.
    #[arg(long)]
    rate: Option<u64>,
    /// All connections break whenever this many more bytes have gone to the node.
    #[arg(long, default_value_t = 100 << 20)]
    break_every: u64,
    /// How often they do.
    #[arg(long, default_value_t = 0)]
    breaks: u64,
}

struct LineState {
    line: Line,
    /// How many bytes have gone to the node.
    carried: AtomicU64,
    /// How often the line has broken.
    broken: watch::Sender<u64>,
}

/// One direction of the line.
#[derive(Default)]
struct Direction {
    /// When the next piece may leave.
    free_at: Mutex<Option<Instant>>,
}

impl Direction {
    async fn pass(&self, bytes: usize, rate: Option<u64>) {
        let Some(rate) = rate else { return };
        let at = {
            let mut free_at = self.free_at.lock();
            let begin = free_at.unwrap_or_else(Instant::now).max(Instant::now());
            *free_at.insert(begin + Duration::from_secs_f64(bytes as f64 / rate as f64))
        };
        sleep_until(at).await;
    }
}

impl Line {
    /// Carries connections until the process ends. Twice a second, prints how many bytes have gone to the
    /// node, and how often the line has broken.
    ///
    /// # Errors
    /// If it cannot listen on its address.
    pub async fn run(self) -> std::io::Result<()> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
        socket.bind(self.listen)?;
        let listener = socket.listen(1024)?;
        let shared =
            Arc::new(LineState { line: self, carried: AtomicU64::new(0), broken: watch::Sender::new(0) });
        let (there, back) = (Arc::new(Direction::default()), Arc::new(Direction::default()));
        let told = shared.clone();
        tokio::spawn(async move {
            loop {
                sleep(Duration::from_millis(500)).await;
                println!("{} {}", told.carried.load(Ordering::Relaxed), *told.broken.borrow());
            }
        });
        loop {
            let (near, _) = listener.accept().await?;
            let (shared, there, back) = (shared.clone(), there.clone(), back.clone());
            tokio::spawn(async move {
                // If the node is down, the connection closes.
                let Ok(far) = TcpStream::connect(shared.line.to).await else { return };
                let _ = (near.set_nodelay(true), far.set_nodelay(true));
                let mut broken = shared.broken.subscribe();
                let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
                tokio::select! {
                    _ = broken.changed() => {}
                    () = shared.copy(near_in, far_out, &there, true) => {}
                    () = shared.copy(far_in, near_out, &back, false) => {}
                }
            });
        }
    }
}

impl LineState {
    /// Copies until one side closes.
    async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        way: &Direction,
        to_node: bool,
    ) {
        // About a tenth of a second on a slow line, so that it really carries what its rate says.
        let piece_bytes =
            self.line.rate.map_or(PIECE_BYTES, |rate| (rate as usize / 10).clamp(1, PIECE_BYTES));
        let mut piece = vec![0; piece_bytes];
        while let Ok(read @ 1..) = from.read(&mut piece).await {
            if to_node {
                let carried = self.carried.fetch_add(read as u64, Ordering::Relaxed) + read as u64;
                let due = (carried / self.line.break_every.max(1)).min(self.line.breaks);
                self.broken.send_if_modified(|broken| std::mem::replace(broken, due.max(*broken)) < due);
            }
            way.pass(read, self.line.rate).await;
            if to.write_all(&piece[..read]).await.is_err() {
                return;
            }
        }
    }
}
