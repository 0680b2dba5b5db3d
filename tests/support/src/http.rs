//! One HTTP/1.1 request on a connection of its own, as curl makes it. It shares no code with the library's
//! client.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::wait::PATIENCE;

/// A complete answer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Response {
    /// The status.
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    /// The body, without the framing of chunks.
    pub body: Vec<u8>,
}

impl Response {
    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    /// Checks that it is an error with this status and code, and returns its message.
    #[track_caller]
    pub fn error(&self, status: u16, code: &str) -> String {
        let json = self.json();
        assert_eq!((self.status, json["code"].as_str()), (status, Some(code)), "{json}");
        json["message"].as_str().unwrap().to_owned()
    }
}

/// Sends a request and reads the answer.
///
/// # Errors
/// If no complete answer comes, or the server is silent for [`PATIENCE`].
pub fn request(address: &str, method: &str, path: &str, body: &[u8]) -> io::Result<Response> {
    request_with(address, method, path, &[], body)
}

/// Like [`request`], with further `headers`, each as `name: value`.
///
/// # Errors
/// As [`request`].
pub fn request_with(
    address: &str,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> io::Result<Response> {
    exchange(address, &encode(address, method, path, headers, body), PATIENCE)
}

/// The bytes of a request, for [`exchange`].
pub fn encode(address: &str, method: &str, path: &str, headers: &[&str], body: &[u8]) -> Vec<u8> {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
    );
    [head.as_bytes(), body].concat()
}

/// Sends the bytes of a request and reads the answer.
///
/// # Errors
/// If no complete answer comes, or the server is silent for `limit`.
pub fn exchange(address: &str, request: &[u8], limit: Duration) -> io::Result<Response> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(limit))?;
    // A server that refuses a request need not read it to its end. The connection then breaks, and the answer
    // still counts.
    let sent = stream.write_all(request);
    let mut answer = Vec::new();
    let received = stream.read_to_end(&mut answer);
    parse(&answer).ok_or_else(|| {
        let incomplete = || io::Error::new(io::ErrorKind::UnexpectedEof, "the answer is incomplete");
        sent.and(received).err().unwrap_or_else(incomplete)
    })
}

/// The same requests for tests whose nodes run in the test's own runtime, which must not be blocked. They
/// panic if no answer comes.
pub mod asynchronous {
    use super::{PATIENCE, Response, encode, exchange};

    /// Sends a request and reads the answer.
    pub async fn request(address: &str, method: &str, path: &str, body: &[u8]) -> Response {
        request_with(address, method, path, &[], body).await
    }

    /// Like [`request`], with further `headers`, each as `name: value`.
    pub async fn request_with(
        address: &str,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Response {
        let (request, target) = (encode(address, method, path, headers, body), address.to_owned());
        let result =
            tokio::task::spawn_blocking(move || exchange(&target, &request, PATIENCE)).await.unwrap();
        result.unwrap_or_else(|error| panic!("{address} does not answer {method} {path}: {error}"))
    }
}

/// `None` unless `answer` shows that it is complete: by its length, its last chunk, or a status without a
/// body.
fn parse(answer: &[u8]) -> Option<Response> {
    let (head, rest) = split_once(answer, b"\r\n\r\n")?;
    let head = std::str::from_utf8(head).ok()?.to_lowercase();
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let header = |name: &str| head.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    let body = match (header("content-length:"), header("transfer-encoding:")) {
        (Some(length), _) => (length.parse() == Ok(rest.len())).then(|| rest.to_vec())?,
        (None, Some("chunked")) => join_chunks(rest)?,
        _ => matches!(status, 204 | 304).then(Vec::new)?,
    };
    Some(Response { status, head, body })
}

fn join_chunks(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let (size, after_size) = split_once(rest, b"\r\n")?;
        let size = usize::from_str_radix(std::str::from_utf8(size).ok()?, 16).ok()?;
        let (chunk, after_chunk) = after_size.split_at_checked(size)?;
        rest = after_chunk.strip_prefix(b"\r\n")?;
        if size == 0 {
            return Some(body);
        }
        body.extend_from_slice(chunk);
    }
}

fn split_once<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_only_when_it_is_complete() {
        for (answer, body) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nOslo", "Oslo"),
            ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nO\r\n3\r\nslo\r\n0\r\n\r\n", "Oslo"),
            ("HTTP/1.1 204 No Content\r\n\r\n", ""),
        ] {
            assert_eq!(parse(answer.as_bytes()).unwrap().text(), body);
            for cut in 0..answer.len() {
                assert!(parse(&answer.as_bytes()[..cut]).is_none(), "{:?}", &answer[..cut]);
            }
        }
    }
}
