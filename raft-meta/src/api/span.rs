//! The key range of a request.

use bytes::Bytes;

/// The range that a request's `key` and `range_end` describe. An empty end selects only `key`, and a single zero
/// byte selects all keys from `key` on. Any other end is exclusive.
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

    /// The smallest key after the span, if there is one.
    pub fn end(&self) -> Option<Bytes> {
        match self.is_single() {
            true => Some([&self.start[..], &[0]].concat().into()),
            false => (!self.is_open()).then(|| self.end.clone()),
        }
    }

    /// The smallest key that it can contain.
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// Whether it is a single key.
    pub fn is_single(&self) -> bool {
        self.end.is_empty()
    }

    /// Whether it has no upper bound.
    pub fn is_open(&self) -> bool {
        self.end[..] == [0]
    }

    /// Whether it contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self.is_single() {
            true => self.start == key,
            false => self.start[..] <= *key && (self.is_open() || *key < self.end[..]),
        }
    }

    /// A prefix that all its keys share.
    pub fn common_prefix(&self) -> Bytes {
        if self.is_single() {
            return self.start.clone();
        }
        if self.is_open() {
            return self.start.slice(..0);
        }
        let shared = self.start.iter().zip(&self.end).take_while(|(start, end)| start == end).count();
        // Clients ask for a prefix by adding 1 to its last byte.
        let is_prefix = match (self.start.get(shared), &self.end[shared..]) {
            (Some(last), [next]) => last.checked_add(1) == Some(*next),
            _ => false,
        };
        self.start.slice(..if is_prefix { shared + 1 } else { shared })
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
