//! The signals that end a server.

use std::io::Read;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use super::supervisor::{self, Supervisor};
use crate::exit::Failure;

/// A start that takes longer than this is reported as ready anyway. It may be waiting for other members,
/// which systemd may only start once this one is ready.
const READY_AFTER: Duration = Duration::from_secs(3);

/// Tells a server when to stop: on Ctrl-C, on SIGTERM, and when its terminal closes.
///
/// It also notifies systemd, through `NOTIFY_SOCKET`, when the service is ready and when it is stopping, so a
/// unit can use `Type=notify`. Ready means that the process has started, not that its cluster has a leader.
pub struct Stop {
    interrupt: Option<Signal>,
    terminate: Option<Signal>,
    hangup: Option<Signal>,
    /// Called on SIGHUP, which then does not end the process.
    reload: Option<Box<dyn Fn() + Send>>,
    stdin: Option<oneshot::Receiver<()>>,
    supervisor: Supervisor,
}

impl Stop {
    /// Installs the signal handlers, so that these signals do not terminate the process directly.
    ///
    /// # Errors
    /// Fails if a handler cannot be installed.
    pub fn listen() -> Result<Self, Failure> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        Ok(Self {
            interrupt: Some(install_handler(SignalKind::interrupt())?),
            terminate: Some(install_handler(SignalKind::terminate())?),
            hangup: if hangup_ends(&status) { Some(install_handler(SignalKind::hangup())?) } else { None },
            reload: None,
            stdin: None,
            supervisor: Supervisor::at(std::env::var_os(supervisor::VARIABLE)),
        })
    }

    /// For a server in a simulation, which has no signals and no supervisor.
    #[doc(hidden)]
    pub fn never() -> Self {
        let supervisor = Supervisor::at(None);
        Self { interrupt: None, terminate: None, hangup: None, reload: None, stdin: None, supervisor }
    }

    /// Also stops when standard input is closed, so that a child process that was started with a pipe does
    /// not outlive its parent.
    #[must_use]
    pub fn with_stdin(self) -> Self {
        Self { stdin: Some(stdin_end()), ..self }
    }

    /// Makes SIGHUP call `reload`, as is usual for services. A process that has a terminal still stops on
    /// SIGHUP.
    pub fn reload_on_hangup(&mut self, reload: impl Fn() + Send + 'static) {
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        if has_no_terminal(&stat) {
            self.reload = Some(Box::new(reload));
        }
    }

    /// Like [`reload_on_hangup`](Self::reload_on_hangup), but calls the existing callback first.
    pub(super) fn also_reload_on_hangup(&mut self, reload: impl Fn() + Send + 'static) {
        let before = self.reload.take();
        self.reload_on_hangup(move || {
            if let Some(before) = &before {
                before();
            }
            reload();
        });
    }

    /// Completes when it is time to stop. The future can be dropped, and this can then be called again.
    ///
    /// Its first poll notifies systemd that the service is ready, so use
    /// [`unless_wanted`](Self::unless_wanted) while a node is starting.
    pub async fn wanted(&mut self) {
        self.supervisor.notify_ready();
        self.signalled().await;
    }

    /// Awaits a node's `start`. If it is time to stop before that finishes, drops it and returns `None`.
    ///
    /// This only notifies systemd that the service is ready if the start is still waiting after 3 seconds. So
    /// systemd sees a start that fails immediately, for example because its port is in use.
    pub async fn unless_wanted<T>(&mut self, start: impl Future<Output = T>) -> Option<T> {
        let stopped = async {
            if tokio::time::timeout(READY_AFTER, self.signalled()).await.is_err() {
                self.wanted().await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => None,
            started = start => Some(started),
        }
    }

    async fn signalled(&mut self) {
        let hangup = async {
            received(&mut self.hangup).await;
            while let Some(reload) = &self.reload {
                reload();
                received(&mut self.hangup).await;
            }
        };
        let stdin = async {
            match &mut self.stdin {
                Some(end) => drop(end.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = received(&mut self.interrupt) => tracing::info!("stopping: interrupted"),
            () = received(&mut self.terminate) => tracing::info!("stopping: received SIGTERM"),
            () = hangup => tracing::info!("stopping: the terminal was closed"),
            () = stdin => tracing::info!("stopping: the parent process exited or closed standard input"),
        }
        self.supervisor.notify_stopping();
    }
}

/// Never completes if the signal has no handler.
async fn received(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => _ = signal.recv().await,
        None => std::future::pending().await,
    }
}

fn install_handler(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|e| Failure::error(format!("cannot install signal handlers: {e}")))
}

/// Whether SIGHUP terminates the process with this `/proc/PID/status`. `nohup` makes a process ignore it, and
/// a handler would undo that. Returns `false` if the status does not say, so that no handler is installed.
fn hangup_ends(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // Signal 1 is the lowest bit.
    ignored.is_some_and(|mask| mask & 1 == 0)
}

/// Whether the process with this `/proc/PID/stat` certainly has no terminal.
fn has_no_terminal(stat: &str) -> bool {
    // The name of the program is in parentheses and may contain anything. After it come the state, three ids
    // and the terminal.
    stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(4)) == Some("0")
}

/// Reads standard input on a detached thread, because a blocking read cannot be cancelled.
fn stdin_end() -> oneshot::Receiver<()> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 64];
        let mut stdin = std::io::stdin().lock();
        while stdin.read(&mut buffer).is_ok_and(|n| n > 0) {}
        let _ = sender.send(()); // The receiver may have already stopped because of a signal.
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_start_is_called_ready_only_if_it_waits_and_a_stop_ends_it() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, (parent, stdin)) = (dir.path().join("notify").into_os_string(), oneshot::channel());
        let heard = supervisor::tests::manager(&socket);
        let mut stop =
            Stop { supervisor: Supervisor::at(Some(socket)), stdin: Some(stdin), ..Stop::listen().unwrap() };
        assert_eq!(stop.unless_wanted(tokio::time::sleep(READY_AFTER / 2)).await, Some(()));
        assert!(heard().is_empty());
        assert_eq!(stop.unless_wanted(tokio::time::sleep(READY_AFTER * 2)).await, Some(()));
        assert_eq!(heard(), ["READY=1"]);
        drop(parent);
        assert_eq!(stop.unless_wanted(std::future::pending::<()>()).await, None);
        assert_eq!(heard(), ["STOPPING=1"]);
    }

    #[test]
    fn only_a_process_without_a_terminal_goes_on_after_a_hangup() {
        for (stat, none) in [
            ("7 (shop) S 1 7 7 0 -1 4194560", true),
            ("7 (a) 0 (b)) S 1 7 7 34816 7 4194560", false),
            ("nonsense", false),
            ("", false),
        ] {
            assert_eq!(has_no_terminal(stat), none, "{stat}");
        }
    }

    #[test]
    fn a_process_that_was_started_to_ignore_hangups_goes_on_ignoring_them() {
        for (status, ends) in [
            ("SigBlk:\t0000000000000001\nSigIgn:\t0000000000001000\n", true),
            ("SigIgn:\t0000000000001001\n", false),
            ("SigIgn:\tnonsense\n", false),
            ("", false),
        ] {
            assert_eq!(hangup_ends(status), ends, "{status}");
        }
    }
}
