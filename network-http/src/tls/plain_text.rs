//! Tracks the hosts that still connect in plain text while a cluster changes to TLS. When there are none, the
//! operator can require TLS.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// The connections of a server that are in plain text.
#[derive(Debug, Default)]
pub(super) struct PlainText(Mutex<PlainTextUse>);

#[derive(Debug, Default)]
struct PlainTextUse {
    open: usize,
    /// The source of the newest connection, if there was one since the last check.
    newest: Option<IpAddr>,
    /// Whether the last log message said that plain text is in use. `None` before the first check.
    last_logged: Option<bool>,
}

/// One connection in plain text, as long as it is open.
#[derive(Debug)]
pub(crate) struct InPlainText(Arc<PlainText>);

impl PlainText {
    pub(super) fn opened(self: &Arc<Self>, remote: IpAddr) -> InPlainText {
        let mut usage = self.0.lock();
        usage.open += 1;
        usage.newest = Some(remote);
        InPlainText(self.clone())
    }

    /// Returns whether plain text was used since the last check, and from where, unless the answer is
    /// unchanged.
    fn changed(&self) -> Option<(bool, Option<IpAddr>)> {
        let mut usage = self.0.lock();
        let newest = usage.newest.take();
        let used = usage.open > 0 || newest.is_some();
        (usage.last_logged.replace(used) != Some(used)).then_some((used, newest))
    }

    /// Logs whether plain text is used, if that has changed.
    pub(super) fn log(&self) {
        match self.changed() {
            Some((true, newest)) => {
                let from = newest.map(|ip| ip.to_string());
                tracing::info!(
                    from,
                    "some peers or clients still connect in plain text: they would be refused if TLS were \
                     required"
                );
            }
            Some((false, _)) => {
                tracing::info!("there are no more plain text connections: TLS can be required")
            }
            None => {}
        }
    }
}

impl Drop for InPlainText {
    fn drop(&mut self) {
        self.0.0.lock().open -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_told_once_and_a_short_connection_counts_until_the_next_look() {
        let (plain_text, ip) = (Arc::new(PlainText::default()), IpAddr::from([10, 0, 0, 1]));
        assert_eq!(plain_text.changed(), Some((false, None)));
        assert_eq!(plain_text.changed(), None);
        drop(plain_text.opened(ip));
        assert_eq!(plain_text.changed(), Some((true, Some(ip))));
        let open = plain_text.opened(ip);
        assert_eq!((plain_text.changed(), plain_text.changed()), (None, None));
        drop(open);
        assert_eq!(plain_text.changed(), Some((false, None)));
    }
}
