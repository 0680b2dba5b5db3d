//! Three real processes, of which the leader gets SIGKILL.

use openraft_test_support::http::request;
use openraft_test_support::wait::eventually;
use serde_json::{Value, json};

use crate::processes::{Processes, RAFT_META};

/// Calls the JSON gateway until it succeeds. Each key gets only one value, so a put with an unknown outcome is
/// safe to retry.
fn call(processes: &Processes, member: usize, path: &str, body: &Value) -> Value {
    let (address, path) = (&processes.addresses[member][0], format!("/v3/{path}"));
    eventually(&format!("member {member} to answer {path}"), || {
        let answer = request(address, "POST", &path, body.to_string().as_bytes()).ok()?;
        (answer.status == 200).then(|| answer.json())
    })
}

#[test]
fn no_key_is_lost_when_the_leader_is_killed() {
    // The gateway takes base64: these are a=1 and b=2.
    let (first, second) = (json!({"key": "YQ==", "value": "MQ=="}), json!({"key": "Yg==", "value": "Mg=="}));
    let check = |processes: &Processes, member, pair: &Value| {
        let found = call(processes, member, "kv/range", &json!({"key": pair["key"]}));
        assert_eq!(found["kvs"][0]["value"], pair["value"], "member {member}");
    };
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    call(&processes, 0, "kv/put", &first);

    let is_leader = |member: &usize| {
        let status = call(&processes, *member, "maintenance/status", &json!({}));
        status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
    };
    let leader = eventually("a leader", || (0..3).find(is_leader));
    processes.nodes.kill(&[leader]);

    let survivor = (leader + 1) % 3;
    check(&processes, survivor, &first);
    call(&processes, survivor, "kv/put", &second);
    processes.launch(leader, &[]);
    for member in 0..3 {
        check(&processes, member, &first);
        check(&processes, member, &second);
    }
}
