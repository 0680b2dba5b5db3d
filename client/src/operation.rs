//! [`Operation`] is how an application describes a request to its operators.

use std::fmt::Display;

/// A request of the application, as passed to [`Protocol::describe_request`](crate::Protocol::describe_request).
///
/// This enum is exhaustive, so that the compiler tells you about a command that you have not described.
#[derive(Debug)]
pub enum AppRequest<'a, C, Q> {
    /// A write.
    Command(&'a C),
    /// A read.
    Query(&'a Q),
}

/// What a request does, and to which keys. It appears in the slow-request log, the audit log, traces and `raftctl top`, so
/// it must not contain values or secrets.
///
/// ```
/// use openraft_client::Operation;
///
/// let rename = Operation::new("rename").key("photos/a.jpg").key("photos/b.jpg");
/// let clear = Operation::new("clear").prefix("photos/");
/// ```
///
/// Separate the parts of a key with `/`. `raftctl top` then adds up the load of each bucket or directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Operation {
    name: &'static str,
    keys: Vec<KeyRange>,
    detail: Option<String>,
}

/// Some of the keys of an [`Operation`].
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    Key(Vec<u8>),
    Prefix(Vec<u8>),
    /// The end is exclusive. Without one, the range has all keys from the start on.
    Between(Vec<u8>, Option<Vec<u8>>),
    /// The keys are not known in advance.
    Unknown,
}

impl Operation {
    /// Creates an operation that has no keys yet.
    pub fn new(name: &'static str) -> Self {
        Self { name, keys: Vec::new(), detail: None }
    }

    /// Adds a key. The slow-request log and `raftctl top` show the first one, and the audit log checks all.
    pub fn key(self, key: impl AsRef<[u8]>) -> Self {
        self.with(KeyRange::Key(key.as_ref().to_vec()))
    }

    /// Adds all keys that begin with `prefix`.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        self.with(KeyRange::Prefix(prefix.as_ref().to_vec()))
    }

    /// Adds the keys from `start` up to but excluding `end`, or with `None`, all keys from `start` on.
    pub fn range(self, start: impl AsRef<[u8]>, end: Option<&[u8]>) -> Self {
        self.with(KeyRange::Between(start.as_ref().to_vec(), end.map(<[u8]>::to_vec)))
    }

    /// Says that the operation may affect keys that the request does not name. Such a write is audited under every prefix.
    pub fn unknown_keys(self) -> Self {
        self.with(KeyRange::Unknown)
    }

    /// Adds a few words for the logs, such as the id of a lease.
    pub fn detail(self, detail: impl Display) -> Self {
        Self { detail: Some(detail.to_string()), ..self }
    }

    /// Returns the name that the operation was created with.
    pub fn name(&self) -> &'static str {
        self.name
    }

    #[doc(hidden)]
    pub fn key_ranges(&self) -> &[KeyRange] {
        &self.keys
    }

    #[doc(hidden)]
    pub fn detail_text(&self) -> Option<&str> {
        self.detail.as_deref()
    }

    /// The description of a request whose application has none.
    pub(crate) fn undescribed<C, Q>(request: &AppRequest<'_, C, Q>) -> Self {
        match request {
            AppRequest::Command(_) => Self::new("write").unknown_keys(),
            AppRequest::Query(_) => Self::new("read"),
        }
    }

    fn with(mut self, keys: KeyRange) -> Self {
        self.keys.push(keys);
        self
    }
}

impl KeyRange {
    /// Whether a key that begins with `prefix` may be among these.
    pub fn may_include(&self, prefix: &[u8]) -> bool {
        match self {
            Self::Key(key) => key.starts_with(prefix),
            Self::Prefix(own) => own.starts_with(prefix) || prefix.starts_with(own),
            Self::Between(start, end) => {
                let first_candidate = prefix.max(start);
                let is_before_end = end.as_deref().is_none_or(|end| first_candidate < end);
                first_candidate.starts_with(prefix) && is_before_end
            }
            Self::Unknown => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All strings of up to three letters from a small alphabet.
    fn all_keys() -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        for index in 0..1 + 3 + 9 {
            for letter in [0, b'a', u8::MAX] {
                keys.push([&keys[index][..], &[letter]].concat());
            }
        }
        keys
    }

    #[test]
    fn a_range_may_include_a_prefix_exactly_if_some_key_is_in_both() {
        let keys = all_keys();
        let short_keys = &keys[..13];
        for prefix in short_keys {
            let with_prefix: Vec<_> = keys.iter().filter(|key| key.starts_with(prefix)).collect();
            for start in short_keys {
                let expected = with_prefix.iter().any(|key| key.starts_with(start));
                assert_eq!(KeyRange::Prefix(start.clone()).may_include(prefix), expected);

                for end in short_keys.iter().map(Some).chain([None]) {
                    let range = KeyRange::Between(start.clone(), end.cloned());
                    let expected =
                        with_prefix.iter().any(|key| *key >= start && end.is_none_or(|end| *key < end));
                    assert_eq!(range.may_include(prefix), expected, "{range:?} and {prefix:?}");
                }
            }
        }
    }
}
