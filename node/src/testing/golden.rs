//! What nodes of release 0.1.0 order of their leader, and what they answer, byte for byte.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;

use maplit::{btreemap, btreeset};
use openraft_adapters::codec::{decode_value, encode_value};
use openraft_engine::{BasicNode, ClusterId, LogId, MembershipChange, NewNode, StoreId};
use openraft_hostile::{Golden, check_golden};

use crate::base::message::{Address, LeaderRequest, Outcome};

const ABOUT: &str = "What release 0.1.0 sent to /node/v1/order, and what it answered.
Never changed: hostile/src/golden.rs says why.
Of an order: whom it is for, then the order. Proposals are strings.";

/// Compared by what it shows of itself, which is all of it.
#[derive(Debug)]
struct ByDebug<V>(V);

impl<V: Debug> PartialEq for ByDebug<V> {
    fn eq(&self, other: &Self) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

fn order(name: &str, order: LeaderRequest<String>) -> Golden {
    let address = Address { to: 3, cluster_id: ClusterId(0xfeed << 100), within_ms: 5_000 };
    let head = encode_value(&address).len();
    let encode = |ByDebug((address, order)): &ByDebug<(Address, LeaderRequest<String>)>| {
        [encode_value(address), encode_value(order)].concat()
    };
    let decode = |bytes: &[u8]| {
        let (address, order) = Address::split(bytes)?;
        Ok(ByDebug((address, decode_value(order)?)))
    };
    Golden::new(name, ByDebug((address, order)), encode, decode).cut_at(&[head])
}

fn outcome(name: &str, outcome: Outcome) -> Golden {
    let decode = |bytes: &[u8]| decode_value(bytes).map(ByDebug);
    Golden::new(name, ByDebug(outcome), |ByDebug(outcome)| encode_value(outcome), decode)
}

fn changes() -> Vec<Golden> {
    use MembershipChange::*;
    let new = |id: u64| {
        let node = BasicNode::new(format!("10.0.0.{id}:7000"));
        (id, NewNode { store_id: StoreId(0xabcd << 80), node, promote: id == 4 })
    };
    let (news, ids) = (BTreeMap::from([new(4), new(5)]), btreeset! { 1, 300 });
    let change = |name: &str, change| order(&format!("order: change: {name}"), LeaderRequest::Change(change));
    vec![
        change("add learners", AddLearners(news.clone())),
        change("add voters", AddVoters(ids.clone())),
        change("remove voters", RemoveVoters(ids.clone())),
        change("replace voters", ReplaceVoters(ids.clone())),
        change("remove nodes", RemoveNodes(ids.clone())),
        change("replace nodes", ReplaceNodes(news)),
        change("set nodes", SetNodes(btreemap! { 2 => BasicNode::new("10.0.0.9:7000") })),
        change("batch", Batch(vec![RemoveVoters(ids.clone()), RemoveNodes(ids)])),
    ]
}

#[test]
fn nodes_of_release_0_1_0_give_and_take_orders() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/orders-0.1.0.txt");
    let words = || "why".to_owned();
    let mut values = vec![
        order("order: write", LeaderRequest::Write("a proposal".to_owned())),
        order("order: transfer to the best", LeaderRequest::Transfer(None)),
        order("order: transfer", LeaderRequest::Transfer(Some(2))),
        outcome("outcome: written", Outcome::Done(encode_value(&(LogId::new(7, 1u64, 300), "a reply")))),
        outcome("outcome: changed", Outcome::Done(encode_value(&Some(300u64)))),
        outcome("outcome: nothing to change", Outcome::Done(encode_value(&None::<u64>))),
        outcome("outcome: transferred", Outcome::Done(encode_value(&1u64))),
        outcome("outcome: not taken", Outcome::NotTaken(words())),
        outcome("outcome: overloaded", Outcome::Overloaded(words())),
        outcome("outcome: refused", Outcome::Refused(words())),
        outcome("outcome: unknown", Outcome::Unknown(words())),
    ];
    values.extend(changes());
    check_golden(&path, ABOUT, &values);
}
