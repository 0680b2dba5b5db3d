//! The script of a seed about users: changes of accounts, and calls of users whose permissions overlap in awkward ways.

use rand::Rng;
use serde_json::{Value, json};

use super::Step;
use super::generate::Dice;

const USERS: [&str; 4] = ["root", "ada", "bob", "bob"];
const ROLES: [&str; 4] = ["root", "one", "two", "two"];
/// The keys of permissions. Each begins elsewhere: etcd may keep two permissions for the same keys otherwise.
const GRANTED: [(&str, &str); 6] =
    [("\0", "a"), ("a", ""), ("a\0", "b"), ("b", "c"), ("c", "\0"), ("bb", "")];
const ASKED: [(&str, &str); 9] = [
    ("a", ""),
    ("a", ""),
    ("b", ""),
    ("bb", ""),
    ("d", ""),
    ("a", "b"),
    ("a\0", "c"),
    ("b", "\0"),
    ("\0", "\0"),
];

fn login(user: &Value) -> Step {
    Step::new("login", json!({"name": user, "password": user}))
}

pub(crate) fn script(seed: u64, length: usize) -> Vec<Step> {
    let (mut dice, root) = (Dice::new(seed), json!("root"));
    let mut steps = vec![Step::new("auth/enable", json!({}))];
    for (user, role) in USERS.into_iter().zip(ROLES).take(3) {
        steps.push(Step::new("auth/user/add", json!({"name": user, "password": user})));
        steps
            .extend([Step::new("auth/enable", json!({})), Step::new("auth/role/add", json!({"name": role}))]);
        steps.push(Step::new("auth/user/grant", json!({"user": user, "role": role})));
        steps.push(login(&root));
    }
    while steps.len() < length {
        steps.push(login(&root));
        steps.extend((0..dice.0.random_range(1..6)).map(|_| dice.change()));
        match dice.0.random_range(0..8) {
            0 => steps.push(Step::new("logout", json!({}))),
            1 => {}
            _ => steps.push(login(&dice.one_of(&USERS[1..]))),
        }
        steps.extend((0..dice.0.random_range(4..16)).map(|_| dice.deed()));
    }
    steps
}

impl Dice {
    fn keys(&mut self, spans: &[(&str, &str)]) -> Value {
        let (key, range_end) = spans[self.0.random_range(0..spans.len())];
        json!({"key": key, "range_end": range_end})
    }

    fn change(&mut self) -> Step {
        let (user, role, mut keys) = (self.one_of(&USERS), self.one_of(&ROLES), self.keys(&GRANTED));
        let (path, request) = match self.0.random_range(0..40) {
            0 => ("disable", json!({})),
            1..5 => ("enable", json!({})),
            5..8 => ("user/add", json!({"name": user, "password": user})),
            8 => ("user/delete", json!({"name": user})),
            9 => ("user/changepw", json!({"name": user, "password": user})),
            10..15 => ("user/grant", json!({"user": user, "role": self.one_of(&ROLES[1..])})),
            15 => ("user/revoke", json!({"name": user, "role": role})),
            16..19 => ("role/add", json!({"name": role})),
            19 => ("role/delete", json!({"role": role})),
            20..23 => ("role/revoke", self.with(keys, [("role", 100, role)])),
            _ => {
                keys["permType"] = self.one_of(&["READ", "WRITE", "READWRITE", "READWRITE"]);
                ("role/grant", json!({"name": role, "perm": keys}))
            }
        };
        Step::new(&format!("auth/{path}"), request)
    }

    fn operation(&mut self, may_nest: bool) -> (&'static str, &'static str, Value) {
        let (keys, lease) = (self.keys(&ASKED), self.one_of(&[1, 2]));
        match self.0.random_range(0..7) {
            0..2 => ("kv/range", "request_range", keys),
            2 => {
                let keys = self.keys(&ASKED[..7]);
                ("kv/deleterange", "request_delete_range", self.with(keys, [("prev_kv", 40, json!(true))]))
            }
            3 if may_nest => ("kv/txn", "request_txn", self.transaction(false)),
            _ => {
                let put = json!({"key": self.keys(&ASKED[..5])["key"]});
                (
                    "kv/put",
                    "request_put",
                    self.with(put, [("prev_kv", 30, json!(true)), ("lease", 30, lease)]),
                )
            }
        }
    }

    fn transaction(&mut self, may_nest: bool) -> Value {
        let ((_, field, inner), compare) = (self.operation(may_nest), json!([self.keys(&ASKED)]));
        let branch = if self.0.random() { "success" } else { "failure" };
        self.with(json!({branch: [{field: inner}]}), [("compare", 40, compare)])
    }

    fn deed(&mut self) -> Step {
        let lease = self.one_of(&[1, 2]);
        let (path, request) = match self.0.random_range(0..30) {
            0..2 => ("lease/grant", json!({"ID": lease, "TTL": 100_000})),
            2 => ("lease/revoke", json!({"ID": lease})),
            3 => ("lease/keepalive", json!({"ID": lease})),
            4 => ("lease/timetolive", json!({"ID": lease, "keys": self.0.random::<bool>()})),
            5 => ("lease/leases", json!({})),
            6 => ("auth/user/get", json!({"name": self.one_of(&USERS)})),
            7 => ("auth/role/get", json!({"role": self.one_of(&ROLES)})),
            8 => (
                ["auth/status", "auth/user/list", "auth/role/list", "maintenance/alarm"]
                    [self.0.random_range(0..4)],
                json!({}),
            ),
            9 => return self.change(),
            10..16 => ("kv/txn", self.transaction(true)),
            _ => {
                let (path, _, request) = self.operation(false);
                (path, request)
            }
        };
        Step::new(path, request)
    }
}
