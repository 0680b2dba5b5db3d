//! Conditional requests: `If-Match` and `If-None-Match` (RFC 9110, 13.1.1 and 13.1.2). The tag of a key is
//! its version in quotes.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue};

use crate::state::NO_VERSION;
use crate::wire::ErrorCode;

use super::errors::{ApiError, describe_version};

/// Which versions a header names.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    /// `*`: any version, if the key exists.
    Any,
    /// The listed versions. Tags that are not versions are ignored.
    These(Vec<u64>),
}

/// How tags are compared (RFC 9110, 8.8.3.2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    /// Weak tags, `W/"…"`, match nothing.
    Strong,
    /// Weak tags match like strong ones.
    Weak,
}

impl Tags {
    fn of(headers: &HeaderMap, name: &HeaderName, comparison: Comparison) -> Option<Self> {
        let weak = comparison == Comparison::Weak;
        let mut found = None;
        for value in headers.get_all(name) {
            let text = value.to_str().unwrap_or_default();
            if text.trim() == "*" {
                return Some(Self::Any);
            }
            let tags = text.split(',').map(str::trim);
            let tags =
                tags.filter_map(|tag| if weak { tag.strip_prefix("W/").or(Some(tag)) } else { Some(tag) });
            let versions =
                tags.filter_map(|tag| tag.strip_prefix('"')?.strip_suffix('"')?.parse::<u64>().ok());
            found.get_or_insert_with(Vec::new).extend(versions);
        }
        found.map(Self::These)
    }

    fn has(&self, version: u64) -> bool {
        match self {
            Self::Any => version != NO_VERSION,
            Self::These(versions) => version != NO_VERSION && versions.contains(&version),
        }
    }
}

/// A request's conditions on the version of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Preconditions {
    one_of: Option<Tags>,
    none_of: Option<Tags>,
}

impl Preconditions {
    /// The conditions of a request.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        Self {
            one_of: Tags::of(headers, &IF_MATCH, Comparison::Strong),
            none_of: Tags::of(headers, &IF_NONE_MATCH, Comparison::Weak),
        }
    }

    pub(super) fn is_none(&self) -> bool {
        self.one_of.is_none() && self.none_of.is_none()
    }

    /// Whether `If-Match` holds for a key of this version.
    fn matches(&self, version: u64) -> bool {
        self.one_of.as_ref().is_none_or(|tags| tags.has(version))
    }

    /// Whether `If-None-Match` holds.
    pub(super) fn is_new(&self, version: u64) -> bool {
        self.none_of.as_ref().is_none_or(|tags| !tags.has(version))
    }

    /// Checks both headers for a write.
    ///
    /// # Errors
    /// `precondition_failed`, with the version that the key has.
    pub(super) fn check_write(&self, key: &str, version: u64) -> Result<(), ApiError> {
        if self.matches(version) && self.is_new(version) {
            return Ok(());
        }
        Err(failed(key, version, "the If-Match or If-None-Match condition failed; nothing was changed"))
    }

    /// Checks `If-Match` for a read. `If-None-Match` never makes a read fail.
    ///
    /// # Errors
    /// `precondition_failed`, with the version that the key has.
    pub(super) fn check_read(&self, key: &str, version: u64) -> Result<(), ApiError> {
        if self.matches(version) {
            return Ok(());
        }
        Err(failed(
            key,
            version,
            "the If-Match condition failed; a GET without If-Match returns the current value",
        ))
    }
}

fn failed(key: &str, version: u64, reason: &str) -> ApiError {
    let message = format!("the key {key:?} has {}, so {reason}", describe_version(version));
    let mut error = ApiError::new(ErrorCode::PreconditionFailed, message);
    error.0.version = Some(version);
    error
}

/// The tag of a version.
pub(super) fn tag(version: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{version}\"")).expect("digits in quotes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_holds_as_the_rfc_says() {
        let table = [
            // Header, value, versions for which a write is made, versions for which it is not.
            (&IF_MATCH, "\"5\"", vec![5], vec![0, 4]),
            (&IF_MATCH, "\"5\", \"7\"", vec![5, 7], vec![0, 6]),
            (&IF_MATCH, "*", vec![1, 9], vec![0]),
            (&IF_MATCH, "W/\"5\"", vec![], vec![0, 5]),
            (&IF_MATCH, "\"abc\"", vec![], vec![0, 5]),
            (&IF_NONE_MATCH, "*", vec![0], vec![1, 9]),
            (&IF_NONE_MATCH, "\"5\"", vec![0, 4], vec![5]),
            (&IF_NONE_MATCH, "W/\"5\"", vec![0, 4], vec![5]),
            (&IF_NONE_MATCH, "\"abc\"", vec![0, 5], vec![]),
        ];
        for (name, value, holds, fails) in table {
            let headers = HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(value))]);
            let conditions = Preconditions::of(&headers);
            assert!(
                holds.iter().all(|version| conditions.check_write("k", *version).is_ok()),
                "{name}: {value}"
            );
            assert!(
                fails.iter().all(|version| conditions.check_write("k", *version).is_err()),
                "{name}: {value}"
            );
        }
        assert!(Preconditions::of(&HeaderMap::new()).is_none());
    }
}
