//! Notifies systemd that the service is ready or stopping, using the protocol of `sd_notify(3)`.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};

pub(super) const VARIABLE: &str = "NOTIFY_SOCKET";

/// The service manager that started this process, if it wants notifications.
pub(super) struct Supervisor {
    /// Cleared after a failure, so that there is only one warning.
    socket: Option<OsString>,
    is_start_reported: bool,
}

impl Supervisor {
    pub(super) fn at(socket: Option<OsString>) -> Self {
        Self { socket: socket.filter(|socket| !socket.is_empty()), is_start_reported: false }
    }

    /// Does nothing if the service has already reported that it is ready or stopping.
    pub(super) fn notify_ready(&mut self) {
        if !std::mem::replace(&mut self.is_start_reported, true) {
            self.notify("READY=1");
        }
    }

    pub(super) fn notify_stopping(&mut self) {
        self.is_start_reported = true;
        self.notify("STOPPING=1");
    }

    fn notify(&mut self, state: &str) {
        if let Some(socket) = &self.socket
            && let Err(error) = send(socket, state)
        {
            tracing::warn!(?socket, %error, "cannot send {state} to the service manager at {VARIABLE}");
            self.socket = None;
        }
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    // A manager that is not reading must not block the node for long, but one that is busy at boot gets a
    // moment.
    sender.set_write_timeout(Some(std::time::Duration::from_secs(1)))?;
    sender.send_to_addr(state.as_bytes(), &address(socket)?).map(drop)
}

fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A socket in the place of systemd's, and what has arrived there since the last call.
    pub(in crate::serve) fn manager(socket: &OsStr) -> impl Fn() -> Vec<String> + use<> {
        let manager = UnixDatagram::bind_addr(&address(socket).unwrap()).unwrap();
        manager.set_nonblocking(true).unwrap();
        move || {
            let mut buffer = [0; 64];
            let next =
                || manager.recv(&mut buffer).ok().map(|end| String::from_utf8_lossy(&buffer[..end]).into());
            std::iter::from_fn(next).collect()
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_manager_at_a_path_or_an_abstract_name_hears_once_that_the_service_is_ready() {
        let dir = tempfile::tempdir().unwrap();
        for socket in [dir.path().join("notify").into(), OsString::from(format!("@{}", dir.path().display()))]
        {
            let (heard, mut supervisor) = (manager(&socket), Supervisor::at(Some(socket)));
            supervisor.notify_ready();
            supervisor.notify_ready();
            supervisor.notify_stopping();
            assert_eq!(heard(), ["READY=1", "STOPPING=1"]);
        }
    }

    #[test]
    fn a_manager_that_is_not_there_is_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let mut supervisor = Supervisor::at(Some(dir.path().join("none").into()));
        supervisor.notify_ready();
        assert_eq!(supervisor.socket, None);
    }
}
