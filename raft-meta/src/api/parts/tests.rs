//! The counts are compared with what the real decoders build.

use prost::Message;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;

use super::*;
use crate::api::{Compare, Json, PutRequest, WatchCreateRequest};

fn random_txn(random: &mut SmallRng, depth: u32) -> TxnRequest {
    let operation = |random: &mut SmallRng| match depth > 0 && random.random_bool(0.4) {
        true => random_txn(random, depth - 1).into(),
        // This value looks like a list of comparisons.
        false => {
            PutRequest { value: b"\x0a\x00".repeat(random.random_range(0..4)).into(), ..Default::default() }
                .into()
        }
    };
    let mut branch = || (0..random.random_range(0..4)).map(|_| operation(random)).collect();
    let (success, failure) = (branch(), branch());
    TxnRequest { compare: vec![Compare::default(); random.random_range(0..4)], success, failure }
}

fn built_parts(txn: &TxnRequest) -> usize {
    let of_operation = |op: &RequestOp| 1 + op.request_txn.as_deref().map_or(0, built_parts);
    txn.compare.len() + txn.success.iter().chain(&txn.failure).map(of_operation).sum::<usize>()
}

#[test]
fn the_count_is_what_prost_builds_even_from_corrupt_input() {
    for seed in 0..2_000 {
        let random = &mut SmallRng::seed_from_u64(seed);
        // The prefix is an unknown group, which prost skips.
        let mut bytes = [&b"\x7b\x0a\x00\x7c"[..], &random_txn(random, 3).encode_to_vec()].concat();
        for _ in 0..seed % 4 {
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
        }
        let (mut built, counted) = (TxnRequest::default(), Shape::Txn.count(&bytes, DEPTH_MAX));
        match built.merge(&bytes[..]) {
            Ok(()) => assert_eq!(counted, Ok(built_parts(&built)), "seed {seed}"),
            Err(_) => assert!(counted.map_or(true, |parts| parts >= built_parts(&built)), "seed {seed}"),
        }
    }
}

fn built_weight(value: &Value) -> usize {
    let of_items = |weights: Vec<usize>| weights.len().saturating_sub(1) + weights.iter().sum::<usize>();
    match value {
        Value::Array(items) => 1 + of_items(items.iter().map(built_weight).collect()),
        Value::Object(fields) => OBJECT_WEIGHT + of_items(fields.values().map(built_weight).collect()),
        _ => 0,
    }
}

#[test]
fn the_weight_of_json_is_that_of_its_values_whatever_its_strings_contain() {
    for seed in 0..300 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut value: Value = serde_json::from_str(&random_txn(random, 2).to_json()).unwrap();
        let noise: String =
            (0..8).map(|_| ['{', '[', ',', '"', '\\', 'a'][random.random_range(0..6)]).collect();
        value[&noise] = noise.as_str().into();
        assert_eq!(json_weight(value.to_string().as_bytes()), built_weight(&value), "seed {seed}");
    }
}

#[test]
fn every_list_in_a_request_is_counted() {
    fn check<M: Message + 'static>(with_parts: impl Fn(usize) -> M) {
        let fits = |parts| PartLimit(10).check_protobuf::<M>(&with_parts(parts).encode_to_vec()).is_ok();
        assert_eq!([10, 11].map(fits), [true, false], "{}", std::any::type_name::<M>());
    }
    let failing = |failure| TxnRequest { failure, ..Default::default() };
    check(|parts| failing(vec![failing(vec![RequestOp::default(); parts - 1]).into()]));
    check(|parts| MemberAddRequest { peer_urls: vec![String::new(); parts], ..Default::default() });
    check(|parts| MemberChangeRequest { peer_urls: vec![String::new(); parts], ..Default::default() });
    check(|parts| {
        let create = WatchCreateRequest { filters: vec![300; parts], ..Default::default() };
        WatchRequest { create_request: Some(create), ..Default::default() }
    });
}

#[test]
fn deep_nesting_is_refused_before_it_overflows_the_stack() {
    let wrap = |inner: TxnRequest| TxnRequest { success: vec![inner.into()], ..Default::default() };
    let count = |levels| {
        let txn = (0..levels).fold(TxnRequest::default(), |inner, _| wrap(inner));
        Shape::Txn.count(&txn.encode_to_vec(), DEPTH_MAX)
    };
    assert!(count(crate::api::MAX_NESTING).is_ok() && count(DEPTH_MAX).is_err());
}
