//! Explains handshake errors to an operator. It does no I/O.

use std::io;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// The keys that `ring` can sign with.
pub(super) const KEYS: &str = "use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";

/// Describes why a certificate was rejected. The text completes a sentence that starts with "the certificate".
pub(super) fn certificate(error: &Error) -> String {
    use CertificateError as Bad;
    let Error::InvalidCertificate(error) = error else { return format!("cannot be used: {error}") };
    match error {
        // `BadSignature` means that the CA's name matches but its key does not, as with two CAs that were
        // created by the same command.
        Bad::UnknownIssuer | Bad::BadSignature => {
            "was not signed by the CA: it is self-signed, another CA signed it, or an intermediate \
             certificate is missing"
                .to_owned()
        }
        Bad::ExpiredContext { time, not_after } => format!("expired {} ago", distance(*time, *not_after)),
        Bad::Revoked => "was revoked".to_owned(),
        Bad::Expired => "has expired".to_owned(),
        Bad::NotValidYetContext { time, not_before } => {
            format!("is not valid for another {}: check the clocks", distance(*not_before, *time))
        }
        Bad::NotValidYet => "is not valid yet: check the clocks".to_owned(),
        Bad::NotValidForNameContext { expected, presented } => {
            let presented: Vec<String> = presented.iter().map(|name| bare_name(name)).collect();
            let presented = if presented.is_empty() { "no name".to_owned() } else { presented.join(", ") };
            format!("is not valid for {}: it has {presented}", expected.to_str())
        }
        Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. } => {
            "cannot be used for this purpose: its extended key usage must include both server and client \
             authentication"
                .to_owned()
        }
        Bad::UnsupportedSignatureAlgorithmContext { .. }
        | Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!(
                "has an unsupported signature algorithm: sign with SHA-256 or SHA-384, and for the CA's key \
                 {KEYS}"
            )
        }
        Bad::Other(other) => match other.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "is not an X.509 version 3 certificate: reissue it with an extension, such as subjectAltName"
                    .to_owned()
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "is a CA certificate: reissue it with basicConstraints=CA:FALSE".to_owned()
            }
            Some(webpki::Error::EndEntityUsedAsCa) => {
                "was signed by an intermediate certificate that lacks basicConstraints=CA:TRUE".to_owned()
            }
            _ => format!("is not valid: {other}"),
        },
        error => format!("is not valid: {error}"),
    }
}

/// Extracts the name from text such as `DnsName("node-1.shop")`.
fn bare_name(presented: &str) -> String {
    let inner = presented.split_once('(').map_or(presented, |(_, inner)| inner);
    inner.trim_matches([')', '"']).to_owned()
}

/// The time from `earlier` to `later`.
fn distance(later: UnixTime, earlier: UnixTime) -> String {
    span(later.as_secs().saturating_sub(earlier.as_secs()))
}

/// Formats a duration in the largest suitable unit.
pub(super) fn span(seconds: u64) -> String {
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

/// Whether the other side answered with something other than TLS.
pub(super) fn is_plain_text(error: &io::Error) -> bool {
    matches!(of_tls(error), Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Describes why a handshake failed. In the text, "it" is the other side.
pub(super) fn handshake(error: &io::Error) -> String {
    match of_tls(error) {
        // The library does not say which link of the chain it was.
        Some(error @ Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
            format!("its certificate {}, or an intermediate one did", certificate(error))
        }
        Some(error @ Error::InvalidCertificate(_)) => format!("its certificate {}", certificate(error)),
        Some(Error::NoCertificatesPresented) => "it presented no certificate".to_owned(),
        Some(Error::AlertReceived(alert)) => alert_received(*alert),
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "it does not speak TLS, and this side requires it".to_owned()
        }
        Some(Error::PeerIncompatible(_)) => "it does not speak TLS 1.3".to_owned(),
        Some(error) => format!("the TLS handshake failed: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closed the connection during the TLS handshake".to_owned()
        }
        None => format!("the connection broke during the TLS handshake: {error}"),
    }
}

fn alert_received(alert: AlertDescription) -> String {
    use AlertDescription as Alert;
    let reason = match alert {
        Alert::UnknownCA | Alert::DecryptError => "it does not trust the CA that signed it",
        Alert::CertificateExpired => "it has expired, or is not valid yet",
        Alert::CertificateRequired => return "it requires a certificate, and none was presented".to_owned(),
        Alert::BadCertificate
        | Alert::CertificateUnknown
        | Alert::CertificateRevoked
        | Alert::AccessDenied => "see its log for the reason",
        Alert::UnsupportedCertificate => "its extended key usage does not include client authentication",
        Alert::NoApplicationProtocol => return "it does not speak HTTP/2".to_owned(),
        Alert::ProtocolVersion => return "it does not speak TLS 1.3".to_owned(),
        alert => return format!("it refused the TLS handshake ({alert:?})"),
    };
    format!("it rejected this side's certificate: {reason}")
}
