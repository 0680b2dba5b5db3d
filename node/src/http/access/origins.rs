//! Refuses changes that a web page of another origin sends.
//!
//! A browser sends a `POST` of any page to any address without asking first, and shows its client certificate
//! there. It names the page in `Origin`, and says in `Sec-Fetch-Site` whether that is the server's own. Other
//! programs send neither header.

use std::net::IpAddr;

use hyper::Request;
use hyper::header::{HOST, ORIGIN};
use openraft_network_http::Role;

/// The pages that may change something, besides the node's own.
#[derive(Default)]
pub(crate) struct Origins {
    /// As browsers write them: `https://host` or `https://host:port`.
    pub(crate) trusted: Vec<String>,
    /// The node's own address, if it asks for no credentials.
    ///
    /// The owner of a name can point it to such a node after a page was loaded, and the browser then takes
    /// the node for the page's own server (DNS rebinding). So a page in plain text gives orders only under a
    /// name that no stranger controls.
    pub(crate) unguarded_at: Option<String>,
}

/// The server that has taken a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Server {
    OfNode,
    /// The node knows neither its names nor the credentials that it asks for.
    OfApplication,
}

impl Origins {
    /// Checks a request for a route that needs this role.
    ///
    /// # Errors
    /// The reason for a refusal.
    pub(crate) fn judge<B>(&self, request: &Request<B>, needed: Role, server: Server) -> Result<(), String> {
        if request.method().is_safe() {
            return Ok(());
        }
        let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let origin = header(ORIGIN.as_str());
        let is_own = match (header("sec-fetch-site"), origin) {
            // This holds also behind a proxy that changes `Host`.
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => {
                let asked = request.uri().authority().map(|asked| asked.as_str()).or(header(HOST.as_str()));
                origin
                    .split_once("://")
                    .zip(asked)
                    .is_some_and(|((_, page), asked)| page.eq_ignore_ascii_case(asked))
            }
            (None, None) => return Ok(()),
        };
        let origin = origin.unwrap_or("another origin");
        let is_trusted =
            self.trusted.iter().any(|trusted| trusted.trim_end_matches('/').eq_ignore_ascii_case(origin));
        let is_doubted =
            server == Server::OfNode && needed.includes(Role::Operator) && self.may_be_rebound(origin);
        if is_trusted || is_own && !is_doubted {
            return Ok(());
        }
        Err(format!(
            "a web page of {origin} has sent this, and may change nothing here; if it is yours, let the node trust its origin \
             (--trust-origin)"
        ))
    }

    fn may_be_rebound(&self, origin: &str) -> bool {
        let (Some(own), Some(page)) = (&self.unguarded_at, origin.strip_prefix("http://")) else {
            return false;
        };
        let page = host(page);
        page != "localhost" && page.parse::<IpAddr>().is_err() && !page.eq_ignore_ascii_case(host(own))
    }
}

/// The host in `host`, `host:port` or `[host]:port`.
fn host(address: &str) -> &str {
    match address.strip_prefix('[') {
        Some(rest) => rest.split_once(']').map_or(rest, |(host, _)| host),
        None => address.split_once(':').map_or(address, |(host, _)| host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `asked` is the method, the host, the origin and the site; `-` leaves a header out.
    fn passes(origins: &Origins, needed: Role, asked: &str) -> bool {
        let mut words = asked.split(' ');
        let mut request = Request::builder().method(words.next().unwrap()).uri("/");
        for (name, value) in ["host", "origin", "sec-fetch-site"].into_iter().zip(words) {
            if value != "-" {
                request = request.header(name, value);
            }
        }
        origins.judge(&request.body(()).unwrap(), needed, Server::OfNode).is_ok()
    }

    #[test]
    fn a_change_passes_if_it_comes_from_no_page_from_the_nodes_own_or_from_a_trusted_one() {
        let origins = Origins { trusted: vec!["https://desk.example/".to_owned()], unguarded_at: None };
        for (asked, expected) in [
            ("POST node:1 - -", true),
            ("GET node:1 http://other cross-site", true),
            ("POST node:1 http://node:1 -", true),
            ("POST inner:1 https://proxy.example same-origin", true),
            ("POST node:1 https://desk.example cross-site", true),
            ("POST node:1 https://desk.example.net cross-site", false),
            ("POST node:1 http://node:2 -", false),
            ("DELETE node:1 http://node:2 same-site", false),
            ("POST node:1 http://node:1 cross-site", false),
            ("POST node:1 null -", false),
            ("POST node:1 - cross-site", false),
            ("POST - http://node:1 -", false),
        ] {
            assert_eq!(passes(&origins, Role::Operator, asked), expected, "{asked}");
        }
    }

    #[test]
    fn a_node_without_credentials_takes_no_orders_from_a_page_under_a_name_that_it_does_not_know() {
        let origins = Origins { trusted: Vec::new(), unguarded_at: Some("node:1".to_owned()) };
        for (asked, expected) in [
            ("POST other:1 - -", true),
            ("POST node:2 http://node:2 -", true),
            ("POST localhost:1 http://localhost:1 same-origin", true),
            ("POST 10.0.0.1:1 http://10.0.0.1:1 -", true),
            ("POST [::1]:1 http://[::1]:1 -", true),
            ("POST proxy.example https://proxy.example same-origin", true),
            ("POST other:1 http://other:1 -", false),
            ("POST 10.0.0.1.other:1 http://10.0.0.1.other:1 -", false),
        ] {
            assert_eq!(passes(&origins, Role::Operator, asked), expected, "{asked}");
            assert!(passes(&origins, Role::Client, asked), "{asked}");
        }
    }
}
