//! Reads the files again while the program runs, and decides whether what they contain is taken into use.

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;

use super::authorities::Side;
use super::credentials::{Credentials, Demand};
use super::error::TlsError;
use super::expiry::Reminder;
use super::files::Contents;
use super::{Tls, TlsMode, handshake, names};

/// How often a server looks whether its files have changed.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Whoever reloads holds the lock of this, so that an older state of the files cannot replace a newer one.
pub(super) struct Renewal {
    /// What others demand of this program's certificate. A client's must only pass as a client's.
    demands: Vec<Demand>,
    /// What was read last, if it was refused. The inner `None` means that a file could not be read.
    refused: Option<Option<Contents>>,
    reminder: Reminder,
}

impl Default for Renewal {
    fn default() -> Self {
        Self { demands: vec![Demand::Signed(Side::Client)], refused: None, reminder: Reminder::default() }
    }
}

impl Tls {
    /// Says that these are the certificates of node `id` of `cluster`, which others reach at `address`
    /// (`host:port`). From now on, [`reload`](Self::reload) also checks that a new certificate names this
    /// host, and this node if [`node_names`](Self::node_names) is set. If the present one does not, this logs
    /// a warning. `openraft-node` calls it.
    pub fn used_by_node(&self, id: u64, cluster: &str, address: &str) {
        let bound = names::node_name(&id, cluster).ok().filter(|_| self.names >= names::Names::NodeIds);
        let names = handshake::server_name(address).ok().into_iter().chain(bound);
        self.expect([Demand::Signed(Side::Server)].into_iter().chain(names.map(Demand::NodeName)));
    }

    /// Adds demands, and warns of those that the certificate in use does not meet. That is no error: the
    /// others may reach this node through a proxy with a certificate of its own.
    fn expect(&self, demands: impl IntoIterator<Item = Demand>) {
        let mut renewal = self.loaded.renewal.lock();
        for demand in demands {
            if renewal.demands.contains(&demand) {
                continue;
            }
            if let Err(fault) = self.in_use().meet(&demand, &self.loaded.files, UnixTime::now()) {
                warn_of(&fault);
            }
            renewal.demands.push(demand);
        }
    }

    /// Reads the files again, if they have changed. Returns whether new ones were taken into use. A running
    /// server does this every ten seconds.
    ///
    /// New connections then use the new certificates. Open ones go on, except those whose other side has a
    /// certificate of a CA that was removed: they are closed, provided that the new CAs accept this program's
    /// own certificate.
    ///
    /// # Errors
    /// If the new files cannot be used, or if others would refuse the new certificate where they accept the
    /// one in use: as a client's, or on a server also as a server's and for its [names](Self::used_by_node).
    /// The old certificates stay in use then. Each later call tries again, because a certificate may only be
    /// early. While the same files are still refused, it returns `Ok(false)`, so that the reason can be
    /// logged once.
    pub fn reload(&self) -> Result<bool, TlsError> {
        self.reload_at(UnixTime::now())
    }

    pub(super) fn reload_at(&self, now: UnixTime) -> Result<bool, TlsError> {
        let mut renewal = self.loaded.renewal.lock();
        let in_use = self.in_use();
        let read = in_use.contents.read_again(&self.loaded.files);
        let seen = read.clone().ok();
        if renewal.refused.is_none() && seen.as_ref() == Some(&in_use.contents) {
            return Ok(false);
        }
        match read.and_then(|contents| self.renew(&in_use, contents, &renewal.demands, now)) {
            Ok(()) => {
                renewal.refused = None;
                Ok(true)
            }
            Err(_) if renewal.refused.as_ref() == Some(&seen) => Ok(false),
            Err(error) => {
                renewal.refused = Some(seen);
                Err(error)
            }
        }
    }

    fn renew(
        &self,
        in_use: &Credentials,
        contents: Contents,
        demands: &[Demand],
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let files = &self.loaded.files;
        let new = Arc::new(Credentials::new(files, contents)?);
        let mut faults = Vec::new();
        for demand in demands {
            match new.meet(demand, files, now) {
                Ok(()) => {}
                Err(fault) if in_use.meet(demand, files, now).is_ok() => return Err(fault),
                Err(fault) => faults.push(fault),
            }
        }
        faults.dedup();
        faults.iter().for_each(warn_of);

        // A list of CAs that refuses even this program may be a mistake, and the open connections may be all
        // that still works.
        if new.meet(&Demand::Signed(Side::Client), files, now).is_err() {
            self.loaded.open.keep_all();
        } else if let closed @ 1.. = self.loaded.open.keep_only(&new.authorities) {
            tracing::info!(closed, "a CA was removed: the connections with its certificates are closed");
        }
        *self.loaded.in_use.lock() = new;
        Ok(())
    }

    /// Like [`reload`](Self::reload), and logs the result.
    pub fn reload_and_log(&self) {
        match self.reload() {
            Ok(false) => {}
            Ok(true) => tracing::info!("the changed certificates are in use for new connections"),
            Err(error) => tracing::warn!(
                %error,
                "the changed certificates cannot be used: the old ones stay in use, and the new ones are tried again later"
            ),
        }
    }

    fn remind(&self) {
        let mut renewal = self.loaded.renewal.lock();
        if let Some(warning) = renewal.reminder.due(&self.in_use().ends, &self.loaded.files, UnixTime::now())
        {
            tracing::warn!("{warning}");
        }
    }

    /// What a server does regularly: it reads changed files, and logs whether a certificate ends soon and
    /// whether plain text is still in use. Never completes.
    pub(crate) async fn keep_loaded(self) {
        self.expect([Demand::Signed(Side::Server)]);
        self.remind();
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let tls = self.clone();
            let look = move || {
                tls.reload_and_log();
                tls.remind();
            };
            // It may fail when the runtime ends.
            let _ = openraft_adapters::system::thread::spawn_blocking(look).await;
            if self.mode == TlsMode::Prefer {
                self.loaded.plain_text.log();
            }
        }
    }
}

fn warn_of(fault: &TlsError) {
    tracing::warn!(%fault, "others will refuse the certificate that is in use");
}
