//! `UsageQuery`: which rows to count, and under which prefixes.

use serde::{Deserialize, Serialize};

use super::key_text::MAX_KEY_BYTES;

const DEFAULT_DEPTH: u8 = 2;
const MAX_DEPTH: u8 = 8;
const MAX_SEPARATORS: usize = 8;

/// Which rows to count, and under which prefixes. This is a wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageQuery {
    /// Only this table is counted.
    pub table: Option<String>,
    /// Only keys whose text begins with this are counted.
    pub prefix: String,
    /// How many levels below `prefix` are listed.
    pub depth: u8,
    /// The characters that end a level, besides the slash.
    pub separators: String,
    /// Whether a whole key is listed as its own last level.
    pub lists_keys: bool,
}

impl Default for UsageQuery {
    fn default() -> Self {
        Self {
            table: None,
            prefix: String::new(),
            depth: DEFAULT_DEPTH,
            separators: String::new(),
            lists_keys: false,
        }
    }
}

/// The field of a [`UsageQuery`] that is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UsageQueryError {
    /// `depth` is too large.
    #[error("the depth can be at most {MAX_DEPTH}; use a prefix to look deeper")]
    Depth,
    /// `prefix` is too long.
    #[error("the prefix can have at most {MAX_KEY_BYTES} bytes")]
    Prefix,
    /// There are too many `separators`.
    #[error("there can be at most {MAX_SEPARATORS} separators")]
    Separators,
}

impl UsageQuery {
    /// Fails if a field is out of range.
    pub fn check(&self) -> Result<(), UsageQueryError> {
        if self.depth > MAX_DEPTH {
            return Err(UsageQueryError::Depth);
        }
        if self.prefix.len() > MAX_KEY_BYTES {
            return Err(UsageQueryError::Prefix);
        }
        if self.separators.chars().count() > MAX_SEPARATORS {
            return Err(UsageQueryError::Separators);
        }
        Ok(())
    }

    pub(super) fn selects(&self, table: &str, key: &str) -> bool {
        self.table.as_deref().is_none_or(|wanted| wanted == table) && key.starts_with(&self.prefix)
    }

    /// Returns the prefixes under which `key` is counted, shortest first.
    pub fn prefixes_of<'a>(&self, key: &'a str) -> Vec<&'a str> {
        let mut prefixes = Vec::new();
        let Some(below) = key.strip_prefix(&self.prefix) else { return prefixes };
        // A leading separator is common to all keys, so it does not end a level.
        for (offset, letter) in below.char_indices().skip(1) {
            if prefixes.len() == usize::from(self.depth) {
                return prefixes;
            }
            if letter == '/' || self.separators.contains(letter) {
                prefixes.push(&key[..self.prefix.len() + offset + letter.len_utf8()]);
            }
        }
        let has_level_left = prefixes.len() < usize::from(self.depth);
        if self.lists_keys && has_level_left && !key.is_empty() && prefixes.last() != Some(&key) {
            prefixes.push(key);
        }
        prefixes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_counted_from_the_end_of_the_prefix() {
        let key = "/registry/pods/shop/web:1";
        let mut query = UsageQuery::default();
        assert_eq!(query.prefixes_of(key), ["/registry/", "/registry/pods/"]);
        assert!(query.prefixes_of("plain").is_empty());

        query.prefix = "/registry/pods".to_owned();
        assert_eq!(query.prefixes_of(key), ["/registry/pods/shop/"]);
        query.lists_keys = true;
        assert_eq!(query.prefixes_of(key), ["/registry/pods/shop/", key]);
        assert_eq!(query.prefixes_of("/registry/pods/shop/"), ["/registry/pods/shop/"]);
        query.separators = ":".to_owned();
        assert_eq!(query.prefixes_of(key), ["/registry/pods/shop/", "/registry/pods/shop/web:"]);
        query.depth = 0;
        assert!(query.prefixes_of(key).is_empty());
    }
}
