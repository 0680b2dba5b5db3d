//! Protects against cross-site request forgery and DNS rebinding: foreign web pages may not make changes, and a
//! page that only appears to be the node's own may not read data.
//!
//! A browser lets any page send a `POST` to any address without a preflight, and presents its client certificate
//! there. It names the page in `Origin`, and says in `Sec-Fetch-Site` whether the page is the server's own.
//! Other clients send neither header.

use std::net::IpAddr;

use hyper::Request;
use hyper::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT};
use openraft_network_http::Role;

/// The origins that may make changes, besides the node's own.
#[derive(Default)]
pub(crate) struct Origins {
    /// As browsers write them: `https://host` or `https://host:port`.
    pub(crate) trusted: Vec<String>,
    /// The node's own address, if it does not require credentials.
    ///
    /// The owner of a DNS name can point it to such a node after a page has loaded, and the browser then treats
    /// the node as the page's own server (DNS rebinding). So a browser that uses plain text gets more than the
    /// monitor role only under a name that no attacker controls.
    pub(crate) unguarded_at: Option<String>,
}

/// The server that received a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Server {
    OfNode,
    /// The node knows neither this server's names nor the credentials that it requires.
    OfApplication,
}

impl Origins {
    /// Checks a request for a route that needs this role.
    ///
    /// # Errors
    /// The reason for a refusal.
    pub(crate) fn judge<B>(&self, request: &Request<B>, needed: Role, server: Server) -> Result<(), String> {
        let is_name_checked = server == Server::OfNode && needed.includes(Role::Client);
        if is_name_checked {
            self.check_name(request, requested_host(request))?;
        }
        if request.method().is_safe() {
            return Ok(());
        }
        let origin = header(request, ORIGIN.as_str());
        let is_same_origin = match (header(request, "sec-fetch-site"), origin) {
            // This works even behind a proxy that rewrites `Host`.
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => origin
                .split_once("://")
                .zip(requested_host(request))
                .is_some_and(|((_, page), requested_host)| page.eq_ignore_ascii_case(requested_host)),
            (None, None) => return Ok(()),
        };
        let origin = origin.unwrap_or("another origin");
        let is_trusted =
            self.trusted.iter().any(|trusted| trusted.trim_end_matches('/').eq_ignore_ascii_case(origin));
        if is_trusted || is_same_origin {
            if is_name_checked {
                // Check the origin's name too, because a proxy may have rewritten `Host`.
                self.check_name(request, origin.strip_prefix("http://"))?;
            }
            return Ok(());
        }
        Err(format!(
            "this request came from a web page at {origin}, which may not make changes here; if the page is \
             yours, allow its origin with --trust-origin"
        ))
    }

    /// Whether no attacker controls the host in `address`: it is an IP address, a trusted origin, the node's own
    /// name or `localhost`.
    fn is_known(&self, address: &str, own_address: &str) -> bool {
        let trusted =
            self.trusted.iter().filter_map(|origin| Some(origin.split_once("://")?.1.trim_end_matches('/')));
        let mut known = trusted.chain([own_address, "localhost"]);
        host(address).parse::<IpAddr>().is_ok()
            || known.any(|known| host(known).eq_ignore_ascii_case(host(address)))
    }

    /// Refuses a browser that may have reached the node by DNS rebinding of `requested_host`.
    fn check_name<B>(&self, request: &Request<B>, requested_host: Option<&str>) -> Result<(), String> {
        let Some(own_address) = &self.unguarded_at else { return Ok(()) };
        let may_be_foreign_page =
            match header(request, ORIGIN.as_str()).map(|origin| origin.split_once("://")) {
                Some(Some((scheme, page))) => scheme == "http" && !self.is_known(page, own_address),
                // `null`, which any page can have its browser send.
                Some(None) => true,
                None => is_plain_text_browser_request(request),
            };
        if !may_be_foreign_page {
            return Ok(());
        }
        match requested_host.filter(|name| !self.is_known(name, own_address)) {
            Some(requested_host) => Err(format!(
                "a browser sent this request in plain text to {requested_host}, a name that an attacker's web page \
                 could be using (DNS rebinding): use the node's IP address, or allow the name with \
                 --trust-origin http://{requested_host}"
            )),
            None => Ok(()),
        }
    }
}

/// Detects a browser without relying on `Origin`, which a page's `GET` to its own server lacks.
///
/// Some browsers let a page change `User-Agent`, so either sign is enough. A page cannot add `Sec-Fetch-*`,
/// which browsers send only to `https` and `localhost`, and Node's `fetch` sends everywhere.
fn is_plain_text_browser_request<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let is_browser = headers.contains_key(ACCEPT_LANGUAGE)
        || header(request, USER_AGENT.as_str()).is_some_and(|agent| agent.contains("Gecko"));
    is_browser && !headers.contains_key("sec-fetch-mode") && !headers.contains_key("sec-fetch-site")
}

fn header<'a, B>(request: &'a Request<B>, name: &str) -> Option<&'a str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The host and port that the client addressed.
fn requested_host<B>(request: &Request<B>) -> Option<&str> {
    request.uri().authority().map(|authority| authority.as_str()).or_else(|| header(request, HOST.as_str()))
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

    /// `request_line` is the method, the host, the origin and the site; `-` leaves a header out.
    fn passes(origins: &Origins, needed: Role, request_line: &str) -> bool {
        let mut words = request_line.split(' ');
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
        for (request_line, expected) in [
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
            assert_eq!(passes(&origins, Role::Operator, request_line), expected, "{request_line}");
        }
    }

    #[test]
    fn a_node_without_credentials_takes_no_change_from_a_page_under_a_name_that_it_does_not_know() {
        let origins = Origins { trusted: Vec::new(), unguarded_at: Some("node:1".to_owned()) };
        for (request_line, expected) in [
            ("POST other:1 - -", true),
            ("POST node:2 http://node:2 -", true),
            ("POST localhost:1 http://localhost:1 same-origin", true),
            ("POST 10.0.0.1:1 http://10.0.0.1:1 -", true),
            ("POST [::1]:1 http://[::1]:1 -", true),
            ("POST proxy.example https://proxy.example same-origin", true),
            ("POST other:1 http://other:1 -", false),
            ("POST 10.0.0.1:1 http://other:1 same-origin", false),
            ("POST 10.0.0.1.other:1 http://10.0.0.1.other:1 -", false),
        ] {
            assert_eq!(passes(&origins, Role::Operator, request_line), expected, "{request_line}");
            assert_eq!(passes(&origins, Role::Client, request_line), expected, "{request_line}");
            assert!(passes(&origins, Role::Monitor, request_line), "{request_line}");
        }
    }

    #[test]
    fn under_a_strangers_name_a_browser_reads_only_what_a_monitor_may_and_a_program_reads_all() {
        let trusted = vec!["http://desk.example:8080/".to_owned()];
        let open = Origins { trusted, unguarded_at: Some("node:1".to_owned()) };
        let browser = "accept-language=en user-agent=Gecko/20100101";
        for (host, headers, expected) in [
            ("other:1", browser, false),
            ("node.other", browser, false),
            ("other:1", "accept-language= user-agent=curl", false),
            ("other:1", "user-agent=Gecko", false),
            ("other:1", "origin=null", false),
            ("NODE:2", browser, true),
            ("localhost:1", browser, true),
            ("[::1]:1", browser, true),
            ("desk.example:1", browser, true),
            ("other:1", "origin=http://desk.example:8080", true),
            ("other:1", "user-agent=curl", true),
            ("other:1", "accept-language=* sec-fetch-mode=cors user-agent=node", true),
            ("proxy.example", "accept-language=en user-agent=Gecko sec-fetch-site=same-origin", true),
        ] {
            let pairs = headers.split(' ').filter_map(|pair| pair.split_once('='));
            let request = pairs
                .fold(Request::get("/").header("host", host), |it, (name, value)| it.header(name, value));
            let request = request.body(()).unwrap();
            for needed in [Role::Client, Role::Operator, Role::Node] {
                assert_eq!(
                    open.judge(&request, needed, Server::OfNode).is_ok(),
                    expected,
                    "{host} {headers}"
                );
                assert_eq!(open.judge(&request, needed, Server::OfApplication), Ok(()));
                assert_eq!(Origins::default().judge(&request, needed, Server::OfNode), Ok(()));
            }
            assert_eq!(open.judge(&request, Role::Monitor, Server::OfNode), Ok(()));
        }
    }
}
