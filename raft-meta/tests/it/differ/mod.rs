//! The differential tester: the same script goes to etcd and to us, and the answers must be equal, down to which fields are
//! present.
//!
//! `tests/recorded` has scripts with the answers of etcd 3.5.30, so that `cargo test` needs no etcd: one for each rule that is
//! easy to get wrong, and a few of seeds. The tests `beside_etcd` need one, which `ETCD` names.
//!
//! # Layout
//!
//! - `script`: steps, and their files. `generate`, `accounts`: the scripts of a seed.
//! - `play`: sends a script, and leaves out of the answers what may differ.
//! - `disturb`: what happens to our cluster between two steps.

mod accounts;
mod disturb;
mod generate;
mod play;
mod script;

use std::path::PathBuf;

use raft_meta::api::Error;
use serde_json::{Value, json};

use self::disturb::{Counts, Disturbed};
use self::script::Step;
use crate::members::simulate;
use crate::moving::{save, start_from};
use crate::plain::Form;
use crate::processes::{Processes, RAFT_META, in_real_time};

fn recorded(path: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/recorded", path].iter().collect()
}

/// The answers of three simulated members, which are disturbed before one step in `one_in`.
fn of_simulation(steps: &[Step], seed: u64, one_in: u32) -> (Vec<Value>, Counts) {
    simulate(async {
        let mut cluster = Disturbed::start(seed, one_in).await;
        let answers = play::play(steps, &mut cluster).await;
        (answers, cluster.end().await)
    })
}

/// The answers of a new process.
fn of_process(program: &str, form: Form, steps: &[Step]) -> Vec<Value> {
    let processes = Processes::start(program, 1, &["--bcrypt-cost=4"]);
    in_real_time(play::play(steps, &mut processes.client(0, form)))
}

/// Whether etcd 3.5 and 3.6 give these two answers to `step`. `newer_etcd` checks that we give those of 3.6.
fn is_change_of_3_6(step: &Step, of_3_5: &Value, of_3_6: &Value) -> bool {
    let is_one_of =
        |answer: &Value, errors: [Error; 2]| errors.iter().any(|error| answer["error"] == *error.message);
    match &*step.path {
        // With a faulty read before a faulty put, 3.5 reports the put.
        "kv/txn" => {
            is_one_of(of_3_5, [Error::LEASE_NOT_FOUND, Error::KEY_NOT_FOUND])
                && is_one_of(of_3_6, [Error::COMPACTED, Error::FUTURE_REVISION])
        }
        "auth/role/get" => {
            step.request["role"] == "root"
                && of_3_5["header"] == of_3_6["header"]
                && of_3_6["perm"] == json!([{"permType": "READWRITE", "range_end": "\0"}])
        }
        _ => false,
    }
}

/// The first step whose answers differ, and the words for it.
fn difference(steps: &[Step], wanted: &[Value], got: &[Value]) -> Option<(usize, String)> {
    assert!(wanted.len() == steps.len() && got.len() == steps.len());
    let differs =
        |at: &usize| wanted[*at] != got[*at] && !is_change_of_3_6(&steps[*at], &wanted[*at], &got[*at]);
    let at = (0..steps.len()).find(differs)?;
    Some((at, format!("step {}: {}\n etcd: {}\n   we: {}", at + 1, steps[at], wanted[at], got[at])))
}

fn replay<T>(path: &str, answers: impl FnOnce(&[Step]) -> (Vec<Value>, T)) -> T {
    let (steps, wanted) = script::read(&recorded(path));
    let (got, rest) = answers(&steps);
    difference(&steps, &wanted, &got).inspect(|(_, words)| panic!("{path}, {words}"));
    rest
}

/// Each test is written with `fn`, because `planted` looks for that in the sources.
macro_rules! rules {
    ($(fn $name:ident();)*) => {
        const RULES: &[&str] = &[$(stringify!($name)),*];
        $(#[test]
        fn $name() {
            replay(concat!("rules/", stringify!($name), ".txt"), |steps| of_simulation(steps, 1, 4));
        })*
    };
}

rules! {
    fn only_a_change_of_keys_takes_a_revision();
    fn comparisons_see_the_state_before_and_operations_see_each_other();
    fn a_missing_key_compares_as_zeros_but_has_no_value();
    fn a_branch_writes_no_key_twice();
    fn inner_headers_have_the_revision_of_their_moment();
    fn the_count_ignores_limit_and_filters();
    fn a_sort_target_without_an_order_sorts_only_the_first_keys();
    fn an_invalid_request_changes_nothing();
    fn an_invalid_read_cancels_the_writes_of_its_transaction();
    fn a_compaction_keeps_the_events_of_its_revision();
    fn a_watch_begins_with_the_next_revision_or_the_given_one();
    fn a_compacted_watch_is_created_and_canceled();
    fn the_keys_of_a_lease_go_in_one_revision();
    fn a_lock_is_a_transaction_and_a_sorted_range();
    fn large_requests_are_refused();
    fn an_alarm_for_space_refuses_what_adds_data();
}

const RECORDED_SEEDS: [u64; 3] = [1, 2, 3];
const RECORDED_ACCOUNTS: &str = "seeds/accounts.txt";
const RECORDED_STEPS: usize = 400;

#[test]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
fn leader_changes_snapshots_and_restarts_change_no_answer() {
    let runs = RECORDED_SEEDS
        .map(|seed| replay(&format!("seeds/{seed}.txt"), |steps| of_simulation(steps, seed, 16)));
    let has = |count: fn(&Counts) -> u32| runs.iter().map(count).sum::<u32>() > 0;
    assert!(has(|it| it.transfers) && has(|it| it.restarts) && has(|it| it.snapshots), "{runs:?}");
}

#[test]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
fn users_and_roles_allow_what_they_do_in_etcd() {
    replay(RECORDED_ACCOUNTS, |steps| of_simulation(steps, 1, 50));
    replay(RECORDED_ACCOUNTS, |steps| (of_process(RAFT_META, Form::Json, steps), ()));
}

#[test]
fn a_process_answers_like_etcd_in_grpc_and_through_the_gateway() {
    for form in [Form::Grpc, Form::Json] {
        for path in ["seeds/1.txt", "rules/large_requests_are_refused.txt"] {
            replay(path, |steps| (of_process(RAFT_META, form, steps), ()));
        }
    }
}

/// Leaves out steps as long as `fails` finds a difference. It returns the step at which it does.
fn shrink(mut steps: Vec<Step>, at: usize, fails: impl Fn(&[Step]) -> Option<usize>) -> Vec<Step> {
    steps.truncate(at + 1);
    for size in
        std::iter::successors(Some(steps.len().div_ceil(2)), |size| (*size > 1).then(|| size.div_ceil(2)))
    {
        let mut from = 0;
        while from < steps.len() {
            let fewer = [&steps[..from], steps.get(from + size..).unwrap_or_default()].concat();
            match fails(&fewer) {
                Some(at) => steps = fewer[..=at].to_vec(),
                None => from += size,
            }
        }
    }
    steps
}

#[test]
fn a_failed_script_shrinks_to_the_steps_that_matter() {
    let steps: Vec<_> = (0..200).map(|number| Step::new("kv/put", json!(number))).collect();
    let fails = |steps: &[Step]| {
        let at = |number| steps.iter().position(|step| step.request == number);
        at(17).and(at(90)).and(at(133))
    };
    assert_eq!(shrink(steps, 133, fails).iter().map(|step| &step.request).collect::<Vec<_>>(), [17, 90, 133]);
}

fn etcd() -> String {
    std::env::var("ETCD").expect("ETCD must name the program of etcd 3.5")
}

/// Earlier releases, such as that of Debian 13, let nested transactions and leases pass without permission. So only the recorded
/// answers about users are compared then.
fn etcd_checks_all_permissions() -> bool {
    let said =
        String::from_utf8(std::process::Command::new(etcd()).arg("--version").output().unwrap().stdout)
            .unwrap();
    let version: Vec<u32> =
        said.split_whitespace().nth(2).unwrap().split('.').filter_map(|part| part.parse().ok()).collect();
    version[..] >= [3, 5, 30][..]
}

/// `SEEDS=4..54` chooses others.
#[test]
#[ignore = "needs etcd"]
fn beside_etcd_seeds_get_the_same_answers() {
    let of_keys = crate::seeds(4..6).map(|seed| (seed, generate::script(seed, 1_000)));
    let of_users = crate::seeds(4..6)
        .filter(|_| etcd_checks_all_permissions())
        .map(|seed| (seed, accounts::script(seed, 400)));
    for (seed, steps) in of_keys.chain(of_users) {
        let form = if seed % 2 == 0 { Form::Grpc } else { Form::Json };
        let compare = |steps: &[Step]| {
            let wanted = of_process(&etcd(), form, steps);
            difference(steps, &wanted, &of_process(RAFT_META, form, steps))
                .or_else(|| difference(steps, &wanted, &of_simulation(steps, seed, 50).0))
        };
        if let Some((at, words)) = compare(&steps) {
            eprintln!("seed {seed}, {words}\nshrinking");
            let steps = shrink(steps, at, |steps| Some(compare(steps)?.0));
            steps.iter().for_each(|step| eprintln!("{step}"));
            panic!("seed {seed}, {}", compare(&steps).map_or(words, |(_, words)| words));
        }
    }
}

/// With `RECORD=1`, this writes the files anew. Steps of a rule may be added without answers.
#[test]
#[ignore = "needs etcd"]
fn beside_etcd_the_recorded_answers_are_its_own() {
    let rules = RULES.iter().map(|name| (format!("rules/{name}.txt"), None));
    let seeds = RECORDED_SEEDS
        .map(|seed| (format!("seeds/{seed}.txt"), Some(generate::script(seed, RECORDED_STEPS))));
    let accounts = (RECORDED_ACCOUNTS.to_owned(), Some(accounts::script(1, 2 * RECORDED_STEPS)));
    for (path, steps) in rules.chain(seeds).chain(etcd_checks_all_permissions().then_some(accounts)) {
        if std::env::var_os("RECORD").is_some() {
            let steps = steps.unwrap_or_else(|| script::read(&recorded(&path)).0);
            script::write(&recorded(&path), &steps, &of_process(&etcd(), Form::Grpc, &steps));
        }
        replay(&path, |steps| (of_process(&etcd(), Form::Json, steps), ()));
    }
}

/// Two scripts follow each other, and we take over from etcd between them.
#[test]
#[ignore = "needs etcd"]
fn beside_etcd_an_imported_snapshot_goes_on_as_etcd_does() {
    for seed in crate::seeds(4..6) {
        let (old, mut new) = (Processes::start(etcd(), 1, &[]), Processes::new(RAFT_META, 1));
        let mut clients = in_real_time(async {
            let mut client = old.client(0, Form::Grpc);
            play::play(&generate::script(seed, 500), &mut client).await;
            save(&client, &new.nodes.dir().join("etcd.db")).await;
            [client, start_from(&mut new, "import etcd.db")]
        });
        let past = (1..400).map(|revision| json!({"key": "\0", "range_end": "\0", "revision": revision}));
        let mut steps: Vec<_> = past.map(|range| Step::new("kv/range", range)).collect();
        // It does not know the compacted revision, so it could begin a watch before that.
        steps.extend(generate::script(seed + 1, 300).into_iter().filter(|step| step.path != "watch"));
        let [wanted, got] = clients.each_mut().map(|client| in_real_time(play::play(&steps, client)));
        difference(&steps, &wanted, &got).inspect(|(_, words)| panic!("seed {seed}, {words}"));
    }
}
