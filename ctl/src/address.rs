//! Parses the addresses on a command line.

/// What is wrong with an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// There is no port.
    #[error("`{0}` has no port; use HOST:PORT, such as 127.0.0.1:7101")]
    NoPort(String),
    /// There is no host.
    #[error("`{0}` has no host; use HOST:PORT, such as 127.0.0.1:7101")]
    NoHost(String),
    /// The port is not a number from 1 to 65535.
    #[error(
        "`{0}` does not end in a port number from 1 to 65535; an IPv6 address needs brackets, as in [::1]:7101"
    )]
    BadPort(String),
    /// It is a URL with an unsupported scheme.
    #[error(
        "`{0}` does not begin with http://; use HOST:PORT, and if the cluster uses TLS, pass --tls-cert, \
         --tls-key and --tls-ca"
    )]
    NotHttp(String),
    /// It is a URL with a path.
    #[error("`{0}` has a path; use only http://HOST:PORT")]
    HasPath(String),
}

/// Checks that `text` is `HOST:PORT`. The host is not resolved, because its name may only resolve later.
pub fn parse_address(text: &str) -> Result<String, AddressError> {
    let text = text.trim();
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(AddressError::NoPort(text.to_owned()));
    };
    if host.is_empty() {
        return Err(AddressError::NoHost(text.to_owned()));
    }
    let bracketed = host.starts_with('[') && host.ends_with(']');
    match port.parse::<u16>() {
        // The last part of an IPv6 address without brackets only looks like a port.
        Ok(port) if port > 0 && (bracketed || !host.contains(':')) => Ok(text.to_owned()),
        _ => Err(AddressError::BadPort(text.to_owned())),
    }
}

/// Parses `HOST:PORT` or `http://HOST:PORT/`, and returns `HOST:PORT`.
pub fn parse_endpoint(text: &str) -> Result<String, AddressError> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
    if !scheme.eq_ignore_ascii_case("http") {
        return Err(AddressError::NotHttp(text.to_owned()));
    }
    match rest.split_once('/') {
        Some((_, path)) if !path.is_empty() => Err(AddressError::HasPath(text.to_owned())),
        Some((address, _)) => parse_address(address),
        None => parse_address(rest),
    }
}

/// The prefix of an endpoint that requires TLS.
const HTTPS: &str = "https://";

/// Like [`parse_endpoint`], but also accepts `https://HOST:PORT/`. That scheme is kept for [`without_https`].
pub(crate) fn parse_endpoint_or_https(text: &str) -> Result<String, AddressError> {
    match text.trim().split_at_checked(HTTPS.len()) {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case(HTTPS) => {
            Ok(format!("{HTTPS}{}", parse_endpoint(rest)?))
        }
        _ => parse_endpoint(text),
    }
}

/// Parses the `HOST:PORT` at which other nodes reach a node, written like any endpoint. The scheme is
/// dropped, because the nodes' own settings decide whether they use TLS.
pub(crate) fn parse_node_address(text: &str) -> Result<String, AddressError> {
    Ok(without_https(&parse_endpoint_or_https(text)?).0.to_owned())
}

/// The `HOST:PORT` of an endpoint, and whether it must be reached with TLS.
pub(crate) fn without_https(endpoint: &str) -> (&str, bool) {
    endpoint.strip_prefix(HTTPS).map_or((endpoint, false), |address| (address, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_may_be_a_url() {
        for text in ["a:1", "a:1/", "http://a:1", "HTTP://a:1/", " http://a:1 "] {
            assert_eq!(parse_endpoint(text).as_deref(), Ok("a:1"), "{text:?}");
        }
        for (text, expected) in [
            ("https://a:1", "does not begin with http://"),
            ("http://a:1/v1/kv/k", "has a path"),
            ("http://a", "`a` has no port"),
            ("http://", "has no port"),
            ("::1:7101", "needs brackets"),
        ] {
            let error = parse_endpoint(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text:?} gives {error:?}, not {expected:?}");
        }
    }
}
