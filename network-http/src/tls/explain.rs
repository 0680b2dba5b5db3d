//! What an error of a handshake means, in words for an operator. Without I/O.

use std::io;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// What is wrong with a certificate that does not pass. Continues "the certificate".
pub(super) fn certificate(error: &Error) -> String {
    use CertificateError as Bad;
    let Error::InvalidCertificate(error) = error else { return format!("cannot be used: {error}") };
    match error {
        // The signature is wrong if the name of the CA is right, as with two CAs that were made by the same command.
        Bad::UnknownIssuer | Bad::BadSignature => {
            "was not signed by the CA: it signed itself, or another CA did, or a certificate between them is missing"
                .to_owned()
        }
        Bad::ExpiredContext { time, not_after } => format!("expired {} ago", distance(*time, *not_after)),
        Bad::Expired => "has expired".to_owned(),
        Bad::NotValidYetContext { time, not_before } => {
            format!("is valid only in {}: compare the clocks", distance(*not_before, *time))
        }
        Bad::NotValidYet => "is not valid yet: compare the clocks".to_owned(),
        Bad::NotValidForNameContext { expected, presented } => {
            // They come as `DnsName("node-1.shop")`.
            let name = |shown: &String| {
                let inner = shown.split_once('(').map_or(shown.as_str(), |(_, inner)| inner);
                inner.trim_matches([')', '"']).to_owned()
            };
            let presented: Vec<String> = presented.iter().map(name).collect();
            let presented = if presented.is_empty() { "no name".to_owned() } else { presented.join(", ") };
            format!("is not for {}: it has {presented}", expected.to_str())
        }
        Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. } => {
            "may not be used for this: its extended key usage must name both server and client authentication".to_owned()
        }
        error => format!("is not valid: {error}"),
    }
}

/// The time from `earlier` to `later`, in the largest unit that fits.
fn distance(later: UnixTime, earlier: UnixTime) -> String {
    let seconds = Duration::from_secs(later.as_secs().saturating_sub(earlier.as_secs())).as_secs();
    let (number, unit) = match seconds {
        0..120 => (seconds, "s"),
        120..7_200 => (seconds / 60, "minutes"),
        7_200..172_800 => (seconds / 3_600, "hours"),
        _ => (seconds / 86_400, "days"),
    };
    format!("{number} {unit}")
}

/// The error of the TLS library in an I/O error, if there is one.
pub(super) fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the other side answered in something else than TLS.
pub(super) fn is_plain_text(error: &io::Error) -> bool {
    matches!(of_tls(error), Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Why a handshake failed. `it` is the other side.
pub(super) fn handshake(error: &io::Error) -> String {
    match of_tls(error) {
        Some(error @ Error::InvalidCertificate(_)) => format!("its certificate {}", certificate(error)),
        Some(Error::NoCertificatesPresented) => "it shows no certificate".to_owned(),
        Some(Error::AlertReceived(alert)) => alert_received(*alert),
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "it does not speak TLS, and this side requires it".to_owned()
        }
        Some(Error::PeerIncompatible(_)) => "it does not speak TLS 1.3".to_owned(),
        Some(error) => format!("the TLS handshake failed: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it ended the connection during the TLS handshake".to_owned()
        }
        None => format!("the connection broke during the TLS handshake: {error}"),
    }
}

fn alert_received(alert: AlertDescription) -> String {
    use AlertDescription as Alert;
    let why = match alert {
        Alert::UnknownCA | Alert::DecryptError => "it does not trust the CA that signed it",
        Alert::CertificateExpired => "it has expired, or is not valid yet",
        Alert::CertificateRequired => return "it requires a certificate, and none was shown".to_owned(),
        Alert::BadCertificate
        | Alert::CertificateUnknown
        | Alert::CertificateRevoked
        | Alert::AccessDenied => "its log says why",
        Alert::UnsupportedCertificate => "its extended key usage does not name client authentication",
        Alert::ProtocolVersion => return "it does not speak TLS 1.3".to_owned(),
        alert => return format!("it refused the TLS handshake ({alert:?})"),
    };
    format!("it refuses the certificate of this side: {why}")
}
