//! The validity period of a certificate (RFC 5280, 4.1.2.5). The TLS library checks these dates, but does not
//! expose them.
//!
//! Only certificates from this process's own files are parsed here.

use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{CertificateError, Error};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;

/// The first and the last second in which a certificate is valid, as Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(super) begins: u64,
    pub(super) ends: u64,
}

impl Validity {
    /// Returns `None` if these bytes are not a DER certificate. A time before 1970 becomes 0.
    pub(crate) fn of(certificate: &[u8]) -> Option<Self> {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (_, certificate) = parser.parse(certificate).ok()?;
        let dates = certificate.validity();
        let begins = dates.not_before.timestamp().try_into().unwrap_or(0);
        let ends = dates.not_after.timestamp().try_into().unwrap_or(0);
        Some(Self { begins, ends })
    }
}

/// Checks that `certificate` is valid at `time`, with the errors of the TLS library.
pub(super) fn check(certificate: &[u8], time: UnixTime) -> Result<(), Error> {
    let Validity { begins, ends } = Validity::of(certificate).ok_or(CertificateError::BadEncoding)?;
    let not_before = UnixTime::since_unix_epoch(Duration::from_secs(begins));
    let not_after = UnixTime::since_unix_epoch(Duration::from_secs(ends));
    if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before }.into())
    } else if time > not_after {
        Err(CertificateError::ExpiredContext { time, not_after }.into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_time_before_1970_is_zero_and_a_part_of_a_certificate_has_no_dates() {
        let mut params = CertificateParams::default();
        (params.not_before, params.not_after) = (date_time_ymd(1960, 1, 1), date_time_ymd(1970, 1, 2));
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let der = certificate.der();
        assert_eq!(Validity::of(der), Some(Validity { begins: 0, ends: 86_400 }));
        assert!((0..der.len()).all(|length| Validity::of(&der[..length]).is_none()));
    }

    #[test]
    fn the_dates_are_those_that_another_library_has_written() {
        let key = KeyPair::generate().unwrap();
        // Around leap days, and around 2050, when the format changes.
        for year in [1970, 1999, 2000, 2024, 2049, 2050, 2100, 9998] {
            for month in 1..=12 {
                let mut params = CertificateParams::default();
                params.not_before = date_time_ymd(year, month, 1);
                params.not_after = date_time_ymd(year + 1, month, 1) - std::time::Duration::from_secs(1);
                let [begins, ends] =
                    [params.not_before, params.not_after].map(|date| date.unix_timestamp() as u64);
                let certificate = params.self_signed(&key).unwrap();
                assert_eq!(
                    Validity::of(certificate.der()),
                    Some(Validity { begins, ends }),
                    "{year}-{month}"
                );
            }
        }
    }
}
