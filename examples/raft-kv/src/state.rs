//! The replicated state: a map from keys to values, and the commands that change it.

use std::io::{self, Read, Write};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use openraft_node::{App, AppRequest, LogId, Operation, UsageScan, UsageStep, hash_of};
use serde::{Deserialize, Serialize};

use crate::snapshot_format::{Chunks, check, restore};

/// A change of the state. Commands are stored in the log, so add new variants only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets a key.
    Put { key: String, value: Bytes },
    /// Removes a key.
    Delete { key: String },
    /// Sets a key, if its version is `if_version` when the entry is applied.
    PutIf { key: String, value: Bytes, if_version: u64 },
    /// Removes a key, if its version is `if_version` when the entry is applied.
    DeleteIf { key: String, if_version: u64 },
}

/// What the state machine answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command took effect. `existed` is whether the key had a value before.
    Done { existed: bool },
    /// The key has the version `current`, not the one that was asked for: nothing was changed.
    OtherVersion { current: u64 },
}

/// The version of a key that does not exist. No write has this index, because entry 0 is the first
/// membership.
pub(crate) const NO_VERSION: u64 = 0;

/// A value and its version: the index of the log entry that wrote it, the same on every node, and never the
/// same twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    pub value: Bytes,
    pub version: u64,
}

/// The keys and values. Cloning takes constant time, because clones share the tree and copy only the parts
/// that change. So a snapshot or an export is written from a clone while entries are applied to the original.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvState {
    entries: OrdMap<Arc<str>, Versioned>,
    /// The log index of the last applied command.
    applied_index: Option<u64>,
}

impl App for KvState {
    type Command = Command;
    type Reply = Reply;
    /// A key.
    type Query = String;
    type Answer = Option<Versioned>;

    const APPLY_IS_QUICK: bool = true;
    const QUERY_IS_QUICK: bool = true;

    fn apply(&mut self, log_id: LogId<u64>, command: &Command) -> Reply {
        KvState::apply(self, log_id.index, command)
    }

    fn describe_request(request: AppRequest<'_, Command, String>) -> Operation {
        match request {
            AppRequest::Command(Command::Put { key, .. } | Command::PutIf { key, .. }) => {
                Operation::new("put").key(key)
            }
            AppRequest::Command(Command::Delete { key } | Command::DeleteIf { key, .. }) => {
                Operation::new("delete").key(key)
            }
            AppRequest::Query(key) => Operation::new("get").key(key),
        }
    }

    fn query(&self, key: String) -> Option<Versioned> {
        self.get(&key).cloned()
    }

    fn scan_usage(&self, scan: &mut UsageScan) -> UsageStep {
        let first_key = String::from_utf8_lossy(scan.position()).into_owned();
        let unread = (Bound::Included(first_key.as_str()), Bound::Unbounded);
        for (key, versioned) in self.entries.range::<_, str>(unread) {
            if scan.is_full() {
                return UsageStep::PausedAt(key.as_bytes().to_vec());
            }
            scan.count("keys", key.as_bytes(), (key.len() + versioned.value.len()) as u64);
        }
        UsageStep::Done
    }

    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        Chunks::new(self.clone()).try_for_each(|chunk| out.write_all(&chunk))
    }

    fn check_snapshot(input: &mut dyn Read) -> io::Result<()> {
        check(input)
    }

    fn restore(input: &mut dyn Read) -> io::Result<Self> {
        restore(input)
    }
}

impl KvState {
    /// A hash that is equal on all nodes that have the same keys, values and versions.
    pub fn hash(&self) -> u64 {
        hash_of(&self.entries)
    }

    /// Executes the command of the log entry at `index`.
    pub(crate) fn apply(&mut self, index: u64, command: &Command) -> Reply {
        self.advance(index);
        let (key, value, wanted) = match command {
            Command::Put { key, value } => (key, Some(value), None),
            Command::Delete { key } => (key, None, None),
            Command::PutIf { key, value, if_version } => (key, Some(value), Some(*if_version)),
            Command::DeleteIf { key, if_version } => (key, None, Some(*if_version)),
        };
        if let Some(wanted) = wanted {
            let current = self.get(key).map_or(NO_VERSION, |found| found.version);
            if wanted != current {
                return Reply::OtherVersion { current };
            }
        }
        let existed = match value {
            Some(value) => self.put(index, key, value),
            None => self.entries.remove(key.as_str()).is_some(),
        };
        Reply::Done { existed }
    }

    /// Sets a key, and returns whether it existed before.
    fn put(&mut self, index: u64, key: &str, value: &Bytes) -> bool {
        // The entry's bytes may be a part of a large buffer: keep a copy, not the buffer.
        let versioned = Versioned { value: Bytes::copy_from_slice(value), version: index };
        match self.entries.get_mut(key) {
            Some(slot) => {
                *slot = versioned;
                true
            }
            None => self.entries.insert(Arc::from(key), versioned).is_some(),
        }
    }

    /// Records that the entry at `index` has been applied.
    pub(crate) fn advance(&mut self, index: u64) {
        debug_assert!(self.applied_index.is_none_or(|applied| index > applied), "entries come in order");
        self.applied_index = Some(index);
    }

    /// Sets one key, as when a snapshot is restored.
    pub(crate) fn restore(&mut self, key: &str, versioned: Versioned) {
        self.entries.insert(Arc::from(key), versioned);
    }

    /// The value of `key`.
    pub fn get(&self, key: &str) -> Option<&Versioned> {
        self.entries.get(key)
    }

    /// How many keys there are.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The index of the last command applied.
    pub fn applied_index(&self) -> Option<u64> {
        self.applied_index
    }

    /// The keys that sort after `after`, or all keys, in order.
    pub(crate) fn next_after(&self, after: Option<&str>) -> impl Iterator<Item = (&Arc<str>, &Versioned)> {
        self.next_with_prefix("", after)
    }

    /// Like [`next_after`](Self::next_after), but only the keys that begin with `prefix`.
    pub(crate) fn next_with_prefix<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Versioned)> + use<'a> {
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let found = self.entries.range::<_, str>((from, Bound::Unbounded));
        found.take_while(move |(key, _)| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Command {
        Command::Put { key: key.to_owned(), value: Bytes::copy_from_slice(value.as_bytes()) }
    }

    #[test]
    fn a_put_replaces_and_a_delete_removes_and_both_say_what_was_there() {
        let mut state = KvState::default();
        assert_eq!(state.apply(1, &put("a", "x")), Reply::Done { existed: false });
        assert_eq!(state.apply(2, &put("a", "y")), Reply::Done { existed: true });
        assert_eq!(state.get("a").unwrap().version, 2);
        assert_eq!(&state.get("a").unwrap().value[..], b"y");
        assert_eq!(state.apply(3, &Command::Delete { key: "a".into() }), Reply::Done { existed: true });
        assert_eq!(state.apply(4, &Command::Delete { key: "a".into() }), Reply::Done { existed: false });
        assert_eq!((state.len(), state.applied_index()), (0, Some(4)));
    }

    #[test]
    fn a_condition_on_the_version_decides_whether_anything_changes() {
        let put_if = |value: &'static str, if_version| Command::PutIf {
            key: "a".to_owned(),
            value: Bytes::from_static(value.as_bytes()),
            if_version,
        };
        let delete_if = |if_version| Command::DeleteIf { key: "a".to_owned(), if_version };
        // The command, the answer, and the version of the key afterwards.
        let story = [
            (delete_if(5), Reply::OtherVersion { current: NO_VERSION }, None),
            (put_if("x", 5), Reply::OtherVersion { current: NO_VERSION }, None),
            (put_if("x", NO_VERSION), Reply::Done { existed: false }, Some(3)),
            (put_if("y", NO_VERSION), Reply::OtherVersion { current: 3 }, Some(3)),
            (put_if("y", 3), Reply::Done { existed: true }, Some(5)),
            (put_if("z", 3), Reply::OtherVersion { current: 5 }, Some(5)),
            (delete_if(3), Reply::OtherVersion { current: 5 }, Some(5)),
            (delete_if(5), Reply::Done { existed: true }, None),
            (delete_if(NO_VERSION), Reply::Done { existed: false }, None),
        ];
        let mut state = KvState::default();
        for (index, (command, reply, version)) in (1..).zip(story) {
            assert_eq!(state.apply(index, &command), reply, "{command:?} at {index}");
            assert_eq!(state.get("a").map(|found| found.version), version, "{command:?} at {index}");
            assert_eq!(state.applied_index(), Some(index));
        }
    }

    #[test]
    fn keys_are_found_by_their_prefix_wherever_the_search_goes_on() {
        let mut state = KvState::default();
        for (index, key) in (1..).zip(["a", "b", "b/1", "b/2", "b0", "c", "\u{10ffff}"]) {
            state.apply(index, &put(key, ""));
        }
        let found = |prefix, after| {
            let found = state.next_with_prefix(prefix, after).map(|(key, _)| key.to_string());
            found.collect::<Vec<_>>().join(" ")
        };
        for (prefix, after, keys) in [
            ("b/", None, "b/1 b/2"),
            ("b/", Some("a"), "b/1 b/2"),
            ("b/", Some("b/1"), "b/2"),
            ("b/", Some("b/15"), "b/2"),
            ("b/", Some("b/2"), ""),
            ("b/", Some("c"), ""),
            ("b", None, "b b/1 b/2 b0"),
            ("d", None, ""),
            ("\u{10ffff}", None, "\u{10ffff}"),
        ] {
            assert_eq!(found(prefix, after), keys, "{prefix:?} after {after:?}");
        }
        assert_eq!(found("", None), "a b b/1 b/2 b0 c \u{10ffff}");
    }

    #[test]
    fn a_usage_scan_counts_each_key_once_over_several_steps() {
        let mut state = KvState::default();
        for index in 1..=5_000 {
            state.apply(index, &put(&format!("users/{index}"), "x"));
        }
        let mut scan = UsageScan::new(Default::default(), Vec::new());
        let mut pauses = 0;
        while let UsageStep::PausedAt(position) = state.scan_usage(&mut scan) {
            scan.resume_at(position);
            pauses += 1;
        }
        assert!(pauses > 0);
        assert_eq!(scan.into_tally().tables["keys"].prefixes["users/"].rows, 5_000);
    }

    #[test]
    fn a_view_does_not_see_what_is_applied_later() {
        let mut state = KvState::default();
        state.apply(1, &put("a", "x"));
        let view = state.clone();
        state.apply(2, &put("a", "y"));
        assert_eq!(&view.get("a").unwrap().value[..], b"x");
    }

    #[test]
    fn a_stored_value_does_not_keep_the_batch_it_came_in() {
        let batch = Bytes::from(vec![b'x'; 4096]);
        let mut state = KvState::default();
        state.apply(1, &Command::Put { key: "a".into(), value: batch.slice(10..11) });
        assert_ne!(state.get("a").unwrap().value.as_ptr(), batch[10..].as_ptr());
    }
}
