//! Reads the files again while the program runs, and decides whether what they contain is taken into use.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::authorities::Side;
use super::credentials::{Credentials, Requirement};
use super::error::TlsError;
use super::expiry::Reminder;
use super::files::{Contents, Purpose, Source};
use super::trust::OpenConnections;
use super::{Tls, TlsMode, handshake, names};

/// How often a server looks whether its files have changed.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The certificates that are in use, and the connections that were made with them or with earlier ones.
pub(super) struct Loaded {
    pub(super) files: Source,
    pub(super) in_use: Mutex<Arc<Credentials>>,
    renewal: Mutex<Renewal>,
    pub(super) open: Arc<OpenConnections>,
}

/// Whoever reloads holds the lock of this, so that an older state of the files cannot replace a newer one.
#[derive(Default)]
struct Renewal {
    /// What others demand of this program's certificate.
    requirements: Vec<Requirement>,
    /// What was read last, if it was refused. The inner `None` means that a file could not be read.
    refused: Option<Option<Contents>>,
    /// For the own certificate, and for a separate one for dialling.
    reminders: [Reminder; 2],
}

impl Loaded {
    /// Reads the files. Nothing is demanded of the certificate yet.
    pub(super) fn read(files: Source) -> Result<Arc<Self>, TlsError> {
        let in_use = Mutex::new(Arc::new(Credentials::new(&files, Contents::read(&files)?)?));
        Ok(Arc::new(Self { files, in_use, renewal: Mutex::default(), open: Arc::default() }))
    }

    pub(super) fn in_use(&self) -> Arc<Credentials> {
        self.in_use.lock().clone()
    }

    /// Adds demands, and warns of those that the certificate in use does not meet. That is no error: the
    /// others may reach this node through a proxy with a certificate of its own.
    pub(super) fn require(&self, requirements: impl IntoIterator<Item = Requirement>) {
        let mut renewal = self.renewal.lock();
        for requirement in requirements {
            if self.files.trusts_anyone() || renewal.requirements.contains(&requirement) {
                continue;
            }
            if let Err(fault) = self.in_use().check_requirement(&requirement, &self.files, UnixTime::now()) {
                warn_of(&fault);
            }
            renewal.requirements.push(requirement);
        }
    }

    pub(super) fn reload_at(&self, now: UnixTime) -> Result<bool, TlsError> {
        let mut renewal = self.renewal.lock();
        let in_use = self.in_use();
        let read = in_use.contents.read_again(&self.files);
        let seen = read.clone().ok();
        if renewal.refused.is_none() && seen.as_ref() == Some(&in_use.contents) {
            return Ok(false);
        }
        match read.and_then(|contents| self.renew(&in_use, contents, &renewal.requirements, now)) {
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
        requirements: &[Requirement],
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let files = &self.files;
        let new = Arc::new(Credentials::new(files, contents)?);
        let mut faults = Vec::new();
        for requirement in requirements {
            match new.check_requirement(requirement, files, now) {
                Ok(()) => {}
                Err(fault) if in_use.check_requirement(requirement, files, now).is_ok() => return Err(fault),
                Err(fault) => faults.push(fault),
            }
        }
        faults.dedup();
        faults.iter().for_each(warn_of);

        // A list of CAs that refuses even this program may be a mistake, and the open connections may be all
        // that still works.
        if files.purpose == Purpose::Mutual
            && new.check_requirement(&Requirement::Signed(Side::Client), files, now).is_err()
        {
            self.open.keep_all();
        } else if let closed @ 1.. = self.open.keep_only(&new.authorities) {
            match files.revocations {
                None => tracing::info!(
                    closed,
                    "a CA was removed; closed the connections that used its certificates"
                ),
                Some(_) => tracing::info!(
                    closed,
                    "closed connections whose certificates were revoked or whose CA was removed"
                ),
            }
        }
        *self.in_use.lock() = new;
        Ok(())
    }

    pub(super) fn reload_and_log(&self) {
        let whose = if self.files.purpose == Purpose::Mutual { "" } else { " for clients" };
        match self.reload_at(UnixTime::now()) {
            Ok(false) => {}
            Ok(true) => tracing::info!("the changed certificates{whose} are now in use for new connections"),
            Err(error) => tracing::warn!(
                %error,
                "the changed certificates{whose} cannot be used; keeping the old ones and retrying later"
            ),
        }
    }

    fn remind(&self) {
        let (mut renewal, in_use) = (self.renewal.lock(), self.in_use());
        let dialling = in_use.dialling.as_deref().map(|(files, dialling)| (files, dialling));
        for (reminder, (files, of)) in
            renewal.reminders.iter_mut().zip([(&self.files, &*in_use)].into_iter().chain(dialling))
        {
            if let Some(warning) = reminder.due(&of.ends, files, UnixTime::now()) {
                tracing::warn!("{warning}");
            }
        }
    }

    /// Regularly reads changed files, logs whether a certificate ends soon, and calls `also`. Never completes.
    pub(super) async fn reload_periodically(self: Arc<Self>, also: impl Fn()) {
        self.remind();
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let loaded = self.clone();
            let look = move || {
                loaded.reload_and_log();
                loaded.remind();
            };
            // It may fail when the runtime ends.
            let _ = openraft_adapters::system::thread::spawn_blocking(look).await;
            also();
        }
    }
}

impl Tls {
    /// Says that these are the certificates of node `id` of `cluster`, which others reach at `address`
    /// (`host:port`). From now on, [`reload`](Self::reload) also checks that a new certificate names this
    /// host, and this node if [`node_names`](Self::node_names) is set. If the present one does not, this logs
    /// a warning. `openraft-node` calls it.
    pub fn used_by_node(&self, id: u64, cluster: &str, address: &str) {
        let bound = names::node_name(&id, cluster).ok().filter(|_| self.names >= names::Names::NodeIds);
        let names =
            handshake::server_name(address).ok().into_iter().chain(bound.clone()).map(Requirement::Name);
        self.loaded.require(
            [Requirement::Signed(Side::Server)]
                .into_iter()
                .chain(names)
                .chain(bound.map(Requirement::DiallingName)),
        );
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
        self.loaded.reload_at(UnixTime::now())
    }

    /// Like [`reload`](Self::reload), and logs the result.
    pub fn reload_and_log(&self) {
        self.loaded.reload_and_log();
    }

    /// What a server does regularly: it reads changed files, and logs whether a certificate ends soon and
    /// whether plain text is still in use. Never completes.
    pub(crate) async fn keep_loaded(self) {
        let Self { loaded, mode, plain_text, .. } = self;
        loaded.require([Requirement::Signed(Side::Server)]);
        let log_plain_text = move || {
            if mode == TlsMode::Prefer {
                plain_text.log();
            }
        };
        loaded.reload_periodically(log_plain_text).await;
    }
}

fn warn_of(fault: &TlsError) {
    tracing::warn!(%fault, "others will reject the certificate in use");
}
