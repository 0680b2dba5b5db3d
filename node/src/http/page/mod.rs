//! The status page for browsers. It is static, and fetches everything that it displays.
//!
//! The `.js` files form one script, in which `main.js` must come last. `poll.js` fetches data into `state.js`, and most other
//! files draw one part of the page from there. `api.d.ts` describes the responses for the type checker in `.ci/run linters`.

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::header::{ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION};
use hyper::{Method, Request, Response, StatusCode};

use super::access::probes::PAGE_PATH;
use super::service::NodeResponse;

const PAGE: &str = concat!(
    include_str!("page.html"),
    "<style>\n",
    include_str!("page.css"),
    "</style>\n<script>\n\"use strict\";\n",
    include_str!("dom.js"),
    include_str!("format.js"),
    include_str!("state.js"),
    include_str!("poll.js"),
    include_str!("banner.js"),
    include_str!("overview.js"),
    include_str!("operations.js"),
    include_str!("nodes.js"),
    include_str!("groups.js"),
    include_str!("chart.js"),
    include_str!("series.js"),
    include_str!("hot_spots.js"),
    include_str!("stages.js"),
    include_str!("events.js"),
    include_str!("main.js"),
    "</script>\n</html>\n"
);
/// The content security policy: the page may not contact anything but this node.
const POLICY: &str = "default-src 'none'; connect-src 'self'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                      img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(super) fn is_page_request<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET && request.uri().path() == PAGE_PATH
}

pub(super) fn is_root_in_a_browser<B>(request: &Request<B>) -> bool {
    request.uri().path() == "/"
        && request.method() == Method::GET
        && request.headers().get(ACCEPT).is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"))
}

pub(super) fn page() -> Response<Full<Bytes>> {
    let head = Response::builder()
        .header(CONTENT_TYPE, "text/html; charset=utf-8")
        .header(CACHE_CONTROL, "no-cache");
    head.header(CONTENT_SECURITY_POLICY, POLICY).body(PAGE.into()).expect("the headers are valid")
}

pub(super) fn redirect_to_page() -> Response<Full<Bytes>> {
    Response::builder()
        .status(StatusCode::FOUND)
        .header(LOCATION, PAGE_PATH)
        .body(Full::default())
        .expect("the header is valid")
}

/// Passes on the application's `answer` to a browser's request for `/`. If the application has nothing for this
/// caller, redirects to the status page instead.
pub(super) fn redirect_unless_served(answer: axum::response::Response) -> NodeResponse {
    match answer.status() {
        StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => redirect_to_page().map(Either::Left),
        _ => answer.map(Either::Right),
    }
}
