//! `Span`: the keys that a request means.

use bytes::Bytes;

/// The keys that `key` and `range_end` of a request mean. An empty end means `key` alone, and a single zero byte all keys
/// from `key` on. Any other end is the first key that is not meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    start: Bytes,
    end: Bytes,
}

impl Span {
    /// Shares the bytes of its arguments.
    pub fn new(key: &Bytes, range_end: &Bytes) -> Self {
        Self { start: key.clone(), end: range_end.clone() }
    }

    /// One key.
    pub fn of(key: Bytes) -> Self {
        Self { start: key, end: Bytes::new() }
    }

    /// The least key behind it, if there is one.
    pub fn end(&self) -> Option<Bytes> {
        match self.is_single() {
            true => Some([&self.start[..], &[0]].concat().into()),
            false => (!self.is_open()).then(|| self.end.clone()),
        }
    }

    /// The least key that it can have.
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// Whether it means one key.
    pub fn is_single(&self) -> bool {
        self.end.is_empty()
    }

    /// Whether it has all keys from its start on.
    pub fn is_open(&self) -> bool {
        self.end[..] == [0]
    }

    /// Whether it means `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.is_single() {
            true => self.start == key,
            false => self.start[..] <= *key && (self.is_open() || *key < self.end[..]),
        }
    }

    /// Bytes with which each of its keys begins.
    pub fn common_prefix(&self) -> Bytes {
        if self.is_single() {
            return self.start.clone();
        }
        let shared = self.start.iter().zip(&self.end).take_while(|(one, other)| one == other).count();
        // Clients ask for a prefix by adding 1 to its last byte.
        let is_prefix = matches!((self.start.get(shared), &self.end[shared..]), (Some(last), [next]) if last.checked_add(1) == Some(*next));
        self.start.slice(..if self.is_open() { 0 } else { shared + usize::from(is_prefix) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_a_span_begins_with_its_common_prefix() {
        let letters = [0, 1, 2, 255];
        let pairs = letters.iter().flat_map(|first| letters.map(|second| vec![*first, second]));
        let keys: Vec<Bytes> = letters.iter().map(|only| vec![*only]).chain(pairs).map(Bytes::from).collect();
        for start in &keys {
            for span in keys.iter().chain([&Bytes::new()]).map(|end| Span::new(start, end)) {
                let mut inside = keys.iter().filter(|key| span.contains(key));
                assert!(inside.all(|key| key.starts_with(&span.common_prefix())), "{span:?}");
            }
        }
        assert_eq!(Span::new(&"/pods/".into(), &"/pods0".into()).common_prefix(), "/pods/");
    }
}
