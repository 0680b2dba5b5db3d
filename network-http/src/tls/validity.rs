//! When a certificate begins and ends (RFC 5280, 4.1.2.5). The TLS library checks these dates, but does not
//! tell them.
//!
//! Only certificates that stand in this program's own files are read here.

use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{CertificateError, Error};

const INTEGER: u8 = 0x02;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;

/// The first and the last second in which a certificate is valid, since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(super) begins: u64,
    pub(super) ends: u64,
}

impl Validity {
    /// `None` if these bytes are no certificate in DER.
    pub(crate) fn of(mut certificate: &[u8]) -> Option<Self> {
        let mut signed = take(&mut certificate, SEQUENCE)?;
        let mut fields = take(&mut signed, SEQUENCE)?;
        if fields.first() == Some(&VERSION) {
            take(&mut fields, VERSION)?;
        }
        // The serial number, the algorithm of the signature, and the issuer.
        for tag in [INTEGER, SEQUENCE, SEQUENCE] {
            take(&mut fields, tag)?;
        }
        let mut dates = take(&mut fields, SEQUENCE)?;
        Some(Self { begins: take_time(&mut dates)?, ends: take_time(&mut dates)? })
    }
}

/// Checks that `certificate` is valid at `time`, with the errors of the TLS library.
pub(super) fn check(certificate: &[u8], time: UnixTime) -> Result<(), Error> {
    let Validity { begins, ends } = Validity::of(certificate).ok_or(CertificateError::BadEncoding)?;
    let [not_before, not_after] =
        [begins, ends].map(|it| UnixTime::since_unix_epoch(Duration::from_secs(it)));
    if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before }.into())
    } else if time > not_after {
        Err(CertificateError::ExpiredContext { time, not_after }.into())
    } else {
        Ok(())
    }
}

/// Takes the first value of `der`, which must have this tag. Returns its content.
fn take<'a>(der: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (&first, rest) = der.strip_prefix(&[tag])?.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (bytes.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    *der = rest;
    Some(content)
}

/// Takes `YYMMDDHHMMSSZ`, or the same with four digits for the year. A time before 1970 is 0.
fn take_time(der: &mut &[u8]) -> Option<u64> {
    let tag = *der.first()?;
    let digits = take(der, tag)?.strip_suffix(b"Z").filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let number = |digits: &[u8]| digits.iter().fold(0, |number, digit| 10 * number + i64::from(digit - b'0'));
    let (year, rest) = match (tag, digits.len()) {
        (UTC_TIME, 12) => (1950 + (number(&digits[..2]) + 50) % 100, &digits[2..]),
        (GENERALIZED_TIME, 14) => (number(&digits[..4]), &digits[4..]),
        _ => return None,
    };
    let [month, day, hour, minute, second] = std::array::from_fn(|i| number(&rest[2 * i..2 * i + 2]));
    let seconds = ((days_since_1970(year, month, day) * 24 + hour) * 60 + minute) * 60 + second;
    Some(u64::try_from(seconds).unwrap_or(0))
}

fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    /// From 1 March of the year 0 to 1 January 1970.
    const EPOCH: i64 = 719_468;
    // In a year that begins in March, the leap day is the last one, and each five months have 153 days.
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1 - EPOCH
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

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
