//! When certificates expire, and when to warn about it.

use tokio_rustls::rustls::pki_types::UnixTime;

use super::explain;
use super::files::Source;

const DAY_S: u64 = 24 * 3_600;
/// How long before expiry the warnings start. The alert in `docs/monitoring/alerts.yml` uses the same period.
const WARN_WITHIN_S: u64 = 21 * DAY_S;

/// The position of a certificate in the chain from a process to its CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChainLink {
    /// The process's own certificate.
    Own,
    /// The intermediate certificate that expires first.
    Intermediate,
    /// The CA that has signed the chain. Other CAs in the same file do not count.
    Ca,
}

impl ChainLink {
    /// `own`, `intermediate` or `ca`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Intermediate => "intermediate",
            Self::Ca => "ca",
        }
    }

    fn described(self, files: &Source) -> String {
        let (which, file) = match self {
            Self::Own => ("the certificate", &files.cert),
            Self::Intermediate => ("an intermediate certificate", &files.cert),
            Self::Ca => ("the CA certificate", files.ca.as_ref().unwrap_or(&files.cert)),
        };
        format!("{which} in {}", file.display())
    }
}

/// When a certificate in use expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateEnd {
    /// Which certificate of the chain this is.
    pub link: ChainLink,
    /// The last second in which it is valid, as Unix time.
    pub unix_seconds: u64,
}

/// Decides when to warn about the earliest expiry: once a day, and immediately after it has passed.
#[derive(Debug, Default)]
pub(super) struct Reminder {
    /// The time of the last warning, and whether the certificate had expired by then.
    last: Option<(u64, bool)>,
}

impl Reminder {
    /// The warning, if one is due.
    pub(super) fn due(&mut self, ends: &[CertificateEnd], files: &Source, now: UnixTime) -> Option<String> {
        let first = ends.iter().min_by_key(|end| end.unix_seconds)?;
        let now = now.as_secs();
        let passed = first.unix_seconds < now;
        let warned_today =
            self.last.is_some_and(|(at, had_passed)| at.abs_diff(now) < DAY_S && had_passed == passed);
        if warned_today || first.unix_seconds > now + WARN_WITHIN_S {
            return None;
        }
        self.last = Some((now, passed));
        let which = first.link.described(files);
        let time = explain::span(first.unix_seconds.abs_diff(now));
        Some(match passed {
            false => {
                format!("{which} expires in {time}: renew it. The new file is picked up without a restart")
            }
            true => format!(
                "{which} expired {time} ago: open connections keep working, but new ones are refused. Renew \
                 it"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::TlsFiles;

    #[test]
    fn the_log_warns_daily_from_three_weeks_before_the_first_end_and_at_once_after_it() {
        let files = TlsFiles { cert: "node.pem".into(), key: "node.key".into(), ca: "ca.pem".into() }.into();
        let ends = [
            CertificateEnd { link: ChainLink::Own, unix_seconds: 300 * DAY_S },
            CertificateEnd { link: ChainLink::Ca, unix_seconds: 100 * DAY_S },
        ];
        let mut reminder = Reminder::default();
        for (now, expected) in [
            (78 * DAY_S, None),
            (79 * DAY_S, Some("the CA certificate in ca.pem expires in 21 days")),
            (80 * DAY_S - 1, None),
            (80 * DAY_S, Some("the CA certificate in ca.pem expires in 20 days")),
            (100 * DAY_S - 5, Some("the CA certificate in ca.pem expires in 5 s")),
            (100 * DAY_S + 5, Some("the CA certificate in ca.pem expired 5 s ago")),
            (100 * DAY_S + 15, None),
        ] {
            let warning = reminder.due(&ends, &files, UnixTime::since_unix_epoch(Duration::from_secs(now)));
            assert_eq!(warning.as_deref().and_then(|words| words.split(':').next()), expected, "{now}");
        }
    }
}
