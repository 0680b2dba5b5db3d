//! The script of a seed: requests over a few awkward keys and leases, and revisions near the edges. Many are invalid.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::Step;

/// With more than twelve, etcd's sort leaves equal ones in any order.
const KEYS: [&str; 12] =
    ["\0", "a", "a\0", "a/", "a/1", "a/2", "a0", "b", "b\u{ff}", "c", "\u{ff}", "\u{ff}\u{ff}"];
const LEASES: [i64; 4] = [1, 2, -3, i64::MAX];

pub(crate) fn script(seed: u64, length: usize) -> Vec<Step> {
    let (mut dice, mut steps) = (Dice::new(seed), Vec::new());
    let end = || Step::new("events", json!({}));
    while steps.len() < length {
        let id = json!(steps.len() + 1);
        match dice.0.random_range(0..100) {
            0..25 => steps.push(Step::new("kv/put", dice.put())),
            25..48 => steps.push(Step::new("kv/range", dice.range())),
            48..53 => steps.push(Step::new("kv/deleterange", dice.delete(true))),
            53..80 => steps.push(Step::new("kv/txn", dice.txn(0))),
            80..91 => steps.push(dice.lease()),
            91..98 => steps.push(Step::new("watch", dice.watch(id))),
            // It depends on timing whether a compaction overtakes a watcher, so none is left open.
            _ => {
                let all = json!({"key": "\0", "range_end": "\0", "start_revision": "@compacted+0", "prev_kv": true, "watch_id": id});
                let compaction = json!({"revision": dice.revision(), "physical": true});
                steps.extend([end(), Step::new("kv/compaction", compaction), Step::new("watch", all)]);
            }
        }
    }
    steps.extend([end(), Step::new("kv/range", json!({"key": "\0", "range_end": "\0"}))]);
    steps
}

pub(super) struct Dice(pub(super) SmallRng);

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self(SmallRng::seed_from_u64(seed))
    }

    pub(super) fn one_of<T: Clone + Into<Value>>(&mut self, values: &[T]) -> Value {
        values.choose(&mut self.0).unwrap().clone().into()
    }

    /// Adds each field so many times in a hundred.
    pub(super) fn with<const N: usize>(
        &mut self,
        mut request: Value,
        fields: [(&str, u32, Value); N],
    ) -> Value {
        for (name, percent, value) in fields {
            if self.0.random_ratio(percent, 100) {
                request[name] = value;
            }
        }
        request
    }

    fn key(&mut self) -> Value {
        if self.0.random_ratio(1, 200) { json!("") } else { self.one_of(&KEYS) }
    }

    fn span(&mut self, percent: u32) -> Value {
        let (key, ends) = (self.key(), [json!("\0"), self.key(), self.key()]);
        let end = self.one_of(&ends);
        self.with(json!({"key": key}), [("range_end", percent, end)])
    }

    fn value(&mut self) -> Value {
        self.one_of(&["", "1", "2", "10", "\0\u{ff}"])
    }

    fn revision(&mut self) -> Value {
        let edge = ["present", "present", "present", "compacted", "between"].choose(&mut self.0).unwrap();
        format!("@{edge}{:+}", [-3, -2, -1, -1, 0, 0, 0, 1].choose(&mut self.0).unwrap()).into()
    }

    fn put(&mut self) -> Value {
        let request = json!({"key": self.key(), "value": self.value()});
        let lease = ("lease", 15, self.one_of(&LEASES));
        self.with(
            request,
            [
                lease,
                ("prev_kv", 40, json!(true)),
                ("ignore_value", 6, json!(true)),
                ("ignore_lease", 6, json!(true)),
            ],
        )
    }

    fn range(&mut self) -> Value {
        let fields = [
            ("limit", 40, self.one_of(&[-1, 1, 2, 5])),
            ("revision", 30, self.revision()),
            ("keys_only", 15, json!(true)),
            ("count_only", 10, json!(true)),
            ("serializable", 10, json!(true)),
            ("sort_order", 30, self.one_of(&["ASCEND", "DESCEND"])),
            ("sort_target", 30, self.one_of(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"])),
            ("min_mod_revision", 7, self.revision()),
            ("max_mod_revision", 7, self.revision()),
            ("min_create_revision", 7, self.revision()),
            ("max_create_revision", 7, self.revision()),
        ];
        let span = self.span(80);
        self.with(span, fields)
    }

    /// In a transaction, etcd does not notice that a deletion without an end overlaps a put, and may stop on that.
    fn delete(&mut self, may_lack_end: bool) -> Value {
        let span =
            std::iter::repeat_with(|| self.span(20)).find(|span| may_lack_end || span["range_end"] != "\0");
        self.with(span.unwrap(), [("prev_kv", 50, json!(true))])
    }

    fn comparison(&mut self) -> Value {
        let revisions = [json!(0), self.revision()];
        let (target, name, value) = match self.0.random_range(0..5) {
            0 => ("VERSION", "version", self.one_of(&[0, 1, 2])),
            1 => ("VALUE", "value", self.value()),
            2 => ("CREATE", "create_revision", self.one_of(&revisions)),
            3 => ("MOD", "mod_revision", self.one_of(&revisions)),
            _ => ("LEASE", "lease", self.one_of(&[0, 1, -3])),
        };
        let (span, result) = (self.span(20), self.one_of(&["EQUAL", "NOT_EQUAL", "LESS", "GREATER"]));
        self.with(span, [("target", 100, json!(target)), (name, 100, value), ("result", 100, result)])
    }

    fn branch(&mut self, depth: u32) -> Vec<Value> {
        let operations = (0..self.0.random_range(0..4)).map(|_| match self.0.random_range(0..7) {
            0..2 => json!({"request_range": self.range()}),
            2 => json!({"request_delete_range": self.delete(false)}),
            3 if depth < 2 => json!({"request_txn": self.txn(depth + 1)}),
            _ => json!({"request_put": self.put()}),
        });
        operations.collect()
    }

    fn txn(&mut self, depth: u32) -> Value {
        let compare: Vec<_> = (0..self.0.random_range(0..3)).map(|_| self.comparison()).collect();
        json!({"compare": compare, "success": self.branch(depth), "failure": self.branch(depth)})
    }

    fn lease(&mut self) -> Step {
        let id = self.one_of(&LEASES);
        match self.0.random_range(0..9) {
            0..4 => Step::new("lease/grant", json!({"ID": id, "TTL": 100_000})),
            4 => Step::new("lease/grant", json!({"ID": id, "TTL": 9_000_000_001_i64})),
            5 => Step::new("lease/revoke", json!({"ID": id})),
            6 => Step::new("lease/keepalive", json!({"ID": id})),
            7 => Step::new("lease/timetolive", json!({"ID": id, "keys": true})),
            _ => Step::new("lease/leases", json!({})),
        }
    }

    fn watch(&mut self, id: Value) -> Value {
        let filters = json!([self.one_of(&["NOPUT", "NODELETE"])]);
        let fields = [
            ("watch_id", 100, id),
            ("start_revision", 60, self.revision()),
            ("prev_kv", 50, json!(true)),
            ("filters", 30, filters),
        ];
        let span = self.span(80);
        self.with(span, fields)
    }
}
