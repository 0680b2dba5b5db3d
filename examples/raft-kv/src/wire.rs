//! The paths, headers and JSON bodies that server and client share.

use std::borrow::Cow;

use base64::DecodeError;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use clap::ValueEnum;
pub(crate) use openraft_ctl::wire::{ErrorBody, ErrorCode, LEADER_ONLY_HEADER};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// Where keys live: this path, then the key, percent-encoded.
pub(crate) const KV_PATH: &str = "/v1/kv/";
/// Keys by their prefix, with a [`ListQuery`].
pub(crate) const LIST_PATH: &str = "/v1/keys";
/// The maximum size of the keys and values in a [`Page`]. A page with a single key may exceed it.
pub(crate) const MAX_PAGE_BYTES: usize = 1024 * 1024;
/// All keys and values of a node as lines.
pub(crate) const EXPORT_PATH: &str = "/v1/export";
/// Where a node is told to take a snapshot.
pub(crate) const SNAPSHOT_PATH: &str = "/v1/snapshot";
/// Whether the process runs.
pub(crate) const HEALTH_PATH: &str = "/healthz";
/// Whether the node can serve.
pub(crate) const READY_PATH: &str = "/readyz";

/// This interface's own name for [`LEADER_ONLY_HEADER`].
pub(crate) const NO_FORWARD_HEADER: &str = "x-raft-kv-no-forward";
/// The version of the value: the log index of the entry that wrote it.
pub(crate) const VERSION_HEADER: &str = "x-raft-kv-version";
/// The log index of the last write in what the answering node exports.
pub(crate) const APPLIED_INDEX_HEADER: &str = "x-raft-kv-applied-index";

/// The code for a key that is empty, too long or not UTF-8.
#[allow(deprecated, reason = "this interface has promised the code to its clients")]
pub(crate) const BAD_KEY: ErrorCode = ErrorCode::BadKey;

/// The characters that are percent-encoded in a path: all except letters, digits and the ones removed here.
const KEY_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The path of a key.
pub(crate) fn key_path(key: &str) -> String {
    format!("{KV_PATH}{}", utf8_percent_encode(key, KEY_SET))
}

/// The path of a key, for a write that happens only if the key has this version.
pub(crate) fn key_path_if(key: &str, if_version: Option<u64>) -> String {
    let path = key_path(key);
    match if_version {
        Some(version) => format!("{path}?if_version={version}"),
        None => path,
    }
}

/// How fresh a read must be: `?consistency=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Consistency {
    /// Sees every write acknowledged before the read began. The client asks the leader.
    #[default]
    Linearizable,
    /// The same, but skips a round trip while the leader holds a lease. This trusts clocks. Falls back to
    /// `linearizable` unless the leader runs with --lease-reads.
    Lease,
    /// The same, but the client asks any node, which first catches up with the leader's commit index.
    Follower,
    /// Sees whatever the node has applied, which may be out of date.
    Stale,
}

impl Consistency {
    /// Appends this consistency to `path` as a query string.
    pub(crate) fn on(self, path: &str) -> String {
        let name = self.to_possible_value().expect("no value is skipped");
        format!("{path}?consistency={}", name.get_name())
    }
}

/// Which keys are listed, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListQuery {
    /// Only keys with this prefix.
    #[serde(default)]
    pub(crate) prefix: String,
    /// Only those that sort after this one.
    pub(crate) after: Option<String>,
    /// Whether to include the values.
    #[serde(default)]
    pub(crate) values: bool,
    /// About how much a page may hold; no more than [`MAX_PAGE_BYTES`] in any case.
    pub(crate) max_bytes: Option<usize>,
    /// How fresh they must be.
    #[serde(default)]
    pub(crate) consistency: Consistency,
}

impl ListQuery {
    /// Path and query string.
    pub(crate) fn path(&self) -> String {
        let mut path = self.consistency.on(LIST_PATH);
        path += &format!("&prefix={}", utf8_percent_encode(&self.prefix, KEY_SET));
        if let Some(after) = &self.after {
            path += &format!("&after={}", utf8_percent_encode(after, KEY_SET));
        }
        if self.values {
            path += "&values=true";
        }
        if let Some(bytes) = self.max_bytes {
            path += &format!("&max_bytes={bytes}");
        }
        path
    }
}

/// The key in a path that begins with [`KV_PATH`]; `None` if it is not UTF-8.
pub(crate) fn key_of_path(path: &str) -> Option<String> {
    let encoded = path.strip_prefix(KV_PATH)?;
    percent_decode_str(encoded).decode_utf8().ok().map(|key| key.into_owned())
}

/// The answer to an applied write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriteAnswer {
    /// The index of the log entry; after a put, the key's version.
    pub(crate) log_index: u64,
    /// Whether the key had a value before.
    pub(crate) existed: bool,
}

/// A value in JSON. Both forms are lossless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum JsonValue {
    /// A value that is valid UTF-8.
    Value(String),
    /// Any other value, in Base64.
    ValueBase64(String),
}

/// A key in JSON, with its version and, where it was asked for, its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) key: String,
    pub(crate) version: u64,
    #[serde(flatten)]
    value: Option<JsonValue>,
}

impl Listed {
    pub(crate) fn new(key: &str, version: u64, value: Option<&Bytes>) -> Self {
        let value = value.map(|value| match std::str::from_utf8(value) {
            Ok(text) => JsonValue::Value(text.to_owned()),
            Err(_) => JsonValue::ValueBase64(BASE64_STANDARD.encode(value)),
        });
        Self { key: key.to_owned(), version, value }
    }

    /// The value, byte for byte; empty if none was asked for.
    pub(crate) fn value(&self) -> Result<Cow<'_, [u8]>, DecodeError> {
        match &self.value {
            None => Ok(Cow::default()),
            Some(JsonValue::Value(text)) => Ok(text.as_bytes().into()),
            Some(JsonValue::ValueBase64(text)) => BASE64_STANDARD.decode(text).map(Cow::from),
        }
    }
}

/// One page of a listing, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) keys: Vec<Listed>,
    /// If more keys follow: the last key of this page. Ask for the keys after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_after: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_the_way_through_a_path() {
        for key in ["a", "a/b", "with space", "100%", "ä€", "?x=1#y", "..", "\n"] {
            let path = key_path(key);
            assert!(path.is_ascii() && !path.contains(['?', '#', ' ']), "{path}");
            assert_eq!(key_of_path(&path).as_deref(), Some(key));
        }
        assert_eq!(key_of_path("/v1/kv/a/b").as_deref(), Some("a/b"));
        assert_eq!(key_of_path("/v1/kv/%ff"), None);
    }

    #[test]
    fn an_error_code_of_a_newer_server_is_still_an_error() {
        let body: ErrorBody = serde_json::from_str(r#"{"code":"brand_new","message":"m"}"#).unwrap();
        assert_eq!((body.code, body.leader), (ErrorCode::Other, None));
    }

    #[test]
    fn a_consistency_is_asked_for_by_the_name_that_is_understood() {
        for consistency in Consistency::value_variants() {
            let path = consistency.on("/p");
            let name = path.strip_prefix("/p?consistency=").unwrap();
            assert_eq!(serde_json::from_str::<Consistency>(&format!("{name:?}")).unwrap(), *consistency);
        }
    }
    #[test]
    fn a_value_in_json_keeps_every_byte_and_stays_readable_where_it_is_text() {
        for (value, json) in [
            (&b"Oslo"[..], r#"{"key":"k\n","version":7,"value":"Oslo"}"#),
            (b"", r#"{"key":"k\n","version":7,"value":""}"#),
            (
                b"\0\x1b\r\n\x7f\"",
                "{\"key\":\"k\\n\",\"version\":7,\"value\":\"\\u0000\\u001b\\r\\n\x7f\\\"\"}",
            ),
            (b"\xff\x00", r#"{"key":"k\n","version":7,"value_base64":"/wA="}"#),
        ] {
            let listed = Listed::new("k\n", 7, Some(&Bytes::copy_from_slice(value)));
            assert_eq!(serde_json::to_string(&listed).unwrap(), json);
            let read: Listed = serde_json::from_str(json).unwrap();
            assert_eq!((read.key.as_str(), &*read.value().unwrap()), ("k\n", value));
        }
        let bare = Listed::new("k", 7, None);
        assert_eq!(serde_json::to_string(&bare).unwrap(), r#"{"key":"k","version":7}"#);
        assert_eq!(serde_json::from_str::<Listed>(r#"{"key":"k","version":7}"#).unwrap(), bare);
    }
}
