//! Reloads the files at runtime, and decides whether to start using their new contents.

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

/// How often a server checks whether its files have changed.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The certificates that are in use, and the connections that were made with them or with earlier ones.
pub(super) struct Loaded {
    pub(super) files: Source,
    pub(super) in_use: Mutex<Arc<Credentials>>,
    renewal: Mutex<Renewal>,
    pub(super) open: Arc<OpenConnections>,
}

/// Its lock is held during a reload, so that older file contents cannot replace newer ones.
#[derive(Default)]
struct Renewal {
    /// What others require of this process's certificate.
    requirements: Vec<Requirement>,
    /// What was read last, if it was refused. The inner `None` means that a file could not be read.
    refused: Option<Option<Contents>>,
    /// One for the main certificate, and one for the separate certificate for dialling.
    reminders: [Reminder; 2],
}

impl Loaded {
    /// Reads the files. The certificate has no requirements to meet yet.
    pub(super) fn read(files: Source) -> Result<Arc<Self>, TlsError> {
        let in_use = Mutex::new(Arc::new(Credentials::new(&files, Contents::read(&files)?)?));
        Ok(Arc::new(Self { files, in_use, renewal: Mutex::default(), open: Arc::default() }))
    }

    pub(super) fn in_use(&self) -> Arc<Credentials> {
        self.in_use.lock().clone()
    }

    /// Adds requirements, and warns about those that the current certificate does not meet. That is not an
    /// error: others may reach this node through a proxy with its own certificate.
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

        // A list of CAs that refuses even this process may be a mistake, and the open connections may be all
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
        let mut renewal = self.renewal.lock();
        let in_use = self.in_use();
        let [main_reminder, dialling_reminder] = &mut renewal.reminders;
        warn_if_due(main_reminder, &in_use, &self.files);
        if let Some((files, dialling)) = in_use.dialling.as_deref() {
            warn_if_due(dialling_reminder, dialling, files);
        }
    }

    /// Periodically reloads changed files, warns about expiring certificates, and calls `also`. Never
    /// completes.
    pub(super) async fn reload_periodically(self: Arc<Self>, also: impl Fn()) {
        self.remind();
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let loaded = self.clone();
            // This can fail while the runtime shuts down.
            let _ = openraft_adapters::system::thread::spawn_blocking(move || {
                loaded.reload_and_log();
                loaded.remind();
            })
            .await;
            also();
        }
    }
}

impl Tls {
    /// Declares that these are the certificates of node `id` of `cluster`, which others reach at `address`
    /// (`host:port`). [`reload`](Self::reload) then also checks that a new certificate names this host, and
    /// this node if [`node_names`](Self::node_names) is set. If the current one does not, this logs a
    /// warning. `openraft-node` calls it.
    pub fn used_by_node(&self, id: u64, cluster: &str, address: &str) {
        let bound =
            if self.names >= names::Names::NodeIds { names::node_name(&id, cluster).ok() } else { None };
        let names =
            handshake::server_name(address).ok().into_iter().chain(bound.clone()).map(Requirement::Name);
        self.loaded.require(
            [Requirement::Signed(Side::Server)]
                .into_iter()
                .chain(names)
                .chain(bound.map(Requirement::DiallingName)),
        );
    }

    /// Reloads the files if they have changed, and returns whether new ones took effect. A running server does
    /// this every ten seconds.
    ///
    /// New connections then use the new certificates. Open ones continue, except those whose other side has a
    /// certificate from a removed CA. These are closed, provided that the new CAs accept this process's own
    /// certificate.
    ///
    /// # Errors
    /// If the new files cannot be used, or if others would refuse the new certificate where they accept the
    /// one in use: as a client's, or on a server also as a server's and for its [names](Self::used_by_node).
    /// The old certificates then stay in use. Each later call tries again, because a certificate may just not
    /// be valid yet. While the same files are still refused, it returns `Ok(false)`, so that the reason is
    /// logged only once.
    pub fn reload(&self) -> Result<bool, TlsError> {
        self.loaded.reload_at(UnixTime::now())
    }

    /// Like [`reload`](Self::reload), and logs the result.
    pub fn reload_and_log(&self) {
        self.loaded.reload_and_log();
    }

    /// A server's periodic TLS task: reloads changed files, and logs whether a certificate expires soon and
    /// whether plain text is still in use. Never completes.
    pub(crate) async fn keep_loaded(self) {
        let Self { loaded, mode, plain_text, .. } = self;
        loaded.require([Requirement::Signed(Side::Server)]);
        loaded
            .reload_periodically(move || {
                if mode == TlsMode::Prefer {
                    plain_text.log();
                }
            })
            .await;
    }
}

fn warn_if_due(reminder: &mut Reminder, credentials: &Credentials, files: &Source) {
    if let Some(warning) = reminder.due(&credentials.ends, files, UnixTime::now()) {
        tracing::warn!("{warning}");
    }
}

fn warn_of(fault: &TlsError) {
    tracing::warn!(%fault, "others will reject the certificate in use");
}
