//! Every way to a group checks its id, and avoids replicas that have just failed.

use hyper::Method;
use openraft_node::Listing;
use openraft_node::api::{APP_PATH, GROUP_ID_HEADER};
use openraft_node::exchange::{Answer, Connections, Dialer, Exchange, Request, env_of_caller};

use super::last_copies::{place, recover};
use super::*;
use crate::lost_groups::remove;

/// Posts JSON to node `id`, with the group ids that the client knows.
async fn send(cluster: &Cluster, id: u64, (path, body): &(String, String), known: &[&str]) -> Answer {
    let request = Request::new(Method::POST, format!("{APP_PATH}{path}")).body(body.clone().into_bytes());
    let request = request.header(GROUP_ID_HEADER, known.join(", ").parse().unwrap());
    let address = cluster.address(id).to_string();
    let ask = async move |_| {
        let exchange =
            Exchange::new(env_of_caller(), Arc::new(Dialer::new(None, SECOND)), Connections::Fresh);
        exchange.ask(&address, request, 20 * SECOND).await.unwrap()
    };
    cluster.on(id, ask).await.unwrap()
}

/// Like [`send`]. Returns the group id in the answer, if the request is served.
async fn post(cluster: &Cluster, id: u64, request: &(String, String), known: &[&str]) -> Option<String> {
    let answer = send(cluster, id, request, known).await;
    answer.status.is_success().then(|| answer.headers[GROUP_ID_HEADER].to_str().unwrap().to_owned())
}

/// The requests that reach the group of `key` without naming it.
fn requests(key: &str) -> [(String, String); 4] {
    let (query, slot) = (format!("{key:?}"), slot_of(key.as_bytes()));
    let listing = serde_json::json!({ "table": "registers", "limit": 1, "from": slot.to_be_bytes() });
    [
        ("read".to_owned(), query.clone()),
        (format!("read?slot={slot}"), query),
        ("write".to_owned(), serde_json::to_string(&Set::of(key, 7)).unwrap()),
        ("list".to_owned(), listing.to_string()),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_json_answer_has_one_content_type_even_if_the_request_was_forwarded() {
    let cluster = start(4, GroupPlan::new(1, 3)).await;
    place(&cluster, 1, [1, 2, 3]).await;
    sleep(5 * SECOND).await;
    let read = ("read?group=1".to_owned(), r#""a""#.to_owned());
    for id in [1, 4] {
        let answer = send(&cluster, id, &read, &[]).await;
        assert!(answer.status.is_success(), "node {id}: {answer:?}");
        let content_types: Vec<_> = answer.headers.get_all("content-type").iter().collect();
        assert_eq!(content_types, ["application/json"], "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_id_is_checked_on_every_route_and_only_against_its_own_group() {
    let cluster = start(5, GroupPlan::new(2, 3)).await;
    place(&cluster, 1, [4, 3, 5]).await;
    place(&cluster, 2, [1, 2, 3]).await;
    let (recovered, other) = (requests(&moving_key()), requests(&key_in(&(SLOTS / 2..=SLOTS - 1).into())));
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    sleep(5 * SECOND).await;
    for id in [4, 5] {
        remove(&cluster, 1, id, true).await;
    }
    recover(&cluster, &[1]).await;
    let new =
        eventually(async || post(&cluster, 1, &recovered[0], &[]).await, Option::is_some).await.unwrap();
    let of_other = post(&cluster, 1, &other[0], &[]).await.unwrap();
    for (request, id) in recovered.iter().map(|it| (it, &new)).chain(other.iter().map(|it| (it, &of_other))) {
        assert_eq!(post(&cluster, 1, request, &[&new]).await.as_ref(), Some(id), "{request:?}");
    }
    let client = cluster.client_of([1, 4]);
    client.read(Some(moving_key()), Consistency::Linearizable).await.unwrap();

    // Some of its slots move on, into a group that the old nodes do not know.
    let before = cluster.client_of([1]).slots().await.unwrap();
    resize(&cluster, 3).await;
    let slots = settled(&cluster, |_| true).await.slots;
    let moved = requests(&key_in(&(&slots.owners()[&3] & &before.owners()[&1])));
    let of_third = post(&cluster, 1, &moved[0], &[&new]).await.unwrap();
    assert!(![&new, &of_other].contains(&&of_third));

    (1..=3).for_each(|id| cluster.crash(id));
    for id in [4, 5] {
        cluster.restart(id).await.unwrap();
    }
    eventually(async || post(&cluster, 4, &recovered[0], &[]).await, Option::is_some).await;
    for request in recovered.iter().chain(&moved) {
        assert_eq!(post(&cluster, 4, request, &[&of_third, &new, &of_other]).await, None, "{request:?}");
    }
    assert!(client.list(&Listing::of("registers")).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_replica_is_cut_off_from_its_leader_uses_another_one_after_the_first_failure() {
    for names_group in [false, true] {
        let cluster = start(5, GroupPlan::new(1, 3)).await;
        place(&cluster, 1, [2, 1, 3]).await;
        sleep(5 * SECOND).await;
        cluster.world().lines().cut(cluster.address(1).ip(), cluster.address(2).ip());
        sleep(5 * SECOND).await;
        let (mut request, mut served) = (requests("a")[2].clone(), Vec::new());
        if names_group {
            request.0 += "?group=1";
        }
        for _ in 0..6 {
            served.push(post(&cluster, 1, &request, &[]).await.is_some());
        }
        // Its own replica and the leader may each fail once.
        assert!(served[2..].iter().all(|is_served| *is_served), "{served:?}");
    }
}
